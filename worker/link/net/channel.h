/* wk_channel: one connection to a syncer shard, from looking up its name to exchanging messages. Does what the link's
 * acts say and reports what happens. Owned by one network thread. */
#ifndef DL_WORKER_LINK_NET_CHANNEL_H
#define DL_WORKER_LINK_NET_CHANNEL_H

#include <poll.h>

#include "common/hash/content.h"
#include "common/transport/dial.h"
#include "common/transport/session.h"
#include "common/transport/stream.h"
#include "common/transport/upgrade.h"
#include "common/wire/ws.h"
#include "worker/link/net/detour.h"
#include "worker/link/net/hub.h"
#include "worker/link/net/outbox.h"
#include "worker/link/net/receive.h"

#define WK_IN_BYTES 16384       /* Receive buffer for everything but the data of chunks. */
#define WK_IN_BESIDE_BYTES 4096 /* So much of it is used in a call that also receives a chunk's data. */
/* Read in one call: few calls, and hashed while it is still in the second-level cache. */
#define WK_READ_BYTES (512u << 10)
#define WK_READ_BUDGET (8u << 20)    /* Bytes taken from one connection before the others have their turn. */
#define WK_TURN_NS INT64_C(10000000) /* Reading and writing each also end after so long. */
#define WK_CONNECT_SECONDS 10        /* Given to one address. */

enum wk_channel_state { WK_CHANNEL_CLOSED, WK_CHANNEL_DIALING, WK_CHANNEL_UPGRADING, WK_CHANNEL_OPEN };

struct wk_channel {
    struct wk_hub *hub;
    uint32_t shard;
    enum wk_channel_state state;
    struct dl_dial dial;
    SSL_CTX *renewed_tls; /* For this connection; NULL: the hub's. */
    int64_t connect_by_ns;
    struct dl_stream stream;
    struct dl_err deaf_err;
    bool deaf;        /* The peer takes no more bytes; what it still said is read before giving up. */
    bool more_input;  /* The read budget ended before the input did. */
    bool more_output; /* The same for writing. */
    bool has_news;    /* It has told the link something that may concern other connections. Its thread clears this. */
    char key[DL_WS_KEY_BYTES];
    struct dl_ws_parser parser;
    struct wk_rx rx;
    struct dl_wire_message message;
    struct wk_act act;
    int64_t now_ns;  /* Time of the loop's current iteration. */
    int64_t read_ns; /* When something was read last. */
    struct wk_spot spot;
    uint8_t *slot; /* Memory of the update being received. */
    uint8_t random[256];
    size_t random_left;
    size_t in_have; /* Only while upgrading. */
    uint8_t in[WK_IN_BYTES + 1];
    struct wk_outbox out;
    struct dl_net_session session;
    struct wk_detour detour;
    struct dl_endpoint endpoint;     /* The shard's, at the job or at the site's relay. */
    uint8_t pong[DL_WS_CONTROL_MAX]; /* Answers the last ping, between two frames. */
    size_t pong_bytes;
    bool pong_due;
};

DL_MUST_CHECK enum dl_rc wk_channel_init(struct wk_channel *channel, struct wk_hub *hub, uint32_t shard,
                                         struct dl_err *err);
void wk_channel_release(struct wk_channel *channel);

/* Tells the link that the syncer was heard for as long as TCP may have been recovering from packet loss. Call it before
 * the link looks at its timeouts. */
void wk_channel_allow_recovery(struct wk_channel *channel, int64_t now_ns);
/* Writes what is pending, and does as many acts as the connection takes. */
void wk_channel_service(struct wk_channel *channel, int64_t now_ns);
/* Whether some message that the link has handed over is not written yet. */
bool wk_channel_has_unsent(const struct wk_channel *channel);
/* What to poll for; false: nothing. */
bool wk_channel_poll(const struct wk_channel *channel, struct pollfd *poll);
void wk_channel_ready(struct wk_channel *channel, int64_t now_ns, short revents);
int64_t wk_channel_deadline(const struct wk_channel *channel); /* INT64_MAX: none. */

#endif
