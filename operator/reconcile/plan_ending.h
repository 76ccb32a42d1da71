/* Decides when a job ends, and with what result. plan_shutdown.h then takes it down. */
#ifndef OP_RECONCILE_PLAN_ENDING_H
#define OP_RECONCILE_PLAN_ENDING_H

#include "operator/reconcile/plan_state.h"

/* Returns a bit for each shard that does not answer, although all have run and it has not ended. */
uint64_t op_planner_absent_shards(const struct op_planner *planner);

/* Begins the end of the job, unless it has begun. */
void op_planner_end(struct op_planner *planner, enum op_job_phase outcome, enum op_reason reason);
void op_planner_decide_end(struct op_planner *planner);
/* Makes the result final. Call once every instance is gone. */
void op_planner_complete_end(struct op_planner *planner);
/* Whether the token budget is reached: running instances finish, no others are started. */
bool op_planner_is_last(const struct op_planner *planner);

/* Whether the budget is used, and users' scripts may be saving or evaluating. */
bool op_planner_is_after_training(const struct op_planner *planner);
/* Records that the slot's script ends before it is done, if that happens after training. */
void op_planner_note_unfinished(struct op_planner *planner, struct op_slot *slot, bool is_late);
/* Call when the slot's script gets another attempt. */
void op_planner_forget_unfinished(struct op_slot *slot);

#endif
