/* Lets one learner store its optimizer state on the syncers before a planned stop (syncer/artifacts/keeper.h).
 *
 * A pod's grace period is fixed, and the state may be any size. So that learner is asked through the syncers, and its
 * pod is left alone for as long as the upload advances. */
#ifndef OP_RECONCILE_PLAN_KEEPING_H
#define OP_RECONCILE_PLAN_KEEPING_H

#include "operator/reconcile/plan_state.h"

void op_keeping_observe(struct op_planner *planner); /* Call in every plan. */
/* Call before stopping a learner on purpose. True: not yet. */
bool op_keeping_holds(struct op_planner *planner, const struct op_slot *slot, enum op_reason reason);
/* Withdraws the instance unless something holds it back. Returns whether it did. */
bool op_planner_hand_over(struct op_planner *planner, struct op_slot *slot, enum op_reason reason);
/* For a job that has ended, whose learners store unasked: until when this one was busy with that, or 0. */
int64_t op_keeping_progress_ns(struct op_planner *planner, const struct op_slot *slot);

#endif
