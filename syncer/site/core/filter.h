/* sy_filter: keeps pushes that the guard would clip, weigh down or reject out of a site's sums.
 *
 * It runs the syncer's guard on the site's learners. A push that fails is not dropped: it goes to the syncer by itself,
 * which knows more, and decides. So a diverged learner costs the site some traffic, but none of the others' work.
 *
 * Pure except for malloc. */
#ifndef DL_SYNCER_SITE_CORE_FILTER_H
#define DL_SYNCER_SITE_CORE_FILTER_H

#include "common/wire/relay.h"
#include "syncer/core/trust/guard.h"
#include "syncer/merge/merge.h"

struct sy_filter { /* For one shard. */
    const struct dl_layout *layout;
    uint32_t shards;
    struct sy_guard guard;
};

struct sy_filtered {
    struct sy_push push; /* Finite. */
    uint32_t steps;
    double norm;
    bool passes;
};

/* `layout` is borrowed. */
DL_MUST_CHECK enum dl_rc sy_filter_init(struct sy_filter *filter, const struct dl_layout *layout,
                                        const struct dl_wire_welcome *welcome, struct dl_err *err);
void sy_filter_release(struct sy_filter *filter);
/* Sets `passes` of up to DL_SUMMANDS_MAX pushes, which are in the order of learner ids. */
void sy_filter_judge(struct sy_filter *filter, uint32_t fragment, struct sy_filtered *pushes, uint32_t count,
                     const bool is_present[DL_SPEC_LEARNERS_MAX]);

#endif
