/* What the pods of learners and their spares are rendered from (see workers.h). */
#include "operator/controller/workers.h"

#include <string.h>

#include "operator/controller/cache.h"
#include "operator/controller/devices.h"
#include "operator/controller/life.h"
#include "operator/controller/proven.h"

static bool has_one_zone(const struct op_map *nodes)
{
    const struct op_node *first = NULL;
    const char *key;
    void *node;
    for (size_t place = 0; op_map_next(nodes, &place, &key, &node);) {
        first = first != NULL ? first : node;
        if (strcmp(first->zone, ((const struct op_node *)node)->zone) != 0) {
            return false;
        }
    }
    return first != NULL;
}

struct op_render op_workers_render(const struct turn *t, bool avoids_nodes, const char *avoided[OP_SUSPECT_NODES_MAX])
{
    struct op_render render = {.spec = t->spec,
                               .job_uid = t->job->uid,
                               .options = &t->c->options.render,
                               .avoided_nodes = avoided,
                               .has_one_zone = has_one_zone(&t->c->cache->nodes),
                               .catalog = op_devices_catalog(t->c, t->job->namespace),
                               .guest = t->job->guest,
                               .range_violations = t->job->workers->violations};
    bool can_avoid = avoids_nodes && render.options->platform != OP_PLATFORM_AUTOPILOT;
    uint32_t count = can_avoid ? op_planner_avoided_nodes(t->job->planner, avoided) : 0;
    const struct op_map *nodes = &t->c->cache->nodes; /* Empty if the operator may not read them. */
    for (uint32_t i = 0; i < count; i++) {
        const struct op_node *node = op_map_get(nodes, avoided[i]);
        if (node != NULL || nodes->count == 0) { /* Excluding a deleted node by name would only stop Karpenter. */
            render.avoided_marks[render.avoided_count] = node != NULL && node->mark[0] != 0 ? node->mark : NULL;
            render.avoided_hosts[render.avoided_count] = node != NULL && node->host[0] != 0 ? node->host : avoided[i];
            avoided[render.avoided_count++] = avoided[i];
        }
    }
    return render;
}

bool op_workers_learn(struct op_job *job, const struct op_pending *action, const struct op_result *result)
{
    return op_request_learn_violations(action, result, &job->workers->violations);
}

bool op_workers_is_edited(const struct op_job *job, const struct op_pod *pod)
{
    if (pod->kind == OP_SYNCER) {
        return false;
    }
    if (pod->revision == 0) { /* Its template is unknown, so it is replaced once when its job opts in. */
        return op_life_rolls(job);
    }
    if (pod->kind == OP_EVALUATOR) {
        return op_proven_has_evaluator(job) ? !op_proven_matches(job, pod) : pod->revision != job->evaluator_revision;
    }
    uint32_t pool = op_wanted_pool_index(&job->wanted, pod->pool);
    if (pool == OP_POOL_NONE || pod->revision != job->revisions[pool]) {
        return true;
    }
    struct op_sizes sizes = job->wanted.pools[pool].sizes;
    return pod->pods < sizes.min || (pod->pods - sizes.min) % sizes.step != 0;
}

void op_workers_on_new_templates(struct op_job *job)
{
    job->workers->violations = 0;
}
