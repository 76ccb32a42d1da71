/* The cluster's side of elastic learners: their spare pods, and the nodes that they keep across a resize.
 *
 * The operator cannot tell whether a pod would fit, and an autoscaler adds nodes only for pending pods. So a shrunken
 * learner has a spare pod for each missing one. A spare has the learner's template but sleeps. Once it has a node and
 * its image, it counts as room, and the planner restarts the learner on its own nodes and those of its spares. */
#include "operator/controller/spares.h"

#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "operator/controller/agents.h"
#include "operator/controller/cache.h"
#include "operator/controller/context.h"
#include "operator/controller/deletion.h"
#include "operator/controller/images.h"
#include "operator/controller/request.h"
#include "operator/controller/sizing.h"
#include "operator/controller/workers.h"

#define SPARE_BACKOFF_NS (30 * OP_SECOND)
#define CREATE_AGAIN_NS (2 * OP_SECOND) /* Time for the watch to show new spares. */

struct op_kept_nodes { /* The nodes that a learner had when its pods were last deleted. */
    struct op_kept_nodes *next;
    uint32_t id, count;
    uint64_t incarnation;
    char names[][OP_NODE_NAME_MAX];
};

static uint32_t count_of(const struct op_bucket *bucket)
{
    return bucket != NULL ? bucket->count : 0;
}

static bool is_of(const struct op_pod *pod, uint32_t id, uint64_t incarnation)
{
    return pod->kind == OP_LEARNER && pod->id == id && pod->incarnation == incarnation;
}

static bool is_room(const struct turn *t, const struct op_held_pod *held)
{
    const struct op_pod *pod = &held->pod;
    bool has_image = pod->is_up || (pod->has_ended && !pod->has_failed_init); /* The image may lack `sleep`. */
    return held->deleted_ns == 0 && op_pod_keeps_node(pod, op_map_get(&t->c->cache->nodes, pod->node)) &&
           (!pod->is_spare || has_image) && !op_agents_is_silent(t, held);
}

void op_spares_add_room(const struct turn *t, struct op_instance *instances, uint32_t count)
{
    for (uint32_t i = 0; i < count_of(t->spares); i++) {
        const struct op_held_pod *held = t->spares->pods[i];
        for (struct op_instance *it = instances; it < instances + count; it++) {
            if (it->kind == OP_LEARNER && is_of(&held->pod, it->id, it->incarnation)) {
                it->room += is_room(t, held) ? 1 : 0;
                it->awaits_spares = it->awaits_spares || op_pod_is_coming(&held->pod, &held->events, t->wall_ns);
            }
        }
    }
}

bool op_spares_are_leaving(const struct turn *t)
{
    for (uint32_t i = 0; i < count_of(t->spares); i++) {
        const struct op_held_pod *held = t->spares->pods[i];
        const struct op_node *node = op_map_get(&t->c->cache->nodes, held->pod.node);
        bool holds_room = held->pod.node[0] != 0 && (node == NULL || node->is_usable);
        if (held->deleted_ns != 0 && holds_room && t->now_ns < held->deleted_ns + OP_ASK_AGAIN_NS) {
            op_controller_wake(t->c, t->job->key, held->deleted_ns + OP_ASK_AGAIN_NS);
            return true;
        }
    }
    return false;
}

/* --- kept nodes --- */

static struct op_kept_nodes **find_kept(struct op_job *job, uint32_t id)
{
    struct op_kept_nodes **link = &job->spares->kept_nodes;
    while (*link != NULL && (*link)->id != id) {
        link = &(*link)->next;
    }
    return link;
}

/* Counts the nodes of the incarnation's pods and spares, and writes their names unless `names` is NULL. */
static uint32_t list_nodes(const struct turn *t, const struct op_change *change, char (*names)[OP_NODE_NAME_MAX])
{
    const struct op_bucket *buckets[] = {t->bucket, t->spares};
    uint32_t count = 0;
    for (size_t b = 0; b < DL_COUNT_OF(buckets); b++) {
        for (uint32_t i = 0; i < count_of(buckets[b]); i++) {
            const struct op_held_pod *held = buckets[b]->pods[i];
            if (!is_of(&held->pod, change->id, change->incarnation) || !is_room(t, held)) {
                continue;
            }
            if (names != NULL) {
                memcpy(names[count], held->pod.node, OP_NODE_NAME_MAX);
            }
            count++;
        }
    }
    return count;
}

void op_spares_keep_nodes(struct turn *t, const struct op_change *change)
{
    if (change->pool == OP_POOL_NONE) {
        return;
    }
    struct op_sizes sizes = t->job->wanted.pools[change->pool].sizes;
    struct op_kept_nodes **link = find_kept(t->job, change->id), *before = *link;
    if (change->kind != OP_LEARNER || sizes.min >= sizes.max ||
        (before != NULL && before->incarnation >= change->incarnation)) {
        return;
    }
    struct op_kept_nodes *kept = malloc(sizeof *kept + (size_t)list_nodes(t, change, NULL) * OP_NODE_NAME_MAX);
    if (kept == NULL) {
        return; /* The scheduler chooses freely. */
    }
    kept->next = before != NULL ? before->next : NULL;
    kept->id = change->id;
    kept->incarnation = change->incarnation;
    kept->count = list_nodes(t, change, kept->names);
    *link = kept;
    free(before);
}

const char *op_spares_kept_node(const struct turn *t, const struct op_pod_id *pod)
{
    const struct op_kept_nodes *kept = pod->kind == OP_LEARNER ? *find_kept(t->job, pod->id) : NULL;
    for (uint32_t i = 0, rank = 0; kept != NULL && i < kept->count; i++) {
        const struct op_node *node = op_map_get(&t->c->cache->nodes, kept->names[i]);
        if ((node == NULL || node->is_usable) && rank++ == pod->rank) {
            return kept->names[i];
        }
    }
    return NULL;
}

void op_spares_release(struct op_job *job)
{
    while (job->spares->kept_nodes != NULL) {
        struct op_kept_nodes *kept = job->spares->kept_nodes;
        job->spares->kept_nodes = kept->next;
        free(kept);
    }
}

/* --- spare pods --- */

static bool is_useful(const struct turn *t, const struct op_pod *pod, struct op_spares wanted)
{
    if (wanted.count == 0 || pod->incarnation != wanted.incarnation ||
        pod->template_digest != t->job->pool_digests[wanted.pool]) {
        return false;
    }
    if (pod->node[0] == 0) {
        return !t->plan.is_resizing;
    }
    return pod->phase < OP_POD_SUCCEEDED && op_pod_keeps_node(pod, op_map_get(&t->c->cache->nodes, pod->node));
}

/* The learner trains on without its spare, so a refusal is an event and no problem of the job. */
static void after_spare(struct op_controller *c, struct op_job *job, const struct op_pending *action,
                        const struct op_result *result)
{
    if (result->rc != DL_OK && result->rc != DL_EEXISTS) {
        job->spares->due_ns = op_loop_now_ns(c->loop) + SPARE_BACKOFF_NS;
        uint32_t pool = action->change.pool;
        bool is_normal = op_result_is_quota(result) && pool != OP_POOL_NONE && job->wanted.pools[pool].scavenges;
        op_job_event(c, job, !is_normal, "CannotGrow", "Start", "spare pod %s was refused: %s", action->name,
                     op_request_text(result));
    }
}

static bool create_spare(struct turn *t, const struct op_pod_id *pod, uint32_t pool)
{
    struct dl_err err;
    DL_AUTO_FREE char *text = NULL;
    const char *avoided[OP_SUSPECT_NODES_MAX];
    if (!op_sizing_parse(t)) {
        return false;
    }
    struct op_render render = op_workers_render(t, true, avoided);
    render.image = op_images_find(t, op_template_revision(render.spec, pool));
    if (op_render_pod(&render, pod, pool, &text, &err) != DL_OK) {
        op_problem_set(&t->job->pod_problem, OP_PROBLEM_INVALID_SPEC, "%s", err.text);
        return false;
    }
    char name[OP_CHILD_NAME_MAX];
    op_pod_name(t->job->name, pod, name);
    op_request(t->c, t->job, OP_CREATE, &op_res_pods, name, text,
               (struct op_pending){
                   .done = after_spare,
                   .change = {.type = OP_START, .kind = OP_LEARNER, .pool = pool, .incarnation = pod->incarnation}});
    return true;
}

/* Returns whether the learner lacks spares, which are requested if `may_create`. */
static bool complete_spares(struct turn *t, uint32_t id, bool may_create)
{
    struct op_spares wanted = op_planner_spares(t->job->planner, id);
    if (wanted.count == 0) {
        return false;
    }
    bool is_taken[DL_SPEC_PODS_MAX] = {false}; /* A spare on a lost node keeps its name for a long time. */
    uint32_t count = 0;
    for (uint32_t i = 0; i < count_of(t->spares); i++) {
        struct op_held_pod *held = t->spares->pods[i];
        if (!is_of(&held->pod, id, wanted.incarnation)) {
            continue;
        }
        is_taken[held->pod.rank] = true;
        if (held->deleted_ns == 0 && !held->pod.is_leaving && ++count > wanted.count) {
            op_deletion_ask(t->c, t->job, held, false);
        }
    }
    bool is_short = count < wanted.count;
    struct op_pod_id pod = {.kind = OP_LEARNER, .id = id, .incarnation = wanted.incarnation, .is_spare = true};
    for (; may_create && count < wanted.count && pod.rank < DL_SPEC_PODS_MAX; pod.rank++) {
        if (!is_taken[pod.rank]) {
            count = create_spare(t, &pod, wanted.pool) ? count + 1 : wanted.count;
        }
    }
    return is_short;
}

void op_spares_keep(struct turn *t)
{
    struct op_job *job = t->job;
    for (uint32_t i = 0; i < count_of(t->spares); i++) {
        struct op_held_pod *held = t->spares->pods[i];
        struct op_spares wanted = {0};
        if (job->planner != NULL) {
            wanted = op_planner_spares(job->planner, held->pod.id);
        }
        if (held->deleted_ns != 0 || !is_useful(t, &held->pod, wanted)) {
            op_deletion_ask(t->c, job, held, false);
        }
    }
    if (job->planner == NULL || !job->has_gangs || t->plan.is_resizing) {
        return;
    }
    bool may_create = t->now_ns >= job->spares->due_ns, is_short = false;
    for (uint32_t id = 0; id < DL_SPEC_LEARNERS_MAX; id++) {
        is_short = complete_spares(t, id, may_create) || is_short;
    }
    if (is_short) {
        job->spares->due_ns =
            may_create ? DL_MAX(job->spares->due_ns, t->now_ns + CREATE_AGAIN_NS) : job->spares->due_ns;
        op_controller_wake(t->c, job->key, job->spares->due_ns);
    }
}
