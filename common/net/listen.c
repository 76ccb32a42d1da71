/* Parses addresses and makes listening sockets (see listen.h). */
#include "common/net/listen.h"

#include <errno.h>
#include <netdb.h>
#include <netinet/in.h>
#include <stdio.h>
#include <string.h>

#include "common/mem.h"
#include "common/net/socket.h"

#define BACKLOG 512

bool dl_address_split(const char *text, struct dl_address *out)
{
    for (const char *at = text; *at != 0; at++) {
        if ((unsigned char)*at <= ' ' || strchr("/@,", *at) != NULL) {
            return false;
        }
    }
    bool has_brackets = text[0] == '[', is_bare = strchr(text, ':') != strrchr(text, ':');
    const char *host = has_brackets ? text + 1 : text;
    size_t length = strcspn(host, has_brackets ? "]" : is_bare ? "" : ":");
    if (length >= sizeof out->host || (has_brackets && host[length] != ']')) {
        return false;
    }
    const char *rest = host + length + has_brackets, *port = rest[0] == ':' ? rest + 1 : rest;
    size_t digits = strspn(port, "0123456789");
    if (rest[0] != 0 &&
        (rest[0] != ':' || digits == 0 || digits > 5 || port[digits] != 0 || strtoul(port, NULL, 10) > UINT16_MAX)) {
        return false;
    }
    snprintf(out->host, sizeof out->host, "%.*s", (int)length, host);
    snprintf(out->port, sizeof out->port, "%.5s", port);
    return true;
}

bool dl_address_join(const struct dl_address *address, char *out, size_t size)
{
    bool is_v6 = strchr(address->host, ':') != NULL;
    return (size_t)snprintf(out, size, is_v6 ? "[%s]:%s" : "%s:%s", address->host, address->port) < size;
}

bool dl_address_of_socket(int fd, struct dl_address *out)
{
    struct sockaddr_storage bound;
    socklen_t size = sizeof bound;
    return getsockname(fd, (struct sockaddr *)&bound, &size) == 0 &&
           getnameinfo((struct sockaddr *)&bound, size, out->host, sizeof out->host, out->port, sizeof out->port,
                       NI_NUMERICHOST | NI_NUMERICSERV) == 0;
}

static enum dl_rc bind_to(const struct addrinfo *info, unsigned flags, const char *name, int *out, struct dl_err *err)
{
    int fd = socket(info->ai_family, SOCK_STREAM | SOCK_CLOEXEC | SOCK_NONBLOCK, 0);
    if (fd < 0) {
        return dl_err_errno(err, DL_EIO, errno, "making a socket for %s", name);
    }
    dl_socket_wish(fd, SOL_SOCKET, SO_REUSEADDR, 1);
    if (info->ai_family == AF_INET6) {
        dl_socket_wish(fd, IPPROTO_IPV6, IPV6_V6ONLY, (flags & DL_LISTEN_V6_ONLY) != 0);
    }
    dl_socket_prepare(fd, info->ai_addr);
    if (bind(fd, info->ai_addr, info->ai_addrlen) != 0 || listen(fd, BACKLOG) != 0) {
        int error = errno;
        const char *advice = error == EADDRINUSE      ? " (another process has this port: choose another, or 0)"
                             : error == EADDRNOTAVAIL ? " (no interface of this machine has this address)"
                             : error == EACCES        ? " (ports below 1024 need a privilege)"
                                                      : "";
        close(fd);
        return dl_err_errno(err, DL_ENET, error, "listening on %s%s", name, advice);
    }
    *out = fd;
    return DL_OK;
}

static enum dl_rc listen_on(const char *host, const struct dl_address *address, unsigned flags, int *fd,
                            struct dl_err *err)
{
    char name[sizeof *address + 4];
    (void)dl_address_join(address, name, sizeof name);
    struct addrinfo *found = NULL;
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM,
                             .ai_flags = AI_NUMERICSERV | ((flags & DL_LISTEN_NUMERIC) != 0 ? AI_NUMERICHOST : 0)};
    int failed = getaddrinfo(host, address->port[0] != 0 ? address->port : "0", &hints, &found);
    if (failed != 0) {
        return dl_err_set(err, DL_EINVAL, "listen address '%s': %s%s", name, gai_strerror(failed),
                          (flags & DL_LISTEN_NUMERIC) != 0 ? " (give an address in numbers, or *)" : "");
    }
    enum dl_rc rc = bind_to(found, flags, name, fd, err);
    freeaddrinfo(found);
    return rc;
}

enum dl_rc dl_listen(const struct dl_address *address, unsigned flags, int *fd, struct dl_err *err)
{
    if (address->host[0] != 0 && strcmp(address->host, "*") != 0) {
        return listen_on(address->host, address, flags, fd, err);
    }
    enum dl_rc rc = listen_on("::", address, 0, fd, err);
    return rc == DL_EIO ? listen_on("0.0.0.0", address, 0, fd, err) : rc; /* The machine has no IPv6. */
}
