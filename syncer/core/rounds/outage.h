/* Tells apart two kinds of learners after this shard's outage. A holder has trained through the outage, and keeps that
 * work for the shard. A latecomer has started since, from the shard's old weights. */
#ifndef DL_SYNCER_CORE_OUTAGE_H
#define DL_SYNCER_CORE_OUTAGE_H

#include "syncer/core/state.h"

/* Whether the member's process has started untrained, and none of its pushes of the fragment has been merged. */
bool sy_outage_is_newcomer(const struct sy_core *core, uint32_t local, uint32_t m);
bool sy_outage_has_holder(const struct sy_core *core); /* Whether one is connected. */
/* Holders reconnect one by one. If each got a round of its own, the outage's progress would be applied several times.
 * So no round opens until this time, unless all learners are back. INT64_MIN: there is no such wait. */
int64_t sy_outage_wait_end(const struct sy_core *core);
/* If the fragment's round has a holder's push, marks the latecomers by learner id. Returns whether there are any. */
bool sy_outage_find_latecomers(const struct sy_core *core, uint32_t local, bool is_latecomer[DL_SPEC_LEARNERS_MAX]);

#endif
