/* Judges the pushes of a round that closes. Each is rejected by the guard (guard.h), or gets one standing:
 *
 *     ignored   Its learner is idle (idleness.h), or has started during an outage that others survived (outage.h).
 *               A push that has missed the round that ended an outage is ignored too.
 *     limited   Its learner is not trusted, or is in doubt: by the guard, or by the others' losses (cross_check.h).
 *     counted   Every other push.
 *
 * weight.h derives a push's weight from its standing. */
#ifndef DL_SYNCER_CORE_STANDING_H
#define DL_SYNCER_CORE_STANDING_H

#include "syncer/core/state.h"

/* Whether the member's pushes are merged whatever their direction. */
bool sy_judge_is_exempt(const struct sy_core *core, uint32_t m);
bool sy_judge_weighs_by_work(const struct sy_core *core, uint32_t m); /* That applies to this member now. */
void sy_judge(struct sy_core *core, uint32_t local);
/* A push was refused before it came to that. The others do not wait for its learner either. */
void sy_judge_refused(struct sy_core *core, uint32_t m, enum dl_verdict verdict);
void sy_judge_merged(struct sy_core *core, uint32_t local); /* The pushes that passed are merged. */

#endif
