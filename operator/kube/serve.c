/* The operator's HTTP server for probes and metrics: an address to listen on, and dl_serve on the operator's loop. */
#include "operator/kube/serve.h"

#include <poll.h>
#include <stdlib.h>

#include "common/net/listen.h"

struct op_serve {
    struct op_loop *loop;
    struct dl_serve *serve;
    struct op_fd fd;
};

static void on_ready(void *context, short revents, int64_t now_ns)
{
    struct op_serve *serve = context;
    (void)revents;
    (void)now_ns;
    dl_serve_turn(serve->serve);
}

enum dl_rc op_serve_new(struct op_loop *loop, const char *address, dl_serve_handler handler, void *context,
                        struct op_serve **out, struct dl_err *err)
{
    int listener = -1;
    struct dl_address parts;
    if (!dl_address_split(address, &parts) || parts.port[0] == 0) {
        return dl_err_set(err, DL_EINVAL, "'%.80s' is not an address to listen on: host:port or :port", address);
    }
    struct op_serve *serve = calloc(1, sizeof *serve);
    if (serve == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory to listen on '%.80s'", address);
    }
    serve->loop = loop;
    enum dl_rc rc = dl_listen(&parts, 0, &listener, err);
    if (rc == DL_OK) {
        rc = dl_serve_new(listener, handler, context, &serve->serve, err);
    }
    if (rc == DL_OK) {
        serve->fd =
            (struct op_fd){.fd = dl_serve_fd(serve->serve), .events = POLLIN, .ready = on_ready, .context = serve};
        rc = op_fd_add(loop, &serve->fd, err);
    }
    if (rc != DL_OK) {
        op_serve_free(serve);
        return rc;
    }
    *out = serve;
    return DL_OK;
}

void op_serve_free(struct op_serve *serve)
{
    if (serve != NULL) {
        op_fd_remove(serve->loop, &serve->fd);
        dl_serve_free(serve->serve);
        free(serve);
    }
}

uint16_t op_serve_port(const struct op_serve *serve)
{
    struct dl_address bound;
    return dl_address_of_socket(dl_serve_listener(serve->serve), &bound) ? (uint16_t)strtoul(bound.port, NULL, 10) : 0;
}
