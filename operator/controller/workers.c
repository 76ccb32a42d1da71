/* What the pods of learners and their spares are rendered from (see workers.h). */
#include "operator/controller/workers.h"

struct op_render op_workers_render(const struct turn *t, bool avoids_nodes, const char *avoided[OP_SUSPECT_NODES_MAX])
{
    bool can_avoid = avoids_nodes && t->c->options.render.platform != OP_PLATFORM_AUTOPILOT;
    return (struct op_render){.spec = t->spec,
                              .job_uid = t->job->uid,
                              .options = &t->c->options.render,
                              .avoided_nodes = avoided,
                              .avoided_count = can_avoid ? op_planner_avoided_nodes(t->job->planner, avoided) : 0,
                              .guest = t->job->guest,
                              .range_violations = t->job->workers->violations};
}

bool op_workers_learn(struct op_job *job, const struct op_pending *action, const struct op_result *result)
{
    return op_request_learn_violations(action, result, &job->workers->violations);
}
