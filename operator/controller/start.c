/* Creates the pods of a learner or the evaluator. The PodGroup that their scheduler needs comes first, and so does the
 * assignment of pods that stay from the last incarnation (see start.h). */
#include "operator/controller/start.h"

#include <stdio.h>
#include <string.h>

#include "common/clock.h"
#include "common/mem.h"
#include "operator/controller/agents.h"
#include "operator/controller/cache.h"
#include "operator/controller/context.h"
#include "operator/controller/job.h"
#include "operator/controller/request.h"
#include "operator/controller/sizing.h"
#include "operator/controller/spares.h"
#include "operator/controller/workers.h"
#include "operator/kube/api.h"

static void go_on(struct op_controller *c, struct op_job *job, const struct op_change *change, const char *version);

static const char *group_version(const struct op_controller *c, enum dl_gang_scheduler scheduler)
{
    return c->group_versions[scheduler] != NULL ? c->group_versions[scheduler] : op_group_kinds[scheduler].versions[0];
}

static struct op_resource group_resource(const char *group, const char *version)
{
    return (struct op_resource){group, version, "podgroups", "PodGroup", true};
}

/* Makes a learner's first pod the owner of its PodGroup, so that the cluster deletes the group with the pod. */
static void hand_over_group(struct op_controller *c, struct op_job *job, const struct op_change *change,
                            const char *pod, const char *uid)
{
    char text[512];
    struct dl_err err = {.text = "no memory"};
    struct op_pending *action = op_request_new(c, job, NULL);
    if (action == NULL) {
        return; /* The group stays until the job is deleted. */
    }
    op_group_name(job->name, change->id, change->incarnation, action->name);
    snprintf(text, sizeof text,
             "{\"metadata\":{\"ownerReferences\":[{\"apiVersion\":\"v1\",\"kind\":\"Pod\",\"name\":\"%s\",\"uid\":\"%"
             "s\"}]}}",
             pod, uid);
    enum dl_gang_scheduler scheduler = job->gangs[change->pool].scheduler;
    struct op_resource resource = group_resource(op_group_kinds[scheduler].group, group_version(c, scheduler));
    struct op_ref ref = {.resource = &resource, .namespace = job->namespace, .name = action->name};
    op_request_settle(action, op_api_merge_patch(c->client, &ref, text, op_request_reply_to(action), &err), &err);
}

static void on_start_refused(struct op_controller *c, struct op_job *job, const struct op_change *change)
{
    if (job->planner != NULL) {
        op_plan_on_start_failed(job->planner, &job->wanted, change, dl_wall_ns());
    }
    op_controller_wake(c, job->key, 0);
}

/* Returns the next older version of a scheduler's PodGroups; NULL: there is none. */
static const char *older_version(const struct op_group_kind *kind, const char *version)
{
    for (uint32_t i = 0; i + 1 < OP_GROUP_VERSIONS_MAX; i++) {
        if (kind->versions[i] == version) {
            return kind->versions[i + 1];
        }
    }
    return NULL;
}

static void after_group(struct op_controller *c, struct op_job *job, const struct op_pending *action,
                        const struct op_result *result)
{
    const struct op_change *change = &action->change;
    enum dl_gang_scheduler scheduler = job->gangs[change->pool].scheduler;
    if (job->planner == NULL) {
        return; /* The job is over. */
    }
    if (result->rc == DL_OK || result->rc == DL_EEXISTS) {
        c->group_versions[scheduler] = action->version;
        go_on(c, job, change, NULL);
        return;
    }
    const char *older = older_version(&op_group_kinds[scheduler], action->version);
    if (result->rc == DL_ENOTFOUND && older != NULL) {
        go_on(c, job, change, older);
        return;
    }
    if (result->rc == DL_ENOTFOUND) {
        c->group_versions[scheduler] = NULL; /* After an upgrade the cluster may have a newer one. */
        op_problem_set(&job->pod_problem, "GangSchedulerMissing",
                       "gang.scheduler needs PodGroups of %s, and the cluster has none (install that scheduler, or set "
                       "gang.scheduler: none)",
                       op_group_kinds[scheduler].group);
    } else {
        char what[OP_CHILD_NAME_MAX + 16];
        snprintf(what, sizeof what, "PodGroup %s", action->name);
        op_request_problem(result, what, &job->pod_problem);
    }
    on_start_refused(c, job, change);
}

/* A scheduler learns of a learner's pods by its first one. */
static void after_first_pod(struct op_controller *c, struct op_job *job, const struct op_pending *action,
                            const struct op_result *result)
{
    const struct op_change *change = &action->change;
    enum dl_gang_scheduler scheduler = change->kind == OP_LEARNER ? job->gangs[change->pool].scheduler : DL_GANG_NONE;
    cJSON *pod = scheduler != DL_GANG_NONE ? cJSON_ParseWithLength(result->body, result->size) : NULL;
    const cJSON *metadata = cJSON_GetObjectItemCaseSensitive(pod, "metadata");
    const char *uid = dl_json_text(metadata, "uid", "");
    if (op_group_kinds[scheduler].group != NULL && change->size > 1 && uid[0] != 0) {
        hand_over_group(c, job, change, action->name, uid);
    }
    const cJSON *labels = cJSON_GetObjectItemCaseSensitive(metadata, "labels");
    if (scheduler == DL_GANG_KUEUE && strcmp(dl_json_text(labels, "kueue.x-k8s.io/managed", ""), "true") != 0) {
        op_problem_set(&job->pod_problem, "GangSchedulerMissing",
                       "Kueue does not manage pod %s, so it is placed at once and alone (install Kueue with its "
                       "integration of pods, and name a queue, or set gang.scheduler: none)",
                       action->name);
    }
    cJSON_Delete(pod);
}

static void tell_shrunk(struct op_controller *c, struct op_job *job, const struct op_change *change)
{
    uint32_t full = job->wanted.pools[change->pool].sizes.max;
    if (change->kind == OP_LEARNER && change->size < full) {
        op_job_event(c, job, false, "Shrunk", "Start", "learner %u starts with %u of %u pods", change->id, change->size,
                     full);
    }
}

static void after_start(struct op_controller *c, struct op_job *job, const struct op_pending *action,
                        const struct op_result *result)
{
    const struct op_change *change = &action->change;
    if (result->rc == DL_OK) {
        if (action->rank > 0) {
            return; /* The first pod speaks for all of them. */
        }
        job->pod_problem.reason[0] = 0;
        after_first_pod(c, job, action, result);
        bool is_again = change->reason == OP_REASON_REPLACEMENT;
        op_job_event(c, job, false, is_again ? "Replaced" : "Started", "Start", "%s %s", op_kind_name(change->kind),
                     action->name);
        tell_shrunk(c, job, change);
        return;
    }
    const struct op_held_pod *held = op_cache_pod(c, job->namespace, action->name);
    bool is_foreign = held != NULL && strcmp(held->pod.job_uid, job->uid) != 0;
    if (result->rc == DL_EEXISTS && !is_foreign) {
        return; /* The pod exists already: the watch will show it, or it is asked for again after a while. */
    }
    if (result->rc == DL_ENET || result->rc == DL_ETIMEOUT) {
        /* Nobody knows whether the pod was created: the watch will tell, or it is asked for again after a while. */
        return;
    }
    if (!op_workers_learn(job, action, result)) {
        char what[OP_CHILD_NAME_MAX + 8];
        snprintf(what, sizeof what, "Pod %s", action->name);
        op_request_problem(result, what, &job->pod_problem);
    }
    on_start_refused(c, job, change);
}

static void request_pod(struct op_controller *c, struct op_job *job, const struct op_change *change,
                        const struct op_pod_id *pod, const char *text)
{
    struct dl_err err = {.text = "no memory"};
    struct op_pending *action = op_request_new(c, job, after_start);
    if (action == NULL) {
        op_plan_on_start_failed(job->planner, &job->wanted, change, dl_wall_ns());
        return;
    }
    action->change = *change;
    action->rank = pod->rank;
    action->known_violations = job->workers->violations;
    op_pod_name(job->name, pod, action->name);
    struct op_ref ref = {.resource = &op_res_pods, .namespace = job->namespace, .name = action->name};
    op_request_settle(action, op_api_create(c->client, &ref, text, op_request_reply_to(action), &err), &err);
}

static void request_group(struct op_controller *c, struct op_job *job, const struct op_change *change,
                          const char *version, const char *text)
{
    struct dl_err err = {.text = "no memory"};
    struct op_pending *action = op_request_new(c, job, after_group);
    if (action == NULL) {
        op_plan_on_start_failed(job->planner, &job->wanted, change, dl_wall_ns());
        return;
    }
    action->change = *change;
    op_group_name(job->name, change->id, change->incarnation, action->name);
    action->version = version;
    struct op_resource resource = group_resource(op_group_kinds[job->gangs[change->pool].scheduler].group, version);
    struct op_ref ref = {.resource = &resource, .namespace = job->namespace, .name = action->name};
    op_request_settle(action, op_api_create(c->client, &ref, text, op_request_reply_to(action), &err), &err);
}

static void tell_avoided(const struct turn *t, const struct op_render *render)
{
    for (uint32_t i = 0; i < render->avoided_count; i++) {
        /* Events with the same reason and action form one series, so each node is its own action. */
        char action[128];
        snprintf(action, sizeof action, "Avoid %s", render->avoided_nodes[i]);
        op_job_event(t->c, t->job, true, "NodeAvoided", action,
                     "learners keep crashing on node %s; new ones avoid it for now", render->avoided_nodes[i]);
    }
}

/* Returns false when the pod cannot even be rendered. */
static bool start_pod(struct turn *t, const struct op_change *change, const struct op_pod_id *pod,
                      const struct op_pod *first_kept)
{
    struct dl_err err;
    DL_AUTO_FREE char *text = NULL;
    bool is_rendered = false;
    if (op_sizing_parse(t)) {
        uint32_t pool = change->kind == OP_EVALUATOR ? 0 : change->pool;
        const char *avoided[OP_SUSPECT_NODES_MAX];
        struct op_render render = op_workers_render(t, change->avoids_nodes, avoided);
        render.kept_node = render.options->platform != OP_PLATFORM_AUTOPILOT ? op_spares_kept_node(t, pod) : NULL;
        render.first_kept = first_kept;
        if (pod->rank == 0) {
            tell_avoided(t, &render);
        }
        is_rendered = op_render_pod(&render, pod, pool, &text, &err) == DL_OK;
    } else {
        snprintf(err.text, sizeof err.text, "%s", t->job->spec_problem.message);
    }
    if (!is_rendered) {
        op_problem_set(&t->job->pod_problem, "InvalidSpec", "%s", err.text);
        op_plan_on_start_failed(t->job->planner, &t->job->wanted, change, t->wall_ns);
        return false;
    }
    request_pod(t->c, t->job, change, pod, text);
    return true;
}

static struct op_pod_id first_pod_of(const struct op_change *change)
{
    return (struct op_pod_id){
        .kind = change->kind,
        .id = change->id,
        .incarnation = change->incarnation,
        .pods = DL_MAX(change->size, 1u),
    };
}

static void start_pods(struct turn *t, const struct op_change *change)
{
    struct op_pod_id pod = first_pod_of(change);
    for (; pod.rank < pod.pods && start_pod(t, change, &pod, NULL); pod.rank++) {
    }
}

/* --- pods that stay --- */

/* The new pods come last, because their affinity selects the others by their new labels. */
static void start_the_rest(struct op_controller *c, struct op_job *job, const struct op_change *change)
{
    struct turn t = {.c = c, .job = job, .bucket = op_cache_bucket(c, job->uid), .wall_ns = dl_wall_ns()};
    struct op_pod_id pod = first_pod_of(change);
    const struct op_held_pod *first = NULL;
    for (uint32_t i = 0; t.bucket != NULL && i < t.bucket->count; i++) {
        const struct op_held_pod *held = t.bucket->pods[i];
        if (held->pod.id != change->id || held->orders.incarnation != change->incarnation) {
            continue;
        }
        if (held->orders.is_assigning) {
            return;
        }
        first = held->orders.rank == 0 ? held : first;
        pod.rank = DL_MAX(pod.rank, held->orders.rank + 1);
    }
    if (first == NULL) {
        return; /* The planner replaces an incomplete learner. */
    }
    job->pod_problem.reason[0] = 0;
    tell_shrunk(c, job, change);
    op_job_event(c, job, false, "Resized", "Start", "learner %u restarts with %u pods, of which %u stay", change->id,
                 pod.pods, pod.rank);
    for (; pod.rank < pod.pods && start_pod(&t, change, &pod, &first->pod); pod.rank++) {
    }
    dl_spec_free(t.spec);
}

static void after_assignment(struct op_controller *c, struct op_job *job, const struct op_pending *action,
                             const struct op_result *result)
{
    struct op_held_pod *held = op_cache_pod(c, job->namespace, action->name);
    if (held != NULL) {
        held->orders.is_assigning = false;
        held->orders.has_failed = result->rc != DL_OK;
        held->orders.incarnation = result->rc == DL_OK ? held->orders.incarnation : 0;
    }
    if (result->rc != DL_OK) {
        on_start_refused(c, job, &action->change);
    } else if (job->planner != NULL) {
        start_the_rest(c, job, &action->change);
    }
}

static void assign(struct turn *t, const struct op_change *change, const struct op_render *render,
                   struct op_held_pod *held)
{
    struct op_pod_id as = first_pod_of(change);
    as.rank = held->orders.rank;
    DL_AUTO_FREE char *patch = op_render_run_order(render, &held->pod, &as, t->wall_ns);
    struct op_pending *action = patch != NULL ? op_request_new(t->c, t->job, after_assignment) : NULL;
    if (action == NULL) {
        held->orders = (struct op_agent_orders){.has_failed = true};
        op_plan_on_start_failed(t->job->planner, &t->job->wanted, change, t->wall_ns);
        return;
    }
    action->change = *change;
    op_request_patch_pod(action, t->job->namespace, held->name, patch);
}

/* Gives the learner's free pods the first ranks, in their old order. False: it has none. */
static bool start_in_place(struct turn *t, const struct op_change *change)
{
    struct op_held_pod *kept[DL_SPEC_PODS_MAX] = {NULL};
    for (uint32_t i = 0; change->kind == OP_LEARNER && t->bucket != NULL && i < t->bucket->count; i++) {
        struct op_held_pod *held = t->bucket->pods[i];
        if (held->pod.id == change->id && op_agents_is_free(t, held)) {
            kept[held->pod.rank] = held;
        }
    }
    uint32_t count = 0;
    for (uint32_t rank = 0; rank < DL_SPEC_PODS_MAX && count < change->size; rank++) {
        kept[count] = kept[rank];
        count += kept[rank] != NULL ? 1 : 0;
    }
    if (count == 0 || !op_sizing_parse(t)) {
        return false;
    }
    for (uint32_t rank = 0; rank < count; rank++) {
        kept[rank]->orders.incarnation = change->incarnation;
        kept[rank]->orders.rank = rank;
        kept[rank]->orders.is_assigning = true;
    }
    struct op_render render = {.spec = t->spec, .job_uid = t->job->uid, .first_kept = &kept[0]->pod};
    for (uint32_t rank = 0; rank < count; rank++) {
        assign(t, change, &render, kept[rank]);
    }
    return true;
}

/* --- starting --- */

static void start_group(struct turn *t, const struct op_change *change, const char *version)
{
    struct dl_err err;
    DL_AUTO_FREE char *text = NULL;
    struct op_pod_id pod = first_pod_of(change);
    if (!op_sizing_parse(t)) {
        start_pods(t, change); /* It says what is wrong with the spec. */
        return;
    }
    struct op_render render = {.spec = t->spec, .job_uid = t->job->uid, .options = &t->c->options.render};
    if (op_render_group(&render, &pod, change->pool, version, &text, &err) == DL_OK) {
        request_group(t->c, t->job, change, version, text);
    } else {
        op_problem_set(&t->job->pod_problem, "InvalidSpec", "%s", err.text);
        op_plan_on_start_failed(t->job->planner, &t->job->wanted, change, t->wall_ns);
    }
}

void op_start(struct turn *t, const struct op_change *change)
{
    enum dl_gang_scheduler scheduler = t->job->gangs[change->pool].scheduler;
    if (first_pod_of(change).pods > 1 && op_group_kinds[scheduler].group != NULL) {
        start_group(t, change, group_version(t->c, scheduler));
    } else if (!start_in_place(t, change)) {
        start_pods(t, change);
    }
}

/* Goes on with the start of a learner: creates its PodGroup in this version, or its pods where `version` is NULL. */
static void go_on(struct op_controller *c, struct op_job *job, const struct op_change *change, const char *version)
{
    struct turn t = {.c = c, .job = job, .wall_ns = dl_wall_ns()};
    if (version != NULL) {
        start_group(&t, change, version);
    } else {
        start_pods(&t, change);
    }
    dl_spec_free(t.spec);
}
