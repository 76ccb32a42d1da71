/* What a job keeps across restarts of the operator.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_SAVED_H
#define OP_CONTROLLER_SAVED_H

#include "operator/controller/context.h"
#include "operator/controller/job.h"

char *op_saved_write_end(const struct op_job *job);
/* Loads what op_saved_write_end writes. Call once a new job's spec is read. Without a record, the current budget
 * counts. */
void op_saved_load_lasting(const struct op_controller *c, struct op_job *job);
/* Returns the text for status.controllerState, which the caller frees; NULL: there is none. */
char *op_saved_write(const struct op_job *job);
/* Loads `job->life->saved_state`, if there is one, into the job and its new planner. */
void op_saved_load(struct op_job *job);

#endif
