/* Describes a site's pushes to the guard (filter.h). */
#include "syncer/site/core/filter.h"

#include <math.h>

#include "syncer/merge/median.h"
#include "syncer/merge/sum.h"

/* In a sum, a learner that moves nothing would look like the others (syncer/core/trust/idleness.h). */
#define SHORT_SHARE 0.05

enum dl_rc sy_filter_init(struct sy_filter *filter, const struct dl_layout *layout,
                          const struct dl_wire_welcome *welcome, struct dl_err *err)
{
    filter->layout = layout;
    filter->shards = welcome->shards;
    return sy_guard_init(&filter->guard, (layout->fragment_count + welcome->shards - 1) / welcome->shards,
                         welcome->epoch, err);
}

void sy_filter_release(struct sy_filter *filter)
{
    sy_guard_release(&filter->guard);
}

void sy_filter_judge(struct sy_filter *filter, uint32_t fragment, struct sy_filtered *pushes, uint32_t count,
                     const bool is_present[DL_SPEC_LEARNERS_MAX])
{
    struct sy_direction directions[DL_SUMMANDS_MAX];
    struct sy_candidate candidates[DL_SUMMANDS_MAX];
    double steps[DL_SUMMANDS_MAX], longest = 0;
    for (uint32_t i = 0; i < count; i++) {
        steps[i] = pushes[i].steps;
    }
    uint32_t usual_steps = (uint32_t)sy_median(steps, count), passed = 0;
    for (uint32_t i = 0; i < count; i++) {
        const struct sy_push *push = &pushes[i].push;
        sy_direction_take(push->codec, push->encoded, filter->layout, fragment, filter->guard.seed, &directions[i]);
        candidates[i] =
            (struct sy_candidate){.learner = push->learner,
                                  .steps = pushes[i].steps,
                                  .peer_steps = usual_steps,
                                  .norm = pushes[i].norm,
                                  .weight = push->weight,
                                  .first_norm = sy_guard_first_norm(filter->layout->fragments[fragment].elements),
                                  .direction = &directions[i]};
    }
    /* What is clipped fails already, so the job's limit for outliers makes no difference. */
    sy_guard_judge(&filter->guard, fragment / filter->shards, candidates, count, is_present, &sy_sum_rules);
    for (uint32_t i = 0; i < count; i++) {
        pushes[i].passes = candidates[i].finding == SY_GUARD_FINE && candidates[i].trimmed == 0 &&
                           candidates[i].weight == pushes[i].push.weight;
        longest = pushes[i].passes ? fmax(longest, pushes[i].norm) : longest;
        if (candidates[i].finding == SY_GUARD_FINE) {
            candidates[passed++] = candidates[i];
        }
    }
    for (uint32_t i = 0; i < count; i++) {
        pushes[i].passes = pushes[i].passes && pushes[i].norm >= SHORT_SHARE * longest;
    }
    sy_guard_remember(&filter->guard, fragment / filter->shards, candidates, passed);
}
