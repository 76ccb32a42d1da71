/* dl_listen: parses HOST:PORT and makes listening TCP sockets, for every server of the project. Any thread. */
#ifndef DL_COMMON_NET_LISTEN_H
#define DL_COMMON_NET_LISTEN_H

#include <stdbool.h>
#include <stddef.h>
#include <sys/socket.h>

#include "common/err.h"

struct dl_address {
    char host[256], port[8]; /* Either may be empty. An IPv6 address has no brackets here. */
};

/* Accepts HOST, HOST:PORT, :PORT, [IPv6]:PORT and an IPv6 address alone. */
bool dl_address_split(const char *text, struct dl_address *out);
bool dl_address_join(const struct dl_address *address, char *out, size_t size); /* False: it does not fit. */
bool dl_address_of_socket(int fd, struct dl_address *out);                      /* The one it is bound to. */

#define DL_LISTEN_NUMERIC 1u /* The host must not be a name. */
#define DL_LISTEN_V6_ONLY 2u /* The host :: does not include IPv4. */

/* Makes a non-blocking socket, which the caller closes. An empty host or "*" means all interfaces, with IPv4 and IPv6;
 * an empty port or 0 a free one. DL_EINVAL: unknown host. DL_ENET: the port is in use, or the address is not this
 * machine's; the text says what to do. DL_EIO: no socket. */
DL_MUST_CHECK enum dl_rc dl_listen(const struct dl_address *address, unsigned flags, int *fd, struct dl_err *err);

#endif
