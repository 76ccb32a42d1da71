/* Finds the connections of other processes in /proc, and ends or slows them through copies of their descriptors. */
#include "cli/process/sockets.h"

#include <ctype.h>
#include <dirent.h>
#include <errno.h>
#include <netinet/in.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "common/mem.h"
#include "common/os/compat.h"
#include "common/os/folder.h"

static bool has_port(const struct op_ports *ports, uint16_t port)
{
    for (uint32_t i = 0; i < ports->count; i++) {
        if (ports->ports[i] == port) {
            return true;
        }
    }
    return false;
}

static uint16_t port_of(int fd, int (*ask)(int fd, struct sockaddr *address, socklen_t *size))
{
    struct sockaddr_storage address = {.ss_family = AF_UNSPEC};
    socklen_t size = sizeof address;
    if (ask(fd, (struct sockaddr *)&address, &size) != 0) {
        return 0;
    }
    const struct sockaddr_in *four = (const struct sockaddr_in *)&address;
    const struct sockaddr_in6 *six = (const struct sockaddr_in6 *)&address;
    return address.ss_family == AF_INET ? ntohs(four->sin_port)
                                        : (address.ss_family == AF_INET6 ? ntohs(six->sin6_port) : 0);
}

struct search {
    const struct op_ports *peers;
    const struct op_socket_deed *deed;
    uint32_t found;
    struct op_ports *local;
};

static void disturb(struct search *search, int fd)
{
    uint16_t peer = port_of(fd, getpeername);
    if (peer == 0 || !has_port(search->peers, peer)) {
        return;
    }
    search->found++;
    if (search->local != NULL && search->local->count < OP_SOCKETS_PORTS_MAX) {
        search->local->ports[search->local->count++] = port_of(fd, getsockname);
    }
    if (search->deed->cuts) {
        shutdown(fd, SHUT_RDWR);
    } else {
        setsockopt(fd, SOL_SOCKET, SO_MAX_PACING_RATE, &search->deed->bytes_per_second,
                   sizeof search->deed->bytes_per_second);
    }
}

static bool is_socket(pid_t pid, const char *fd)
{
    char path[64], target[16];
    snprintf(path, sizeof path, "/proc/%d/fd/%.20s", (int)pid, fd);
    return readlink(path, target, sizeof target) > 7 && memcmp(target, "socket:", 7) == 0;
}

static enum dl_rc look_into(struct search *search, pid_t pid, struct dl_err *err)
{
    char path[32];
    snprintf(path, sizeof path, "/proc/%d/fd", (int)pid);
    /* The wrappers of these calls need glibc 2.36. */
    DL_AUTO_FD int process = (int)syscall(SYS_pidfd_open, pid, 0);
    DL_AUTO_DIR DIR *folder = opendir(path);
    enum dl_rc rc = DL_OK; /* A process that has ended has no connections. */
    for (struct dirent *entry; rc == DL_OK && folder != NULL && (entry = readdir(folder)) != NULL;) {
        if (!isdigit((unsigned char)entry->d_name[0]) || !is_socket(pid, entry->d_name)) {
            continue;
        }
        DL_AUTO_FD int fd = (int)syscall(SYS_pidfd_getfd, process, (int)strtol(entry->d_name, NULL, 10), 0);
        if (fd >= 0) {
            disturb(search, fd);
        } else if (errno == ENOSYS) {
            rc = dl_err_set(err, DL_EDENIED, "cutting or slowing a connection needs Linux 5.6 or newer");
        } else if (errno == EPERM) {
            rc = dl_err_errno(err, DL_EDENIED, errno, "reach the connections of process %d", (int)pid);
        }
    }
    return rc;
}

enum dl_rc op_sockets_disturb(pid_t group, const struct op_ports *peers, const struct op_socket_deed *deed,
                              uint32_t *found, struct op_ports *local, struct dl_err *err)
{
    struct search search = {.peers = peers, .deed = deed, .local = local};
    DL_AUTO_DIR DIR *folder = opendir("/proc");
    enum dl_rc rc = folder != NULL ? DL_OK : dl_err_errno(err, DL_EIO, errno, "read /proc");
    for (struct dirent *entry; rc == DL_OK && (entry = readdir(folder)) != NULL;) {
        pid_t pid = isdigit((unsigned char)entry->d_name[0]) ? (pid_t)strtol(entry->d_name, NULL, 10) : 0;
        if (pid > 1 && getpgid(pid) == group) {
            rc = look_into(&search, pid, err);
        }
    }
    *found = search.found;
    return rc;
}
