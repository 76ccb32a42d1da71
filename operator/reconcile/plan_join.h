/* Notices learners that run or end without joining their job. */
#ifndef OP_RECONCILE_PLAN_JOIN_H
#define OP_RECONCILE_PLAN_JOIN_H

#include "operator/reconcile/plan_state.h"

void op_join_on_start(struct op_slot *slot);
void op_join_forget_exits(struct op_slot *slot);
void op_join_forget(struct op_slot *slot); /* Also forgets its restarts. */
/* Whether it has run without joining for so long that this is reported. */
bool op_join_is_overdue(const struct op_planner *planner, const struct op_slot *slot);
/* Takes in the slot's newest incarnation. True: it has ended, but whether it had joined is not known yet. */
bool op_planner_observe_join(struct op_planner *planner, struct op_slot *slot, const struct op_instance *instance);
/* Counts an end without joining. True: the learner should be given up. */
bool op_planner_counts_out(struct op_planner *planner, struct op_slot *slot, const struct op_instance *instance);
/* Reports learners that run without joining, and restarts them at their limit. */
void op_planner_restart_absent(struct op_planner *planner);
void op_planner_report_exits(const struct op_planner *planner, struct op_plan *plan);

#endif
