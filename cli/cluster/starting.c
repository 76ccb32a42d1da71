/* Tells the phase of a starting learner from its pods (see starting.h). */
#include "cli/cluster/starting.h"

#include <stdio.h>
#include <string.h>

#include "common/clock.h"
#include "common/mem.h"

#define LIST_NS (5 * DL_NS_PER_SECOND)

static bool is_installing(const struct dl_job_status *status, uint32_t learner)
{
    char word[16];
    snprintf(word, sizeof word, " %u ", learner);
    return strstr(status->installing, word) != NULL;
}

static const char *phase_of(const struct op_pod *pod, const struct dl_job_status *status)
{
    return pod->node[0] == 0                ? "no node"
           : !pod->is_up && pod->has_ended  ? "restarting"
           : !pod->is_up                    ? "pulling"
           : is_installing(status, pod->id) ? "installing"
                                            : "loading";
}

static bool is_starting(const struct op_pod *pod, const struct dl_job_status *status)
{
    const struct dl_learner_status *known = dl_status_learner(status, pod->id);
    bool has_joined = known != NULL && (known->link == DL_LINK_CONNECTED ||
                                        (strcmp(known->uid, pod->uid) == 0 && pod->is_up && pod->restarts == 0));
    return pod->kind == OP_LEARNER && pod->rank == 0 && pod->phase <= OP_POD_RUNNING && !pod->is_leaving &&
           !pod->is_done && !has_joined;
}

void op_starting_add(struct op_starting *starting, struct op_cluster *cluster, struct op_view *view)
{
    const struct dl_job_status *status = &view->status;
    struct dl_err ignored;
    if (view->is_over || status->shards_heard == 0 || status->result != DL_STATUS_RESULT_NONE) {
        return;
    }
    if (dl_now_ns() >= starting->due_ns) {
        free(starting->pods);
        (void)!op_cluster_pods(cluster, &starting->pods, &starting->count, &ignored);
        starting->due_ns = dl_now_ns() + LIST_NS;
    }
    for (uint32_t i = 0; i < starting->count; i++) {
        const struct op_pod *pod = &starting->pods[i].pod;
        if (is_starting(pod, status)) {
            op_view_set_starting(view, pod->id, phase_of(pod, status));
        }
    }
}
