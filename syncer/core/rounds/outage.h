/* What is different after an outage: a long time without a merge, because this shard was away, its disk was full, or a
 * learner that the quorum needs has hung.
 *
 * Learners that have trained through it, the *survivors*, each hold one long push for every fragment. So:
 *
 *   - No round opens until they are back, and the round waits for their pushes, or the outage's progress would be
 *     applied several times. A push that misses that round gets no weight.
 *   - That round takes the plain mean, without orthogonalization and momentum, which would overshoot.
 *   - Only survivors vote in the guard, where short pushes would make theirs look like outliers.
 *   - Learners that have started since get no weight, because their pushes describe the old weights.
 *   - Until then the shard does not confirm its count, and takes no part in checkpoints. */
#ifndef DL_SYNCER_CORE_OUTAGE_H
#define DL_SYNCER_CORE_OUTAGE_H

#include "syncer/core/state.h"

/* Whether the fragment has yet to merge the work of an outage. */
bool sy_outage_is_unmerged(const struct sy_core *core, uint32_t local);
/* A learner reports that the other shards have so many more tokens. A newcomer can tell before any survivor is back. */
void sy_outage_hear_lag(struct sy_core *core, uint64_t tokens);
/* How long the shard waits for survivors to return, and how long a round then waits for their pushes. */
int64_t sy_outage_patience_ns(const struct sy_core *core);
/* No round opens before this time. INT64_MIN: there is no such wait. */
int64_t sy_outage_wait_end(const struct sy_core *core);

/* Whether the fragment's round has yet to get the push of a survivor that it has asked. */
bool sy_outage_awaits_push(const struct sy_core *core, uint32_t local);
/* Whether the member's push in the fragment's round started before a version that has brought an outage's work. */
bool sy_outage_has_overtaken(const struct sy_core *core, uint32_t local, uint32_t m);

enum sy_outage_role { SY_OUTAGE_VOTES, SY_OUTAGE_ABSTAINS, SY_OUTAGE_IS_IGNORED };
/* Sets each learner id's role in the fragment's round. Returns whether there is any other than SY_OUTAGE_VOTES. */
bool sy_outage_find_roles(const struct sy_core *core, uint32_t local, enum sy_outage_role roles[DL_SPEC_LEARNERS_MAX]);
/* Call when a round has closed and has its participants. Sets its `ends_outage`. */
void sy_outage_merged(struct sy_core *core, uint32_t local);

/* False for a newcomer whose work was to stand in for the outage's, although the other shards have ended without it. */
bool sy_outage_counts_push(const struct sy_core *core, uint32_t local, uint32_t m);
/* Whether this shard's count includes work that it may be unable to merge. The job does not end meanwhile. */
bool sy_outage_leaves_count_open(const struct sy_core *core);
struct dl_wire_lead sy_outage_lead(const struct sy_core *core); /* Tells the learners that, and the surplus. */
/* Whether the job is ending with success, and this shard lacks work that absent learners may still bring. */
bool sy_outage_awaits_survivors(const struct sy_core *core);

#endif
