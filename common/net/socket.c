/* Chooses congestion control for sockets that stay within the machine. */
#include "common/net/socket.h"

#include <linux/tcp.h>
#include <netinet/in.h>

#define LOOPBACK_NET 127
#define UNSENT_BYTES_MAX (256 * 1024)
#define RECOVERY_TIMEOUTS 3 /* A retransmission timeout, and a doubled one if the retransmission is lost, too. */
#define RECOVERY_US_MIN 1000000
#define RECOVERY_US_MAX 120000000

bool dl_socket_is_loopback(const struct sockaddr *address)
{
    if (address->sa_family == AF_INET) {
        const struct sockaddr_in *v4 = (const struct sockaddr_in *)(const void *)address;
        return ntohl(v4->sin_addr.s_addr) >> 24 == LOOPBACK_NET;
    }
    if (address->sa_family == AF_INET6) {
        const struct in6_addr *v6 = &((const struct sockaddr_in6 *)(const void *)address)->sin6_addr;
        return IN6_IS_ADDR_LOOPBACK(v6) || (IN6_IS_ADDR_V4MAPPED(v6) && v6->s6_addr[12] == LOOPBACK_NET);
    }
    return false;
}

void dl_socket_prepare(int fd, const struct sockaddr *address)
{
    static const char algorithm[] = "reno";
    if (dl_socket_is_loopback(address)) {
        (void)setsockopt(fd, IPPROTO_TCP, TCP_CONGESTION, algorithm, sizeof algorithm - 1);
    }
}

void dl_socket_shorten_queue(int fd)
{
    struct sockaddr_storage address = {0};
    socklen_t size = sizeof address;
    if (getsockname(fd, (struct sockaddr *)&address, &size) == 0 &&
        !dl_socket_is_loopback((struct sockaddr *)&address)) {
        dl_socket_wish(fd, IPPROTO_TCP, TCP_NOTSENT_LOWAT, UNSENT_BYTES_MAX);
    }
}

int64_t dl_socket_recovery_ns(int fd)
{
    struct tcp_info info = {0};
    socklen_t size = sizeof info;
    if (getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &size) != 0) {
        return 0;
    }
    int64_t us = RECOVERY_TIMEOUTS * (info.tcpi_rtt + 4 * (int64_t)info.tcpi_rttvar);
    return us < RECOVERY_US_MIN ? 0 : 1000 * (us < RECOVERY_US_MAX ? us : RECOVERY_US_MAX);
}

bool dl_socket_acked_bytes(int fd, uint64_t *out)
{
    struct tcp_info info = {0};
    if (getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &(socklen_t){sizeof info}) != 0) {
        return false;
    }
    *out = info.tcpi_bytes_acked;
    return true;
}

void dl_socket_wish(int fd, int level, int name, int value)
{
    (void)setsockopt(fd, level, name, &value, sizeof value);
}
