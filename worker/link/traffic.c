/* Finds the processes' sockets in /proc, and asks sock_diag(7) for their counters (see traffic.h). */
#include "worker/link/traffic.h"

#include <dirent.h>
#include <linux/inet_diag.h>
#include <linux/netlink.h>
#include <linux/sock_diag.h>
#include <linux/tcp.h>
#include <netinet/in.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "common/mem.h"

#define SOCKETS_MAX 4096
#define ANSWER_BYTES 32768
#define ESTABLISHED_OR_CLOSE_WAIT (1u << 1 | 1u << 8)

struct sockets {
    uint64_t inodes[SOCKETS_MAX];
    size_t count;
};

static bool contains(const uint64_t *inodes, size_t count, uint64_t inode)
{
    for (size_t i = 0; i < count; i++) {
        if (inodes[i] == inode) {
            return true;
        }
    }
    return false;
}

static void add_sockets(struct sockets *sockets, long process, const uint64_t *ignored, size_t ignored_count)
{
    static const char prefix[] = "socket:[";
    char path[48];
    snprintf(path, sizeof path, "/proc/%ld/fd", process);
    DIR *folder = opendir(path);
    if (folder == NULL) {
        return;
    }
    for (const struct dirent *entry; sockets->count < SOCKETS_MAX && (entry = readdir(folder)) != NULL;) {
        char target[48] = "";
        if (readlinkat(dirfd(folder), entry->d_name, target, sizeof target - 1) > 0 &&
            strncmp(target, prefix, strlen(prefix)) == 0) {
            uint64_t inode = strtoull(target + strlen(prefix), NULL, 10);
            sockets->inodes[sockets->count] = inode;
            sockets->count += !contains(ignored, ignored_count, inode);
        }
    }
    closedir(folder);
}

/* `bytes` are an inet_diag_msg and its attributes. Older kernels have a shorter tcp_info. */
static int64_t bytes_of_socket(const struct sockets *sockets, const uint8_t *bytes, size_t size)
{
    struct inet_diag_msg message = {0};
    struct tcp_info info = {0};
    struct nlattr attribute;
    memcpy(&message, bytes, DL_MIN(size, sizeof message));
    for (size_t at = sizeof message; at + sizeof attribute <= size; at += NLMSG_ALIGN(attribute.nla_len)) {
        memcpy(&attribute, bytes + at, sizeof attribute);
        if (attribute.nla_len < sizeof attribute || attribute.nla_len > size - at) {
            break;
        }
        if (attribute.nla_type == INET_DIAG_INFO) {
            memcpy(&info, bytes + at + sizeof attribute, DL_MIN(attribute.nla_len - sizeof attribute, sizeof info));
        }
    }
    bool is_ours = contains(sockets->inodes, sockets->count, message.idiag_inode);
    return is_ours ? (int64_t)(info.tcpi_bytes_received + info.tcpi_bytes_acked) : 0;
}

/* The kernel has each part of its answer ready when recv() asks for it, so this never blocks. */
static int64_t bytes_of_family(const struct sockets *sockets, uint8_t family)
{
    const struct {
        struct nlmsghdr header;
        struct inet_diag_req_v2 query;
    } request = {
        {.nlmsg_len = sizeof request, .nlmsg_type = SOCK_DIAG_BY_FAMILY, .nlmsg_flags = NLM_F_REQUEST | NLM_F_DUMP},
        {.sdiag_family = family,
         .sdiag_protocol = IPPROTO_TCP,
         .idiag_ext = 1 << (INET_DIAG_INFO - 1),
         .idiag_states = ESTABLISHED_OR_CLOSE_WAIT}};
    DL_AUTO_FD int fd = socket(AF_NETLINK, SOCK_DGRAM | SOCK_CLOEXEC | SOCK_NONBLOCK, NETLINK_SOCK_DIAG);
    if (fd < 0 || send(fd, &request, sizeof request, 0) < 0) {
        return 0;
    }
    int64_t sum = 0;
    uint8_t answer[ANSWER_BYTES];
    for (ssize_t size; (size = recv(fd, answer, sizeof answer, 0)) > 0;) {
        struct nlmsghdr header;
        for (size_t at = 0; at + sizeof header <= (size_t)size; at += NLMSG_ALIGN(header.nlmsg_len)) {
            memcpy(&header, answer + at, sizeof header);
            if (header.nlmsg_type != SOCK_DIAG_BY_FAMILY || header.nlmsg_len < sizeof header ||
                header.nlmsg_len > (size_t)size - at) {
                return sum;
            }
            sum += bytes_of_socket(sockets, answer + at + sizeof header, header.nlmsg_len - sizeof header);
        }
    }
    return sum;
}

int64_t wk_traffic_read(const long *processes, size_t process_count, const uint64_t *ignored, size_t ignored_count)
{
    struct sockets sockets = {.count = 0};
    for (size_t i = 0; i < process_count; i++) {
        add_sockets(&sockets, processes[i], ignored, ignored_count);
    }
    return sockets.count == 0 ? 0 : bytes_of_family(&sockets, AF_INET) + bytes_of_family(&sockets, AF_INET6);
}
