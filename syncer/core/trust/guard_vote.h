/* The learners' vote on a fragment's push norm, which lets the guard (guard.h) follow changes that they share.
 *
 * The history of merged pushes cannot tell a learning-rate re-warm from an attack: both make a push 100 times larger.
 * The other learners can. Each learner's latest push is its vote, merged or not, and a norm that a strict majority
 * reaches is normal. A minority cannot move the result beyond the vote of some honest learner.
 *
 * Pure; used by guard.c only. */
#ifndef DL_SYNCER_CORE_GUARD_VOTE_H
#define DL_SYNCER_CORE_GUARD_VOTE_H

#include "syncer/core/trust/guard.h"

enum sy_norm_class {
    SY_NORM_NORMAL,
    SY_NORM_LARGE,   /* Above the ordinary clipping threshold. */
    SY_NORM_OUTLIER, /* Above sync.merge.normLimit times the baseline. */
};

/* The largest values that a strict majority of the electorate reaches; 0 without such a majority. */
struct sy_vote_result {
    double norm, pace, burst;
    double half_norm, half_pace; /* The same for at least half of the electorate. */
};

/* Records a push as its learner's vote. `push->believed` must be set. */
void sy_vote_cast(struct sy_guard *guard, uint32_t fragment, const struct sy_candidate *push);
struct sy_vote_result sy_vote_count(const struct sy_guard *guard, uint32_t fragment, const bool *is_present);
/* Records how the push that was just cast compares with the baseline. */
void sy_vote_classify(struct sy_guard *guard, uint32_t fragment, uint32_t learner, enum sy_norm_class norm_class);
/* Whether a learner's outliers are its own: they persist, affect most fragments, and the others have not followed. */
bool sy_vote_is_outvoted(const struct sy_guard *guard, uint32_t fragment, uint32_t learner, const bool *is_present);

#endif
