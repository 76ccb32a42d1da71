/* Finds the address that the state server listens at, and the one that joiners are told. */
#include "worker/link/peers/serve_listen.h"

#include <netdb.h>
#include <string.h>

#include "common/net/listen.h"

static enum dl_rc split(const char *text, struct dl_address *out, struct dl_err *err)
{
    return strlen(text) < DL_WIRE_ADDRESS_MAX && dl_address_split(text, out)
               ? DL_OK
               : dl_err_set(err, DL_EINVAL, "serve state: \"%.100s\" is no address; give host:port", text);
}

enum dl_rc wk_serve_listen(const char *text, int *listen_fd, struct dl_err *err)
{
    struct dl_address address;
    enum dl_rc rc = split(text, &address, err);
    if (rc == DL_OK && dl_listen(&address, DL_LISTEN_NUMERIC, listen_fd, err) != DL_OK) {
        return dl_err_wrap(err, "serve state");
    }
    return rc;
}

enum dl_rc wk_serve_check_address(const char *address, struct dl_err *err)
{
    return split(address, &(struct dl_address){0}, err);
}

enum dl_rc wk_serve_tell(int *listen_fd, const char *address, const struct sockaddr *own, socklen_t own_size,
                         char told[DL_WIRE_ADDRESS_MAX], struct dl_err *err)
{
    struct dl_address wanted = {0}, bound;
    char own_host[sizeof wanted.host];
    if (getnameinfo(own, own_size, own_host, sizeof own_host, NULL, 0, NI_NUMERICHOST) != 0) {
        return dl_err_set(err, DL_ENET, "serve state: this machine's own address cannot be told");
    }
    enum dl_rc rc = *listen_fd < 0 ? wk_serve_listen(own_host, listen_fd, err) : DL_OK;
    rc = rc == DL_OK && address != NULL ? split(address, &wanted, err) : rc;
    if (rc != DL_OK) {
        return rc;
    }
    if (wanted.host[0] == 0) {
        memcpy(wanted.host, own_host, sizeof wanted.host);
    }
    if (wanted.port[0] == 0 && dl_address_of_socket(*listen_fd, &bound)) {
        memcpy(wanted.port, bound.port, sizeof wanted.port);
    }
    return wanted.port[0] != 0 && dl_address_join(&wanted, told, DL_WIRE_ADDRESS_MAX)
               ? DL_OK
               : dl_err_set(err, DL_EINVAL, "serve state: the address is too long, or has no port");
}
