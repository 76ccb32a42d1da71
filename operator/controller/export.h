/* The final export of a job's weights.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_EXPORT_H
#define OP_CONTROLLER_EXPORT_H

#include "operator/controller/job.h"
#include "operator/controller/turn.h"

struct op_job_export {
    char note[OP_POD_MESSAGE_MAX]; /* Where the weights went, if not to their usual place. */
};

/* Advances the export to the output claim and the bucket. Returns true once it has succeeded, or has found
 * the volumes of an untrained job empty. */
bool op_export_advance(struct turn *t);
void op_export_remove(struct turn *t);
/* Holds a job that the planner has ended in Finishing until its weights are exported, unless training failed. */
void op_export_before_end(struct turn *t);
/* Call when a job goes on after its end. */
void op_export_forget(struct op_job *job);

#endif
