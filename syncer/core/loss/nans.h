/* sy_nans: tells a learner that produces NaN from merged weights that do.
 *
 * A push that is not finite is rejected, and its learner goes back to the merged weights, or is restarted with them. If
 * the learner was at fault, others keep training, or it recovers. If every learner fails and restarts do not help, the
 * merged weights are the cause. Pure; no allocation. */
#ifndef DL_SYNCER_CORE_NANS_H
#define DL_SYNCER_CORE_NANS_H

#include "syncer/core/members/reports.h"

struct sy_nans {
    struct sy_nans_learner {
        bool fails;      /* It has pushed NaN, and has not trained well since. */
        uint64_t nonce;  /* The process that last did so. */
        uint64_t step;   /* That process's step when it began to. */
        uint32_t merged; /* Its pushes since then, as far as they matter. */
    } learners[DL_SPEC_LEARNERS_MAX];
    /* Since any learner last trained well: */
    bool any_has_failed, all_have_failed;
    bool has_recurred; /* in a second process, or for a while; */
    uint32_t restarts; /* new processes that failed like the one before. */
};

void sy_nans_rejected(struct sy_nans *nans, const struct sy_reports *reports, uint32_t m);
void sy_nans_merged(struct sy_nans *nans, const struct sy_roster *roster, uint32_t m);
/* The model must not be called a result, although a restart might still help. */
bool sy_nans_spoil_result(const struct sy_nans *nans);
bool sy_nans_are_hopeless(const struct sy_nans *nans); /* Restarts do not help either. */

#endif
