/* sy_core's part of the default merge rules: what it asks of learners, and the outer momentum of a round. */
#ifndef DL_SYNCER_CORE_MOMENTUM_H
#define DL_SYNCER_CORE_MOMENTUM_H

#include "syncer/core/core.h"
#include "syncer/merge/momentum.h"

/* Whether the pulls of this member ask for orthogonalized pushes, except in a last round. */
bool sy_core_orthogonalizes(const struct sy_core *core, uint32_t member);

/* Whether they ask for the pushes of DL_RULE_DEFAULT. */
bool sy_core_is_faithful(const struct sy_core *core);

/* The step of a fragment's closed round, from its MERGE until sy_core_on_committed. All zero with other rules. */
struct sy_momentum sy_core_momentum(const struct sy_core *core, uint32_t fragment);

#endif
