/* Makes listening sockets and accepts connections from them (see listen.h). */
#include "syncer/net/listen.h"

#include <errno.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <stdbool.h>
#include <string.h>
#include <sys/socket.h>

#include "common/mem.h"
#include "common/net/listen.h"
#include "common/net/socket.h"
#include "common/os/atomic_file.h"

/* When every descriptor is in use, a connection that cannot be accepted would wake the event loop for ever. This spare
 * descriptor is then closed, to accept the connection and close it at once. */
static int spare = -1;
static pthread_mutex_t spare_lock = PTHREAD_MUTEX_INITIALIZER;

static void keep_spare(void)
{
    pthread_mutex_lock(&spare_lock);
    if (spare < 0) {
        spare = open("/dev/null", O_RDONLY | O_CLOEXEC);
    }
    pthread_mutex_unlock(&spare_lock);
}

static void refuse_one(int listen_fd)
{
    pthread_mutex_lock(&spare_lock);
    if (spare >= 0) {
        close(spare);
        spare = -1;
        int fd = accept4(listen_fd, NULL, NULL, SOCK_CLOEXEC);
        if (fd >= 0) {
            close(fd);
        }
    }
    pthread_mutex_unlock(&spare_lock);
    keep_spare();
}

enum dl_rc sy_listen(const char *text, int *fd, char address[SY_ADDRESS_MAX], struct dl_err *err)
{
    struct dl_address asked, bound;
    if (!dl_address_split(text, &asked) || asked.host[0] == 0 || asked.port[0] == 0) {
        return dl_err_set(
            err, DL_EINVAL,
            "listen address '%s': write HOST:PORT or [IPv6 ADDRESS]:PORT, port 0..65535 (0: any free one)", text);
    }
    keep_spare();
    enum dl_rc rc = dl_listen(&asked, DL_LISTEN_V6_ONLY, fd, err);
    if (rc != DL_OK) {
        return err->rc = rc == DL_ENET ? DL_EINVAL : rc; /* Starting again would not help. */
    }
    if (!dl_address_of_socket(*fd, &bound)) {
        return dl_err_errno(err, DL_EIO, errno, "asking for the listening address");
    }
    if (strcmp(asked.host, "*") == 0) {
        memcpy(bound.host, "*", 2);
    }
    (void)dl_address_join(&bound, address, SY_ADDRESS_MAX);
    return DL_OK;
}

enum dl_rc sy_listen_accept(int listen_fd, int *fd, struct dl_err *err)
{
    int accepted = accept4(listen_fd, NULL, NULL, SOCK_CLOEXEC | SOCK_NONBLOCK);
    if (accepted < 0) {
        if (errno == EMFILE || errno == ENFILE) {
            refuse_one(listen_fd);
            return dl_err_errno(err, DL_ENOMEM, errno, "accepting a connection");
        }
        return DL_AGAIN;
    }
    dl_socket_wish(accepted, IPPROTO_TCP, TCP_NODELAY, 1);
    dl_socket_wish(accepted, SOL_SOCKET, SO_KEEPALIVE, 1);
    dl_socket_shorten_queue(accepted);
    *fd = accepted;
    return DL_OK;
}

enum dl_rc sy_write_port_file(const char *path, const char *text, struct dl_err *err)
{
    char line[SY_ADDRESS_MAX + 1];
    snprintf(line, sizeof line, "%s\n", text);
    if (dl_atomic_file_put(path, line, strlen(line), err) != DL_OK) {
        err->rc = DL_EINVAL; /* Tells the caller that starting again will not help, whatever failed. */
        return dl_err_wrap(err, "port file");
    }
    return DL_OK;
}
