/* Judges how the learners of a pool fare in getting nodes. */
#ifndef OP_RECONCILE_PLAN_SUPPLY_H
#define OP_RECONCILE_PLAN_SUPPLY_H

#include "operator/reconcile/plan_state.h"

enum op_supply {
    OP_SUPPLY_PLACED, /* The learner has all its nodes. */
    OP_SUPPLY_COMING,
    OP_SUPPLY_NONE,
    OP_SUPPLY_OPEN, /* It is too early to tell, or the learner has another problem. */
    OP_SUPPLY_COUNT
};
struct op_census { /* Counts a pool's learners by state. */
    uint32_t members, training;
    uint32_t with[OP_SUPPLY_COUNT];
};
/* Call these two only for a pool that is wanted. */
enum op_supply op_planner_supply(struct op_planner *planner, const struct op_slot *slot);
struct op_census op_planner_census(struct op_planner *planner, uint32_t pool);

#endif
