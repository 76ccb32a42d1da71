/* Replaces the learners that an edit has outdated, while the others train. */
#ifndef OP_RECONCILE_PLAN_ROLLOUT_H
#define OP_RECONCILE_PLAN_ROLLOUT_H

#include "operator/reconcile/plan_state.h"

/* Call when the templates may have changed. */
void op_rollout_on_edit(struct op_planner *planner);
/* Withdraws an outdated instance at once if that loses nothing, and one whose template has failed. */
void op_rollout_replace_idle(struct op_planner *planner, struct op_slot *slot);
/* Stops the next wave if it is due. Call after this plan's starts. `donor` is the result of op_planner_scale. */
void op_planner_roll(struct op_planner *planner, struct op_slot *donor, bool may_start);

#endif
