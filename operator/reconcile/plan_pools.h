/* Adds learners to pools and removes them, until each pool has its size. */
#ifndef OP_RECONCILE_PLAN_POOLS_H
#define OP_RECONCILE_PLAN_POOLS_H

#include "operator/reconcile/plan_state.h"

uint32_t op_pool_count_members(const struct op_planner *planner, uint32_t pool);
/* The learners that a pool has without scavenging. */
uint32_t op_pool_base_size(const struct op_planner *planner, uint32_t pool);
/* The order in which a scale-down removes learners. */
bool op_slot_goes_before(const struct op_slot *a, const struct op_slot *b);
/* Removes the slot from the job. It is free again once its instance is gone. */
void op_slot_retire(struct op_slot *slot, enum op_reason reason);
void op_slot_free_if_gone(struct op_slot *slot);
/* Returns the donor, or NULL. A job that cannot spare a learner has one during a rollout: an outdated learner that
 * counts towards no pool, so that its replacement starts beside it. */
struct op_slot *op_planner_scale(struct op_planner *planner);

#endif
