/* Switches a shard connection between a small receive window and one that the kernel sizes (window.h). */
#include "syncer/gateway/window.h"

#include <netinet/in.h>
#include <netinet/tcp.h>

#include "common/clock.h"
#include "common/net/socket.h"

#define SMALL_BYTES (64 * 1024)
#define LARGE_BYTES (256 * 1024) /* To begin with. */
#define MEASURE_NS (250 * DL_NS_PER_MS)
#ifndef SO_BUF_LOCK
#define SO_BUF_LOCK 72 /* From Linux 5.15 on. */
#endif

void sy_window_init(struct sy_window *window, int fd, int64_t now_ns)
{
    *window = (struct sy_window){.since_ns = now_ns};
    dl_socket_wish(fd, SOL_SOCKET, SO_RCVBUF, SMALL_BYTES);
}

/* A pause between two transfers says nothing about the client, so only a client that holds bytes up shrinks it. */
bool sy_window_needs_more(const struct sy_window *window, int64_t now_ns, int64_t rtt_ns)
{
    int64_t took_ns = now_ns - window->since_ns;
    double per_round_trip = (double)window->bytes * (double)rtt_ns / (double)took_ns;
    return window->is_large ? per_round_trip >= SMALL_BYTES / 8.0 || window->behind_ns < took_ns / 2
                            : per_round_trip >= SMALL_BYTES / 4.0;
}

void sy_window_adjust(struct sy_window *window, int fd, int64_t now_ns)
{
    struct tcp_info info = {0};
    socklen_t size = sizeof info;
    if (now_ns - window->since_ns < MEASURE_NS || getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &size) != 0) {
        return;
    }
    bool is_large = sy_window_needs_more(window, now_ns, 1000 * (int64_t)info.tcpi_rtt);
    if (is_large != window->is_large) {
        /* Older kernels keep this size, as far as net.core.rmem_max allows. */
        dl_socket_wish(fd, SOL_SOCKET, SO_RCVBUF, is_large ? LARGE_BYTES : SMALL_BYTES);
        dl_socket_wish(fd, IPPROTO_TCP, TCP_WINDOW_CLAMP, is_large ? LARGE_BYTES : SMALL_BYTES);
    }
    if (is_large && !window->is_large) {
        dl_socket_wish(fd, SOL_SOCKET, SO_BUF_LOCK, 0);
    }
    *window = (struct sy_window){.is_large = is_large, .since_ns = now_ns};
}
