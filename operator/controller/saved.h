/* What a job keeps across restarts of the operator.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_SAVED_H
#define OP_CONTROLLER_SAVED_H

#include "operator/controller/context.h"
#include "operator/controller/job.h"

/* Returns the text for status.controllerState, which the caller frees; NULL: the present one should stay. */
char *op_saved_write(const struct op_job *job, bool is_over);
/* Call for a new job, after op_life_read. */
void op_saved_load(const struct op_controller *c, struct op_job *job, const cJSON *status);
/* Takes from a new job's spec what older operators did not save. */
void op_saved_complete(struct op_job *job);
/* Call before each plan. The planner's part needs a valid spec, and is loaded once. */
void op_saved_load_planner(struct op_job *job);

#endif
