/* Adds changes and wake-up times to the plan that is being made. */
#ifndef OP_RECONCILE_PLAN_CHANGES_H
#define OP_RECONCILE_PLAN_CHANGES_H

#include "operator/reconcile/plan_state.h"

/* Returns false if the plan is full, or the learner is held. */
bool op_planner_add(struct op_planner *planner, enum op_change_type type, const struct op_slot *slot,
                    uint64_t incarnation, enum op_reason reason);
/* Stops the slot's newest incarnation, whose end then costs no backoff. Returns as op_planner_add. */
bool op_planner_withdraw(struct op_planner *planner, struct op_slot *slot, enum op_reason reason);
void op_planner_wake(struct op_planner *planner, int64_t at_ns);
/* Whether the time has come. If not, the planner is woken then. */
bool op_planner_is_due(struct op_planner *planner, int64_t at_ns);
/* Whether a node is on its way for this pending instance. If so, the planner is woken when it is overdue. */
bool op_planner_awaits_node(struct op_planner *planner, const struct op_instance *instance);

/* Whether this running learner has work or weights that forbid stopping it now. */
bool op_wanted_holds(const struct op_wanted *wanted, const struct op_slot *slot, enum op_reason reason);

#endif
