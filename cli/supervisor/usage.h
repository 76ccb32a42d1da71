/* Counts the GPU hours of a run's processes (operator/reconcile/usage.h). */
#ifndef OP_LOCAL_USAGE_H
#define OP_LOCAL_USAGE_H

#include "cli/supervisor/context.h"
#include "operator/reconcile/usage.h"

/* Continues from the status.json of the run's last life, if there is one. */
void op_local_usage_resume(const struct op_supervisor *s, struct op_usage *usage);
void op_local_usage_count(const struct op_supervisor *s, const struct dl_job_status *status, struct op_usage *usage);

#endif
