/* Runs substitutes in another pool for learners that get no node. */
#ifndef OP_RECONCILE_PLAN_FALLBACK_H
#define OP_RECONCILE_PLAN_FALLBACK_H

#include "operator/reconcile/plan_state.h"

/* Call before op_planner_scavenge. */
void op_planner_fall_back(struct op_planner *planner);
uint32_t op_planner_substitutes_in(const struct op_planner *planner, uint32_t pool);

#endif
