/* Follows each learner's share of the merges' weight, and tells the owner when the guard's limits hold a learner back
 * for long. The merged share cannot show that, since it counts a clipped or lightened push in full. */
#ifndef DL_SYNCER_CORE_INFLUENCE_H
#define DL_SYNCER_CORE_INFLUENCE_H

#include "syncer/core/state.h"

/* Call when a round has closed and has its participants. */
void sy_influence_count(struct sy_core *core, uint32_t local);
/* A new process takes over the share of its learner id. */
void sy_influence_succeed(struct sy_core *core, uint32_t m);
/* The member's share of the weight in recent merges, among the learners that trained at the last one. Otherwise NaN. */
double sy_influence_share(const struct sy_core *core, uint32_t m);

#endif
