/* What the pods of learners and their spares are rendered from.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_WORKERS_H
#define OP_CONTROLLER_WORKERS_H

#include "operator/controller/job.h"
#include "operator/controller/request.h"
#include "operator/controller/turn.h"
#include "operator/kube/api.h"

struct op_job_workers {
    uint32_t violations; /* What a LimitRange has objected to (reconcile/admission.h). */
};

/* What a worker's pod is rendered from. The spec must be parsed. The result points into `avoided`. */
struct op_render op_workers_render(const struct turn *t, bool avoids_nodes, const char *avoided[OP_SUSPECT_NODES_MAX]);
/* As op_request_learn_violations. */
bool op_workers_learn(struct op_job *job, const struct op_pending *action, const struct op_result *result);
/* Whether an edit of the job has outdated this pod. */
bool op_workers_is_edited(const struct op_job *job, const struct op_pod *pod);
void op_workers_on_new_templates(struct op_job *job);

#endif
