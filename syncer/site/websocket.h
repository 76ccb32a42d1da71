/* sy_websocket: one of the two WebSockets of a learner's way through the relay: to the learner, or to the syncer.
 *
 * Owned by the thread of that connection. Opening blocks it, and nothing else does. */
#ifndef DL_SYNCER_SITE_WEBSOCKET_H
#define DL_SYNCER_SITE_WEBSOCKET_H

#include <poll.h>

#include "common/buf.h"
#include "common/net/endpoint.h"
#include "common/transport/proxy.h"
#include "common/transport/stream.h"
#include "common/wire/ws.h"
#include "syncer/gateway/bond.h"
#include "syncer/site/core/forwarder.h"

#define SY_WEBSOCKET_IN_BYTES 65536

struct sy_websocket {
    struct dl_stream stream; /* With a bond, that owns it, and only `fd` may be used, to ask about the link. */
    struct sy_bond *bond;    /* NULL: the link is short, or the gateway is too old. */
    char bond_id[SY_BOND_ID_BYTES];
    int64_t round_trip_ns;
    int cancel_fd;       /* Ends every wait once it is readable. */
    int64_t deadline_ns; /* For the calls that block. */
    bool is_deaf;        /* The peer takes no more bytes. What it has said can still be read. */
    struct dl_ws_parser parser;
    struct dl_buf message; /* The one that is arriving. */
    struct dl_buf out;     /* Frames, of which the first `written` bytes have left. */
    size_t written;
    size_t parsed, size; /* `in` holds `size` bytes, and the first `parsed` are used. */
    uint8_t in[SY_WEBSOCKET_IN_BYTES + 1];
};

struct sy_route { /* The way to a shard. */
    struct dl_endpoint endpoint;
    struct dl_proxy proxy;
    SSL_CTX *tls;
    struct dl_expected_server server;
    const char *token;
};

/* `peer` is whom the WebSocket leads to. It has no socket yet. */
void sy_websocket_init(struct sy_websocket *ws, enum sy_toward peer, int cancel_fd);
void sy_websocket_close(struct sy_websocket *ws); /* It is as after sy_websocket_init. */

/* Both leave the peer's HTTP head in the first `parsed` bytes of `in`. */
/* Takes over an accepted socket, and reads the request. `tls` NULL: plain. */
DL_MUST_CHECK enum dl_rc sy_websocket_accept(struct sy_websocket *ws, int fd, SSL_CTX *tls, struct dl_err *err);
/* Connects, and upgrades with the Sec-WebSocket-Key `key`. */
DL_MUST_CHECK enum dl_rc sy_websocket_dial(struct sy_websocket *ws, const struct sy_route *route, const char *key,
                                           struct dl_err *err);
/* Connects without an upgrade. Returns whether the server has the expected key, and is on no long link. */
bool sy_websocket_is_near(struct sy_websocket *ws, const struct sy_route *route);
/* Connects, and gives the connection to the bond of `first`. */
DL_MUST_CHECK enum dl_rc sy_websocket_join(struct sy_websocket *ws, const struct sy_route *route,
                                           const struct sy_websocket *first, struct dl_err *err);
/* Writes what is queued, and waits briefly for the peer to close: closing with unread input would discard output. */
void sy_websocket_finish(struct sy_websocket *ws);

/* Reads until there is an event. DL_OK: `*event` is DL_WS_EVENT_END, with the `message`, or DL_WS_EVENT_CONTROL.
 * DL_AGAIN: nothing more has come. Either adds to `*bytes`. DL_ENET: the connection is gone. DL_EPROTO, DL_ENOMEM. */
DL_MUST_CHECK enum dl_rc sy_websocket_read(struct sy_websocket *ws, enum dl_ws_event *event, uint64_t *bytes,
                                           struct dl_err *err);
void sy_websocket_queue(struct sy_websocket *ws, enum dl_ws_opcode opcode, struct sy_message_parts payload);
size_t sy_websocket_queued(const struct sy_websocket *ws);
bool sy_websocket_flush(struct sy_websocket *ws); /* Returns whether the queue has shrunk. */
/* What to poll for. Call sy_websocket_wake afterwards. */
struct pollfd sy_websocket_interest(const struct sy_websocket *ws, bool reads);
void sy_websocket_wake(struct sy_websocket *ws, int64_t now_ns);

#endif
