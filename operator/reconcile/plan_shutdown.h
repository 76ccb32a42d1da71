/* Stops instances, and takes down a job that ends or is suspended. */
#ifndef OP_RECONCILE_PLAN_SHUTDOWN_H
#define OP_RECONCILE_PLAN_SHUTDOWN_H

#include "operator/reconcile/plan_state.h"

/* Takes down a job that ends: learners and evaluator first, then the syncers. */
void op_planner_tear_down(struct op_planner *planner);
/* Takes down a job that is to be suspended, in the same order. */
void op_planner_suspend(struct op_planner *planner);
/* Call while the job runs, so that its next suspension uploads again. */
void op_planner_forget_upload(struct op_planner *planner);
/* Asks an instance to stop, and kills it after the grace period where no kubelet does. */
void op_planner_ask_or_kill(struct op_planner *planner, const struct op_slot *slot, enum op_reason reason);

#endif
