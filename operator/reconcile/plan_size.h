/* Chooses the sizes of elastic learners, and restarts them at another one. */
#ifndef OP_RECONCILE_PLAN_SIZE_H
#define OP_RECONCILE_PLAN_SIZE_H

#include "operator/reconcile/plan_state.h"

/* The size of the slot's next start. False: it has to wait for room. */
bool op_planner_choose_size(const struct op_planner *planner, const struct op_slot *slot, uint32_t *size);
void op_planner_size_on_plan(struct op_slot *slot); /* Forgets what the last plan said of its spares and pods. */
void op_planner_size_on_start(struct op_slot *slot, uint32_t size);
void op_planner_forget_sizes(struct op_planner *planner);
/* These take in the slot's newest incarnation. */
void op_planner_size_on_alive(struct op_slot *slot, const struct op_instance *instance);
void op_planner_size_on_end(struct op_planner *planner, struct op_slot *slot, const struct op_instance *instance);
void op_planner_size_on_late_loss(struct op_slot *slot, const struct op_instance *instance);
void op_planner_size_on_refusal(struct op_planner *planner, const struct op_wanted *wanted, struct op_slot *slot);
/* A learner is withdrawn because some of its pods found no node. True: it can start at once with the others. */
bool op_planner_size_on_withdrawal(struct op_planner *planner, struct op_slot *slot, const struct op_instance *gang);
/* Whether this end is blamed on the learner's size, which is then excluded. */
bool op_planner_excludes_size(struct op_planner *planner, struct op_slot *slot, enum op_end end, int code);
/* Withdraws the learners that should have another size. */
void op_planner_resize(struct op_planner *planner, bool may_start);
bool op_slot_is_shrunk(const struct op_wanted *wanted, const struct op_slot *slot);

#endif
