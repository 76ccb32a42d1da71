/* Counts the job's steps (steps.h). */
#include "syncer/core/rounds/steps.h"

#include "common/mem.h"

void sy_steps_assign(struct sy_steps *steps, uint32_t m, uint64_t step)
{
    steps->counted[m] = step;
}

/* Work beyond a few intervals is damped in the merge. Limiting it also keeps an outage from counting several times
 * when its learners return one by one. */
static double uncounted(const struct sy_steps *steps, uint32_t m)
{
    const struct sy_claims *claims = steps->claims;
    uint32_t interval = DL_MAX(claims->shard->spec->sync.interval, claims->links->tuning.interval);
    return fmin(fmax((double)claims->members[m].step - (double)steps->counted[m], 0), SY_SLOWEST_INTERVALS * interval);
}

void sy_steps_count(struct sy_steps *steps, const struct sy_round *round)
{
    steps->training = sy_roster_training(steps->claims->roster);
    for (uint32_t k = 0; k < round->participant_count; k++) {
        uint32_t m = round->participants[k].member;
        steps->merged += uncounted(steps, m) / DL_MAX(steps->training, round->participant_count);
        steps->counted[m] = steps->claims->members[m].step;
    }
}

uint64_t sy_steps_now(const struct sy_steps *steps)
{
    const struct sy_roster *roster = steps->claims->roster;
    double sum = 0;
    for (uint32_t m = 0; m < roster->end; m++) {
        sum += sy_is_training(&roster->members[m]) ? uncounted(steps, m) : 0;
    }
    return (uint64_t)llround(steps->merged + sum / DL_MAX(sy_roster_training(roster), 1u));
}
