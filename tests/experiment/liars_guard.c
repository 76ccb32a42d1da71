/* The syncer's judgement of pushes as a library, for liars.py: one round of one fragment a call. */
#include <string.h>

#include "common/mem.h"
#include "syncer/core/trust/guard.h"

#define PUSHES_MAX 64

static struct sy_guard guard;

int liars_start(uint32_t fragments);
int liars_start(uint32_t fragments)
{
    struct dl_err err;
    sy_guard_release(&guard);
    return sy_guard_init(&guard, fragments, 1, &err);
}

int liars_may_sum(uint32_t learner);
int liars_may_sum(uint32_t learner)
{
    return sy_guard_may_sum(&guard.learners[learner], false);
}

struct liars_push { /* As liars.py fills it. */
    uint32_t learner, is_heard, steps, is_late, has_missed, sum;
    double norm, weight, trimmed, spread;
    struct sy_direction direction;
};

void liars_judge(uint32_t fragment, uint32_t trust, uint32_t learners, uint32_t steps, double first_norm,
                 struct liars_push *pushes, uint32_t count);
void liars_judge(uint32_t fragment, uint32_t trust, uint32_t learners, uint32_t steps, double first_norm,
                 struct liars_push *pushes, uint32_t count)
{
    struct sy_candidate candidates[PUSHES_MAX];
    bool is_present[DL_SPEC_LEARNERS_MAX] = {false};
    const struct dl_sync_spec sync = {.trust = (enum dl_trust)trust, .merge.norm_limit = 20, .rule = DL_RULE_MEASURED};
    memset(is_present, true, learners);
    count = DL_MIN(count, (uint32_t)PUSHES_MAX);
    for (uint32_t i = 0; i < count; i++) {
        candidates[i] = (struct sy_candidate){.member = i,
                                              .learner = pushes[i].learner,
                                              .steps = pushes[i].steps,
                                              .peer_steps = steps,
                                              .is_late = pushes[i].is_late != 0,
                                              .has_missed = pushes[i].has_missed != 0,
                                              .norm = pushes[i].norm,
                                              .weight = pushes[i].weight,
                                              .share = pushes[i].weight, /* That of the others is 1. */
                                              .first_norm = first_norm,
                                              .spread = pushes[i].spread,
                                              .direction = &pushes[i].direction};
    }
    sy_guard_judge(&guard, fragment, candidates, count, is_present, &sync);
    uint32_t heard = 0;
    for (uint32_t i = 0; i < count; i++) {
        pushes[i].is_heard = candidates[i].finding == SY_GUARD_FINE;
        pushes[i].weight = candidates[i].weight;
        pushes[i].trimmed = candidates[i].trimmed;
        if (pushes[i].is_heard != 0) {
            candidates[heard++] = candidates[i];
        }
    }
    sy_guard_remember(&guard, fragment, candidates, heard);
}
