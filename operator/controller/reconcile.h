/* One reconcile pass over one job: observes it, has operator/reconcile plan, and lets the modules apply the plan.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_RECONCILE_H
#define OP_CONTROLLER_RECONCILE_H

#include "operator/controller/context.h"

void op_reconcile(struct op_controller *c, const char *job_key);

#endif
