/* dl_dial: opens a stream without blocking. It looks up the name, connects to each address in turn, asks a proxy for a
 * tunnel if there is one, and shakes hands. An address that accepts and then fails also gives way to the next. One
 * thread. */
#ifndef DL_COMMON_TRANSPORT_DIAL_H
#define DL_COMMON_TRANSPORT_DIAL_H

#include <poll.h>

#include "common/transport/proxy.h"
#include "common/transport/resolve.h"
#include "common/transport/stream.h"

/* Set the first members, which are borrowed until the dial has ended, and zero the others. */
struct dl_dial {
    struct dl_stream *stream; /* Closed at first. The caller closes it, also after a failure. */
    const char *host, *port;
    SSL_CTX *tls;                            /* NULL: plain. */
    const struct dl_expected_server *server; /* As for dl_stream_open. */
    const struct dl_proxy *proxy;            /* NULL or empty: none. */
    bool keeps_addresses; /* After DL_OK, dl_dial_next_address stays possible until the caller releases the dial. */

    enum {
        DL_DIAL_NEW,
        DL_DIAL_RESOLVING,
        DL_DIAL_CONNECTING,
        DL_DIAL_ASKING,
        DL_DIAL_TUNNELING,
        DL_DIAL_SECURING
    } state;
    struct dl_resolve *resolve;
    int resolve_fd;
    struct addrinfo *addresses, *next_address;
    uint32_t attempts; /* Addresses that have been tried. */
    char *head;        /* The request to the proxy, and then its answer. */
    size_t done;
    int64_t connected_ns, round_trip_ns; /* The latter is valid after DL_OK. */
};

/* Goes on as far as it can. DL_OK: the stream is open. DL_AGAIN: wait for dl_dial_interest. Anything but DL_AGAIN ends
 * the dial, and releases it. */
DL_MUST_CHECK enum dl_rc dl_dial_step(struct dl_dial *dial, struct dl_err *err);
struct pollfd dl_dial_interest(const struct dl_dial *dial);
/* Gives up the current address for the reason in `err`. DL_OK: there is another. */
DL_MUST_CHECK enum dl_rc dl_dial_next_address(struct dl_dial *dial, struct dl_err *err);
void dl_dial_release(struct dl_dial *dial); /* May be repeated. */

/* Blocks until the dial ends. DL_ETIMEOUT: the deadline has passed, or `cancel_fd` is readable. Each address gets half
 * of the time that is left, unless it is the last. */
DL_MUST_CHECK enum dl_rc dl_dial_wait(struct dl_dial *dial, int64_t deadline_ns, int cancel_fd, struct dl_err *err);

#endif
