/* Shows a job's syncers to operator/reconcile/failover.h and carries out its steps, and replaces those that their
 * StatefulSet leaves stuck.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_SYNCERS_H
#define OP_CONTROLLER_SYNCERS_H

#include "operator/controller/context.h"
#include "operator/controller/job.h"
#include "operator/controller/turn.h"
#include "operator/kube/api.h"

struct op_job_syncers {
    uint64_t sent; /* A digest of the last requests. */
};

/* `view` NULL: the pod of this uid gave no status. */
void op_syncers_on_poll(struct op_controller *c, struct op_job *job, const char *uid, const struct dl_job_status *view,
                        const struct op_result *result);
/* Sets `t->risk` and `t->availability`. Call before the job is planned. */
void op_syncers_assess_risk(struct turn *t);
/* Call after that. Tells the planner of unmerged work, and reports work that is lost. */
void op_syncers_follow_outage(struct turn *t, const struct op_progress *progress, const struct op_instance *instances,
                              uint32_t count);
/* Plans the syncers' failover into `t->failover`, and carries that out. */
void op_syncers_fail_over(struct turn *t);
void op_syncers_maintain(struct turn *t);

#endif
