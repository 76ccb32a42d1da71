/* What all modules of a controller share (see context.h). */
#include "operator/controller/context.h"

#include <stdio.h>
#include <string.h>

#include "common/log.h"
#include "common/mem.h"

#define BACKLOG_NS INT64_C(5000000)

const struct op_resource op_res_jobs = {"diloco.dev", "v1alpha1", "decoupleddilocojobs", DL_SPEC_KIND, true};

void op_controller_schedule(struct op_controller *c)
{
    int64_t next_ns = op_queue_next_ns(c->queue);
    if (next_ns == INT64_MAX || !c->is_synced) {
        op_timer_stop(c->loop, &c->pump);
    } else {
        bool is_full = op_client_backlog(c->client) >= OP_BACKLOG_MAX;
        int64_t due_ns = is_full ? DL_MAX(next_ns, op_loop_now_ns(c->loop) + BACKLOG_NS) : next_ns;
        if (!is_full || !c->pump.is_running || c->pump.due_ns > due_ns) {
            /* The earlier time stays; else every change would put the look off. */
            op_timer_start(c->loop, &c->pump, due_ns);
        }
    }
}

void op_controller_wake(struct op_controller *c, const char *job_key, int64_t due_ns)
{
    struct dl_err err;
    int64_t now_ns = op_loop_now_ns(c->loop);
    int64_t at_ns = DL_MAX(due_ns, now_ns + OP_SETTLE_NS);
    if (op_queue_add_at(c->queue, job_key, at_ns, now_ns, &err) != DL_OK) {
        dl_error("cannot queue job=%s error=\"%s\"", job_key, err.text);
    }
    op_controller_schedule(c);
}

bool op_key_write(char out[OP_KEY_MAX], const char *namespace, const char *name)
{
    int length = snprintf(out, OP_KEY_MAX, "%s/%s", namespace, name);
    return length > 0 && length < OP_KEY_MAX;
}

bool op_owner_key_write(char out[OP_KEY_MAX], enum op_owned owned, const char *namespace, const char *name)
{
    char job_name[OP_CHILD_NAME_MAX];
    const char *suffix = op_owned_kinds[owned].suffix;
    size_t length = strlen(name), end = strlen(suffix);
    if (length <= end || strcmp(name + length - end, suffix) != 0) {
        return false;
    }
    snprintf(job_name, sizeof job_name, "%.*s", (int)DL_MIN(length - end, sizeof job_name - 1), name);
    return op_key_write(out, namespace, job_name);
}
