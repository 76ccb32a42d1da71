/* Chooses the problem that gives a job's reason, and adds the others to its message (see problems.h). */
#include "operator/reconcile/problems.h"

#include <string.h>

#include "common/mem.h"
#include "operator/reconcile/storage_problem.h"

void op_problems_put_syncer_first(struct op_problem *problem, const struct op_problem *syncer)
{
    bool is_cause =
        op_problem_has(problem->kind, OP_TRAIT_REFUSAL) && op_problem_has(syncer->kind, OP_TRAIT_AWAITS_OBJECT);
    if (syncer->kind == OP_PROBLEM_NONE || is_cause || op_problem_has(problem->kind, OP_TRAIT_BLOCKS_EDITS)) {
        return;
    }
    const struct op_problem other = *problem;
    *problem = *syncer;
    (void)op_problem_append(problem, &other);
}

static bool outranks_rollout(const struct op_problems *all)
{
    bool loses_work = all->view == NULL || all->view->degraded[0] != 0;
    bool is_halt = all->halt.kind != OP_PROBLEM_NONE;
    return all->first.kind != OP_PROBLEM_NONE && (op_problem_has(all->first.kind, OP_TRAIT_BLOCKS_EDITS) ||
                                                  all->lacks_syncer || (is_halt && (!all->trains || loses_work)));
}

void op_problems_combine(const struct op_problems *all, struct op_problem *out, struct op_problem asides[OP_ASIDES])
{
    const struct dl_job_status *view = all->view;
    struct op_problem *storage = &asides[OP_ASIDE_STORAGE], *rollout = &asides[OP_ASIDE_ROLLOUT];
    memset(asides, 0, OP_ASIDES * sizeof *asides);
    if (view != NULL) {
        op_problem_of_warning(view->storage_warning_code, view->storage_warning, storage);
    }
    *rollout = all->halt.kind != OP_PROBLEM_NONE ? all->halt : all->rollout_wait;
    const struct op_problem *shown = rollout->kind == OP_PROBLEM_NONE || outranks_rollout(all) ? &all->first
                                     : storage->kind != OP_PROBLEM_NONE                        ? storage
                                                                                               : rollout;
    *out = *shown;
    bool is_explained = all->rollout_wait.kind != OP_PROBLEM_NONE && op_problem_has(all->first.kind, OP_TRAIT_OF_START);
    if (shown != &all->first && !is_explained) {
        asides[OP_ASIDE_FIRST] = all->first;
    }
    if (view != NULL && view->degraded[0] != 0 && out->kind != OP_PROBLEM_NONE) {
        op_problem_of_warning(view->warning_code, view->warning, &asides[OP_ASIDE_TRAINING]);
    }
    /* Each is cut short by the next, so those that can lose data come last. */
    static const int order[] = {OP_ASIDE_ROLLOUT, OP_ASIDE_FIRST, OP_ASIDE_TRAINING, OP_ASIDE_STORAGE};
    for (size_t i = 0; i < DL_COUNT_OF(order); i++) {
        if (!op_problem_append(out, &asides[order[i]])) {
            asides[order[i]].kind = OP_PROBLEM_NONE;
        }
    }
}
