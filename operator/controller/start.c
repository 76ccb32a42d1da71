/* Creates the pods of a learner or the evaluator. The PodGroup that their scheduler needs comes first. */
#include "operator/controller/start.h"

#include <stdio.h>
#include <string.h>

#include "common/clock.h"
#include "common/mem.h"
#include "operator/controller/cache.h"
#include "operator/controller/context.h"
#include "operator/controller/images.h"
#include "operator/controller/job.h"
#include "operator/controller/neighbors.h"
#include "operator/controller/proven.h"
#include "operator/controller/reclaim.h"
#include "operator/controller/request.h"
#include "operator/controller/sizing.h"
#include "operator/controller/spares.h"
#include "operator/controller/waits.h"
#include "operator/controller/workers.h"
#include "operator/reconcile/admission.h"

static void go_on(struct op_controller *c, struct op_job *job, const struct op_change *change, const char *version,
                  bool has_group);

static const char *group_version(const struct op_controller *c, enum dl_gang_scheduler scheduler)
{
    return c->group_versions[scheduler] != NULL ? c->group_versions[scheduler] : op_group_kinds[scheduler].versions[0];
}

static struct op_resource group_resource(const char *group, const char *version)
{
    return (struct op_resource){group, version, "podgroups", "PodGroup", true};
}

static struct op_resource resource_of(const struct op_controller *c, const struct op_job *job,
                                      const struct op_change *change)
{
    enum dl_gang_scheduler scheduler = op_proven_scheduler(job, change);
    return group_resource(op_group_kinds[scheduler].group, group_version(c, scheduler));
}

static void delete_group(struct op_controller *c, struct op_job *job, const struct op_change *change)
{
    char name[OP_CHILD_NAME_MAX];
    op_group_name(job->name, change->id, change->incarnation, name);
    struct op_resource resource = resource_of(c, job, change);
    op_request(c, job, OP_DELETE, &resource, name, NULL, (struct op_pending){0});
}

/* Makes a learner's first pod the owner of its PodGroup, so that the cluster deletes the group with the pod. Where the
 * API server checks changes of owners, as on OpenShift, that needs the right to delete the group. */
static void hand_over_group(struct op_controller *c, struct op_job *job, const struct op_change *change,
                            const char *pod, const char *uid)
{
    char text[512], name[OP_CHILD_NAME_MAX];
    op_group_name(job->name, change->id, change->incarnation, name);
    snprintf(text, sizeof text,
             "{\"metadata\":{\"ownerReferences\":[{\"apiVersion\":\"v1\",\"kind\":\"Pod\",\"name\":\"%s\",\"uid\":\"%"
             "s\"}]}}",
             pod, uid);
    struct op_resource resource = resource_of(c, job, change);
    op_request(c, job, OP_PATCH, &resource, name, text, (struct op_pending){0});
}

void op_start_refused(struct op_controller *c, struct op_job *job, const struct op_change *change)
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
    enum dl_gang_scheduler scheduler = op_proven_scheduler(job, change);
    if (job->planner == NULL) {
        return; /* The job is over. */
    }
    if (action->digest != job->revisions[change->pool]) { /* The pool was edited, so the group may not fit its pods. */
        op_start_refused(c, job, change);
        return;
    }
    if (result->rc == DL_OK || result->rc == DL_EEXISTS) {
        c->group_versions[scheduler] = action->version;
        go_on(c, job, change, NULL, true);
        return;
    }
    const char *older = older_version(&op_group_kinds[scheduler], action->version);
    if (result->rc == DL_ENOTFOUND && older != NULL) {
        go_on(c, job, change, older, false);
        return;
    }
    if (change->size <= 1 && (result->rc == DL_EDENIED || result->rc == DL_ENOTFOUND)) { /* It can run without one. */
        op_job_event(c, job, true, "PodGroupShared", "Start",
                     "learners of one pod share one PodGroup, with the queue and priority of the first, because the "
                     "operator cannot create theirs (install Volcano, and set gangSchedulers: [volcano] in the "
                     "chart): %s",
                     op_request_text(result));
        go_on(c, job, change, NULL, false);
        return;
    }
    if (result->rc == DL_ENOTFOUND) {
        c->group_versions[scheduler] = NULL; /* After an upgrade the cluster may have a newer one. */
        op_problem_set(&job->pod_problem, OP_PROBLEM_GANG_SCHEDULER_MISSING,
                       "gang.scheduler needs PodGroups of %s, and the cluster has none (install that scheduler, or set "
                       "gang.scheduler: none)",
                       op_group_kinds[scheduler].group);
    } else {
        char what[OP_CHILD_NAME_MAX + 16];
        snprintf(what, sizeof what, "PodGroup %s", action->name);
        op_request_problem(result, what, &job->pod_problem);
    }
    op_start_refused(c, job, change);
}

/* A scheduler learns of a learner's pods by its first one. */
static void after_first_pod(struct op_controller *c, struct op_job *job, const struct op_pending *action,
                            const struct op_result *result)
{
    const struct op_change *change = &action->change;
    enum dl_gang_scheduler scheduler = change->kind == OP_LEARNER ? op_proven_scheduler(job, change) : DL_GANG_NONE;
    cJSON *pod = scheduler != DL_GANG_NONE ? cJSON_ParseWithLength(result->body, result->size) : NULL;
    const cJSON *metadata = cJSON_GetObjectItemCaseSensitive(pod, "metadata");
    const char *uid = dl_json_text(metadata, "uid", "");
    if (action->has_group && op_group_kinds[scheduler].group != NULL && uid[0] != 0) {
        hand_over_group(c, job, change, action->name, uid);
    }
    const cJSON *labels = cJSON_GetObjectItemCaseSensitive(metadata, "labels");
    if (scheduler == DL_GANG_KUEUE && strcmp(dl_json_text(labels, OP_LABEL_KUEUE_MANAGED, ""), "true") != 0) {
        op_problem_set(&job->pod_problem, OP_PROBLEM_GANG_SCHEDULER_MISSING,
                       "Kueue does not manage pod %s, so it is placed at once and alone (install Kueue with its "
                       "integration of pods, and name a queue, or set gang.scheduler: none)",
                       action->name);
    }
    cJSON_Delete(pod);
}

void op_start_tell_shrunk(struct op_controller *c, struct op_job *job, const struct op_change *change)
{
    uint32_t full = change->pool != OP_POOL_NONE ? job->wanted.pools[change->pool].sizes.max : 0;
    if (change->kind == OP_LEARNER && change->size < full) {
        op_job_event(c, job, false, "Shrunk", "Start", "learner %u starts with %u of %u pods", change->id, change->size,
                     full);
    }
}

/* A pool that scavenges asks for more than its quota admits, so waits.c decides whether that is a problem. */
static void note_refusal(const struct op_controller *c, struct op_job *job, const struct op_pending *action,
                         const struct op_result *result)
{
    const struct op_change *change = &action->change;
    char what[OP_CHILD_NAME_MAX + 8];
    struct op_problem problem;
    snprintf(what, sizeof what, "Pod %s", action->name);
    op_request_problem(result, what, &problem);
    bool is_quota = op_result_is_quota(result);
    if (is_quota && op_quota_can_fit(result->message)) {
        op_neighbors_name_holders(c, job, &problem);
    }
    if (is_quota && change->kind == OP_LEARNER && change->pool != OP_POOL_NONE &&
        job->wanted.pools[change->pool].scavenges) {
        op_waits_note(job, change->pool, problem.message);
    } else {
        job->pod_problem = problem;
    }
    if (job->planner != NULL && is_quota) {
        op_plan_on_quota_refusal(job->planner, change, action->rank, result->message, dl_wall_ns());
    } else if (job->planner != NULL && (result->rc == DL_EINVAL || result->rc == DL_EDENIED)) {
        op_plan_on_start_rejected(job->planner, change);
    }
}

void op_start_note_claim_refusal(const struct turn *t, const struct op_held_pod *held,
                                 const struct op_instance *instance)
{
    struct op_pending action = {.change = {.kind = instance->kind, .pool = instance->pool}};
    const struct op_result result = {
        .rc = DL_EDENIED, .status = 403, .reason = "Forbidden", .message = instance->claim_refusal};
    snprintf(action.name, sizeof action.name, "%s", held->name);
    note_refusal(t->c, t->job, &action, &result);
}

static void after_start(struct op_controller *c, struct op_job *job, const struct op_pending *action,
                        const struct op_result *result)
{
    const struct op_change *change = &action->change;
    if (result->rc == DL_OK) {
        if (action->rank > 0) {
            return; /* The first pod speaks for all of them. */
        }
        if (job->planner == NULL || !op_planner_awaits_claim_quota(job->planner, change)) {
            job->pod_problem.kind = OP_PROBLEM_NONE;
        }
        after_first_pod(c, job, action, result);
        bool is_again = change->reason == OP_REASON_REPLACEMENT;
        op_job_event(c, job, false, is_again ? "Replaced" : "Started", "Start", "%s %s", op_kind_name(change->kind),
                     action->name);
        op_start_tell_shrunk(c, job, change);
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
    /* A group without pods would hold its queue's quota. */
    if (action->has_group && action->rank == 0 && op_group_kinds[op_proven_scheduler(job, change)].group != NULL) {
        delete_group(c, job, change);
    }
    if (action->generation == job->generation && !op_workers_learn(job, action, result)) {
        note_refusal(c, job, action, result);
    }
    op_start_refused(c, job, change);
}

static void tell_avoided(const struct turn *t, const struct op_render *render)
{
    for (uint32_t i = 0; i < render->avoided_count; i++) {
        /* Events with the same reason and action form one series, so each node is its own action. */
        char action[128];
        snprintf(action, sizeof action, "Avoid %s", render->avoided_nodes[i]);
        op_job_event(t->c, t->job, true, "NodeAvoided", action,
                     "node %s has a broken GPU, or learners keep failing there; new ones avoid it for now",
                     render->avoided_nodes[i]);
    }
}

static void after_claim_template(struct op_controller *, struct op_job *job, const struct op_pending *action,
                                 const struct op_result *result)
{
    char what[OP_CHILD_NAME_MAX + 32];
    snprintf(what, sizeof what, "ResourceClaimTemplate %s", action->name);
    if (result->rc != DL_OK) {
        op_request_problem(result, what, &job->pod_problem);
    }
}

/* The evaluator's pod waits until its template exists. */
static void create_claim_template(const struct turn *t, const struct op_render *render)
{
    char name[OP_CHILD_NAME_MAX];
    DL_AUTO_FREE char *text = op_render_evaluator_claim(render, name);
    if (text != NULL) {
        op_request(t->c, t->job, OP_APPLY, &op_res_claim_templates, name, text,
                   (struct op_pending){.done = after_claim_template});
    }
}

bool op_start_pod(struct turn *t, const struct op_change *change, const struct op_pod_id *pod,
                  const struct op_pod *first_kept)
{
    struct dl_err err = {0};
    DL_AUTO_FREE char *text = NULL;
    bool is_rendered = false;
    if (op_sizing_parse(t)) {
        uint32_t pool = change->kind == OP_EVALUATOR ? 0 : change->pool;
        const char *avoided[OP_SUSPECT_NODES_MAX];
        struct dl_spec room;
        struct op_render render = op_workers_render(t, change->avoids_nodes, avoided);
        render.spec = op_proven_spec(t, change, &room);
        render.kept_node = render.options->platform != OP_PLATFORM_AUTOPILOT ? op_spares_kept_node(t, pod) : NULL;
        render.image = op_images_find(t, op_template_revision(render.spec, pool));
        op_reclaim_rank(t, pod->id, &render);
        render.first_kept = first_kept;
        render.needs_new_node = change->needs_new_node;
        render.leaves_zone = change->leaves_zone;
        if (pod->rank == 0) {
            tell_avoided(t, &render);
        }
        is_rendered = op_render_pod(&render, pod, pool, &text, &err) == DL_OK;
        if (is_rendered && pod->kind == OP_EVALUATOR) {
            create_claim_template(t, &render);
        }
    } else {
        snprintf(err.text, sizeof err.text, "%.*s", (int)sizeof err.text - 1, t->job->spec_problem.message);
    }
    if (!is_rendered) {
        op_problem_set(&t->job->pod_problem, OP_PROBLEM_INVALID_SPEC, "%s", err.text);
        op_plan_on_start_failed(t->job->planner, &t->job->wanted, change, t->wall_ns);
        if (err.rc == DL_EINVAL) {
            op_plan_on_start_rejected(t->job->planner, change);
        }
        return false;
    }
    char name[OP_CHILD_NAME_MAX];
    op_pod_name(t->job->name, pod, name);
    op_request(t->c, t->job, OP_CREATE, &op_res_pods, name, text,
               (struct op_pending){.done = after_start,
                                   .change = *change,
                                   .rank = pod->rank,
                                   .has_group = pod->has_group,
                                   .known_violations = t->job->workers->violations});
    return true;
}

struct op_pod_id op_start_first_pod(const struct op_change *change)
{
    return (struct op_pod_id){
        .kind = change->kind,
        .id = change->id,
        .incarnation = change->incarnation,
        .pods = DL_MAX(change->size, 1u),
    };
}

static void start_pods(struct turn *t, const struct op_change *change, bool has_group)
{
    struct op_pod_id pod = op_start_first_pod(change);
    pod.has_group = has_group;
    for (; pod.rank < pod.pods && op_start_pod(t, change, &pod, NULL); pod.rank++) {
    }
}

static void start_group(struct turn *t, const struct op_change *change, const char *version)
{
    struct dl_err err;
    DL_AUTO_FREE char *text = NULL;
    struct op_pod_id pod = op_start_first_pod(change);
    if (!op_sizing_parse(t)) {
        start_pods(t, change, false); /* It says what is wrong with the spec. */
        return;
    }
    struct dl_spec room;
    struct op_render render = {
        .spec = op_proven_spec(t, change, &room), .job_uid = t->job->uid, .options = &t->c->options.render};
    if (pod.pods == 1 && !op_pool_groups_single_pods(&render.spec->learners.pools[change->pool])) {
        start_pods(t, change, false);
    } else if (op_render_group(&render, &pod, change->pool, version, &text, &err) == DL_OK) {
        char name[OP_CHILD_NAME_MAX];
        op_group_name(t->job->name, change->id, change->incarnation, name);
        struct op_resource resource =
            group_resource(op_group_kinds[op_proven_scheduler(t->job, change)].group, version);
        op_request(
            t->c, t->job, OP_CREATE, &resource, name, text,
            (struct op_pending){
                .done = after_group, .change = *change, .version = version, .digest = t->job->revisions[change->pool]});
    } else {
        op_problem_set(&t->job->pod_problem, OP_PROBLEM_INVALID_SPEC, "%s", err.text);
        op_plan_on_start_failed(t->job->planner, &t->job->wanted, change, t->wall_ns);
    }
}

bool op_start_needs_group(const struct turn *t, const struct op_change *change)
{
    enum dl_gang_scheduler scheduler = change->kind == OP_LEARNER ? op_proven_scheduler(t->job, change) : DL_GANG_NONE;
    return change->size > 1 ? op_group_kinds[scheduler].group != NULL : scheduler == DL_GANG_VOLCANO;
}

void op_start(struct turn *t, const struct op_change *change)
{
    if (op_start_needs_group(t, change)) {
        start_group(t, change, group_version(t->c, op_proven_scheduler(t->job, change)));
    } else {
        start_pods(t, change, false);
    }
}

/* Goes on with the start of a learner: creates its PodGroup in this version, or its pods where `version` is NULL. */
static void go_on(struct op_controller *c, struct op_job *job, const struct op_change *change, const char *version,
                  bool has_group)
{
    struct turn t = {.c = c, .job = job, .wall_ns = dl_wall_ns()};
    if (version != NULL) {
        start_group(&t, change, version);
    } else {
        start_pods(&t, change, has_group);
    }
    dl_spec_free(t.spec);
}
