/* Decides when a learner of several pods that is not whole has to go. */
#ifndef OP_RECONCILE_PLAN_GANG_H
#define OP_RECONCILE_PLAN_GANG_H

#include "operator/reconcile/plan_state.h"

void op_gang_on_start(struct op_slot *slot);
void op_gang_on_whole(struct op_slot *slot); /* A pod that is missing from now on is gone. */
void op_gang_forget_withdrawals(struct op_slot *slot);
/* Looks at the newest incarnation of a learner of several pods. Turns its state into OP_ENDED when it has to be
 * replaced for what is missing. Withdraws it when it holds room for some of its pods in vain. */
void op_planner_judge_gang(struct op_planner *planner, struct op_slot *slot, struct op_instance *gang);
/* There may be more room now: learners that were withdrawn try again at once. */
void op_planner_retry_gangs(struct op_planner *planner);

#endif
