/* Deletes pods, and frees those with a volume from nodes that are shut down (see deletion.h). */
#include "operator/controller/deletion.h"

#include <stdio.h>

#include "operator/controller/request.h"

static void after_delete(struct op_controller *c, struct op_job *job, const struct op_pending *action,
                         const struct op_result *result)
{
    if (result->rc == DL_OK || result->rc == DL_ENOTFOUND || result->rc == DL_ECONFLICT) {
        return;
    }
    struct op_held_pod *held = op_cache_pod(c, job->namespace, action->name);
    if (held != NULL) {
        char what[OP_CHILD_NAME_MAX + 24];
        snprintf(what, sizeof what, "Deletion of pod %s", action->name);
        op_request_problem(result, what, &job->pod_problem);
        op_controller_wake(c, job->key, op_loop_now_ns(c->loop) + OP_ASK_AGAIN_NS);
    }
}

void op_deletion_ask(struct op_controller *c, struct op_job *job, struct op_held_pod *pod, bool is_stuck)
{
    int64_t now_ns = op_loop_now_ns(c->loop);
    bool is_asked = pod->deleted_ns != 0 && now_ns - pod->deleted_ns < OP_ASK_AGAIN_NS;
    /* A pod that has ended is removed at once. One that is leaving already only has to be waited for. */
    bool has_ended = pod->pod.phase == OP_POD_SUCCEEDED || pod->pod.phase == OP_POD_FAILED;
    if (pod->pod.is_leaving && !pod->is_forced) {
        return;
    }
    if (is_asked) { /* Each turn says so anew, since the earliest wish is the one that counts. */
        op_controller_wake(c, job->key, pod->deleted_ns + OP_ASK_AGAIN_NS);
        return;
    }
    pod->deleted_ns = now_ns;
    struct op_delete_options options = {.uid = pod->pod.uid,
                                        .grace_seconds = has_ended || pod->is_forced ? 0 : (is_stuck ? 1 : -1)};
    op_request(c, job, OP_DELETE, &op_res_pods, pod->name, NULL,
               (struct op_pending){.done = after_delete, .deletion = &options});
}

/* A syncer may only move with its volume when its machine is known to be off. A node that is merely unreachable may
 * still run it, and two syncers must never write one state. */
void op_deletion_free_stranded(struct turn *t, struct op_held_pod *held)
{
    const struct op_node *node = held->pod.kind == OP_SYNCER ? op_map_get(&t->c->cache->nodes, held->pod.node) : NULL;
    if (node == NULL || !node->is_shut_down) {
        return;
    }
    if (!held->is_forced) {
        op_job_event(t->c, t->job, true, "NodeShutdown", "Replace", "%s is replaced because node %s is shut down",
                     held->name, node->name);
    }
    held->is_forced = true;
    op_deletion_ask(t->c, t->job, held, true);
}

bool op_deletion_note_stranded(struct turn *t, const struct op_held_pod *held)
{
    if (!op_syncer_is_stranded(&held->pod, op_map_get(&t->c->cache->nodes, held->pod.node))) {
        return false;
    }
    op_problem_of_lost_node(held->name, held->pod.node, "", &t->problem);
    return true;
}
