/* Takes in the jobs that the watch shows: creates and frees them, and reads their specs.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_INTAKE_H
#define OP_CONTROLLER_INTAKE_H

#include "operator/controller/context.h"
#include "operator/controller/job.h"
#include "operator/kube/reflector.h"

/* Makes a Failed job run again from its volumes. */
void op_intake_reopen(struct op_job *job);
void op_intake_on_job(struct op_controller *c, const struct op_object *object);
void op_intake_on_job_gone(struct op_controller *c, const char *namespace, const char *name);
void op_intake_release(struct op_controller *c);

#endif
