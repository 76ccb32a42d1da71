/* `diloco run --listen`: runs the gateway through which remote sites reach the syncers of this machine. */
#include "cli/supervisor/listen.h"

#include <sys/resource.h>

#include "cli/run_folder/shards.h"
#include "cli/supervisor/endpoints.h"
#include "common/clock.h"
#include "common/mem.h"
#include "syncer/gateway/gateway.h"

#define FILES_WANTED (SY_GATEWAY_FILES_MAX + 2048)
#define DRAIN_NS (2 * DL_NS_PER_SECOND)

enum dl_rc op_listen_start(struct op_supervisor *s, struct dl_err *err)
{
    char before[OP_GATEWAY_ADDRESS_MAX], secret[DL_SECRET_BYTES_MAX];
    struct rlimit files;
    /* A resumed run keeps its address, since invitations name it. */
    const char *address =
        s->options->listen == NULL && op_shards_gateway(&s->dir, before) ? before : s->options->listen;
    if (address == NULL) {
        return DL_OK;
    }
    if (getrlimit(RLIMIT_NOFILE, &files) == 0 && files.rlim_cur < (rlim_t)FILES_WANTED) {
        files.rlim_cur = DL_MIN(files.rlim_max, (rlim_t)FILES_WANTED);
        (void)setrlimit(RLIMIT_NOFILE, &files);
    }
    enum dl_rc rc = op_rundir_read_token(&s->dir, secret, err);
    rc = rc == DL_OK ? sy_gateway_start(address, secret, &s->listen->gateway, err) : rc;
    if (rc != DL_OK) {
        return dl_err_wrap(err, "--listen");
    }
    op_events_add(&s->events, s->now_ns, "note", "", "listening for remote learners on %s: see `diloco invite`",
                  sy_gateway_address(s->listen->gateway));
    return op_rundir_write(&s->dir, OP_GATEWAY_FILE, sy_gateway_address(s->listen->gateway), 0666, err);
}

void op_listen_route(struct op_supervisor *s)
{
    char endpoints[OP_ENDPOINTS_BYTES_MAX];
    struct dl_err err;
    op_endpoints_text(s, endpoints);
    if (s->listen->gateway != NULL && sy_gateway_set_shards(s->listen->gateway, endpoints, &err) != DL_OK) {
        op_events_add(&s->events, s->now_ns, "warning", "", "remote learners cannot join: %s", err.text);
    }
}

void op_listen_stop(struct op_supervisor *s)
{
    sy_gateway_stop(dl_take(s->listen->gateway), DRAIN_NS);
}
