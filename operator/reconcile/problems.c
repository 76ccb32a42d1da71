/* Chooses the problem that gives a job's reason, and adds the others to its message (see problems.h). */
#include "operator/reconcile/problems.h"

#include <string.h>

#include "common/mem.h"
#include "operator/reconcile/storage_problem.h"

/* What is wrong with a learner's pod, which during a rollout is usually the trial's. */
static bool is_of_pod(const struct op_problem *problem)
{
    static const char *const reasons[] = {"Unschedulable", "Queued",          "CrashLoop",           "StartSlow",
                                          "StartFailed",   "ImagePullFailed", "ContainerConfigError"};
    for (size_t i = 0; i < DL_COUNT_OF(reasons); i++) {
        if (strcmp(problem->reason, reasons[i]) == 0) {
            return true;
        }
    }
    return false;
}

static bool outranks_rollout(const struct op_problems *all)
{
    bool loses_work = all->view == NULL || all->view->degraded[0] != 0;
    bool is_lasting = strcmp(all->first.reason, "InvalidSpec") == 0 || strcmp(all->first.reason, "KeyChanged") == 0;
    bool is_halt = all->halt.reason[0] != 0;
    return all->first.reason[0] != 0 &&
           (is_lasting || all->is_failing_over || (is_halt && (!all->trains || loses_work)));
}

void op_problems_combine(const struct op_problems *all, struct op_problem *out, struct op_problem asides[OP_ASIDES])
{
    const struct dl_job_status *view = all->view;
    struct op_problem *storage = &asides[OP_ASIDE_STORAGE], *rollout = &asides[OP_ASIDE_ROLLOUT];
    memset(asides, 0, OP_ASIDES * sizeof *asides);
    if (view != NULL) {
        op_problem_of_warning(op_storage_warning(view), storage);
    }
    *rollout = all->halt.reason[0] != 0 ? all->halt : all->rollout_wait;
    const struct op_problem *shown = rollout->reason[0] == 0 || outranks_rollout(all) ? &all->first
                                     : storage->reason[0] != 0                        ? storage
                                                                                      : rollout;
    *out = *shown;
    bool is_explained = all->rollout_wait.reason[0] != 0 && is_of_pod(&all->first);
    if (shown != &all->first && !is_explained) {
        asides[OP_ASIDE_FIRST] = all->first;
    }
    if (view != NULL && view->degraded[0] != 0 && out->reason[0] != 0) {
        op_problem_of_warning(view->warning, &asides[OP_ASIDE_TRAINING]);
    }
    /* Each is cut short by the next, so those that can lose data come last. */
    static const int order[] = {OP_ASIDE_ROLLOUT, OP_ASIDE_FIRST, OP_ASIDE_TRAINING, OP_ASIDE_STORAGE};
    for (size_t i = 0; i < DL_COUNT_OF(order); i++) {
        if (!op_problem_append(out, &asides[order[i]])) {
            asides[order[i]].reason[0] = 0;
        }
    }
}
