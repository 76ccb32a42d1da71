/* dl_proxy: the HTTP proxy that a connection goes through, as the usual environment variables say,
 * and what is said to it.
 *
 * https_proxy for wss, http_proxy for ws, else all_proxy; in capitals, too. Never for this machine, for names within a
 * cluster, and for what no_proxy lists: "*", names with all below them, addresses, and ranges such as 10.0.0.0/8. Pure
 * but for the environment. */
#ifndef DL_COMMON_TRANSPORT_PROXY_H
#define DL_COMMON_TRANSPORT_PROXY_H

#include <stdbool.h>
#include <stddef.h>

#include "common/err.h"

#define DL_PROXY_HOST_MAX 256
#define DL_PROXY_LOGIN_MAX 256

struct dl_proxy {
    char host[DL_PROXY_HOST_MAX]; /* Empty: the connection is direct. */
    char port[8];
    char login[DL_PROXY_LOGIN_MAX]; /* "user:password", or empty. */
};

/* DL_EINVAL: the variable names no HTTP proxy. */
DL_MUST_CHECK enum dl_rc dl_proxy_find(const char *host, bool tls, struct dl_proxy *out, struct dl_err *err);

/* The request that asks it to connect to host:port, zero-terminated. DL_EINVAL: no room. */
DL_MUST_CHECK enum dl_rc dl_proxy_request(const struct dl_proxy *proxy, const char *host, const char *port, char *out,
                                          size_t size, struct dl_err *err);
/* Its answer so far. DL_AGAIN: not complete. DL_ENET: it refuses, and with which status. */
DL_MUST_CHECK enum dl_rc dl_proxy_answer(const struct dl_proxy *proxy, const char *bytes, size_t size,
                                         struct dl_err *err);

#endif
