/* Matches the observed instances with their slots, as the first step of every plan. */
#ifndef OP_RECONCILE_PLAN_OBSERVE_H
#define OP_RECONCILE_PLAN_OBSERVE_H

#include "operator/reconcile/plan_state.h"

void op_planner_observe(struct op_planner *planner, const struct op_instance *instances, uint32_t count);

#endif
