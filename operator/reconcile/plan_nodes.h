/* Keeps learners away from broken and terminating nodes. */
#ifndef OP_RECONCILE_PLAN_NODES_H
#define OP_RECONCILE_PLAN_NODES_H

#include "operator/reconcile/plan_state.h"

/* Counts crashes of learners against a node. NULL is fine. */
void op_planner_blame_node(struct op_planner *planner, const char *node, uint32_t crashes, int64_t at_ns);
/* Has new learners avoid a node at once. */
void op_planner_avoid_node(struct op_planner *planner, const char *node);
/* Forgives nodes, withdraws learners whose node ends or that find no other, and retries those that were given up. */
void op_planner_heal(struct op_planner *planner);
void op_planner_forgive_nodes(struct op_planner *planner);
void op_placement_on_start(struct op_slot *slot);

#endif
