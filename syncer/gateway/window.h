/* sy_window: sizes the receive window of the gateway's connection to a shard.
 *
 * What waits in that window lies in front of the shard's control messages, so it is small while the client is slow. But
 * a shard in another zone then sends only 64 KiB per round trip. So once that is the limit, the kernel sizes the
 * window, which unlike SO_RCVBUF is not bounded by net.core.rmem_max. Owned by the connection's thread. */
#ifndef SY_GATEWAY_WINDOW_H
#define SY_GATEWAY_WINDOW_H

#include <stdbool.h>
#include <stdint.h>

struct sy_window {
    bool is_large;
    int64_t since_ns;  /* The start of the current measurement. */
    uint64_t bytes;    /* Forwarded to the client since then. */
    int64_t behind_ns; /* Time since then in which bytes waited for the client. */
};

/* Makes the window of a connected socket small. Before connect(), that would fix a small window scale. */
void sy_window_init(struct sy_window *window, int fd, int64_t now_ns);
/* Call after adding to `bytes` or `behind_ns`. */
void sy_window_adjust(struct sy_window *window, int fd, int64_t now_ns);
/* Whether the window is to be large after the current measurement. Pure. */
bool sy_window_needs_more(const struct sy_window *window, int64_t now_ns, int64_t rtt_ns);

#endif
