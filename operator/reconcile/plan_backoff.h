/* Counts a slot's failures, and decides when it starts again and when it is given up. */
#ifndef OP_RECONCILE_PLAN_BACKOFF_H
#define OP_RECONCILE_PLAN_BACKOFF_H

#include "operator/reconcile/plan_state.h"

void op_backoff_until(struct op_slot *slot, int64_t next_start_ns);
/* Doubles the wait. The first short life that ended from outside is replaced at once; a crash always waits. */
void op_backoff_double(const struct op_planner *planner, const struct op_limits *limits, struct op_slot *slot,
                       bool is_crash);
void op_backoff_give_up(const struct op_planner *planner, struct op_slot *slot, enum op_reason reason);
void op_backoff_forget_crashes(struct op_slot *slot);
void op_backoff_reset(struct op_slot *slot); /* Also forgets the failed starts and failures. */

/* Follows the steps of the newest incarnation, and forgets its failures once it has worked for long enough. */
void op_backoff_on_running(const struct op_planner *planner, struct op_slot *slot, const struct op_instance *instance);
/* Call whenever its process ends, for any reason. `failed_start` is the instance if it could not start, else NULL. */
void op_backoff_on_stopped(struct op_slot *slot, const struct op_instance *failed_start);
/* Counts ends that are the fault of the instance or its node. `is_by_kubelet`: they also lengthen the next backoff. */
void op_backoff_on_failures(const struct op_planner *planner, struct op_slot *slot, uint32_t count, bool is_by_kubelet);
/* Call when a failure or a disruption ends the instance. op_backoff_on_start then returns true once. */
void op_backoff_on_interrupted(struct op_slot *slot);
bool op_backoff_on_start(struct op_slot *slot);
/* Takes crashes from the budget. Returns false if that gives the slot up. */
bool op_backoff_on_crashes(const struct op_planner *planner, struct op_slot *slot, uint32_t crashes);
/* Sets the next start after an end that nobody asked for. `lived_ns` is how long the instance ran. */
void op_backoff_on_end(const struct op_planner *planner, struct op_slot *slot, enum op_end end, int code,
                       int64_t lived_ns);

#endif
