/* Sends the controller's requests to the API server, and says what their answers mean for the job. A request under
 * way is a struct op_action. */
#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/clock.h"
#include "common/log.h"
#include "common/mem.h"
#include "common/text/json.h"
#include "operator/controller/internal.h"
#include "operator/reconcile/admission.h"

#define PART_BACKOFF_FIRST_NS OP_SECOND
#define PART_BACKOFF_MAX_NS (60 * OP_SECOND)
#define SPARE_BACKOFF_NS (30 * OP_SECOND)

static const struct op_resource *resource_of(enum op_owned owned)
{
    switch (owned) {
    case OP_OWNED_TOKEN: return &op_res_secrets;
    case OP_OWNED_SPEC: return &op_res_config_maps;
    case OP_OWNED_INGRESS: return &op_res_ingresses;
    case OP_OWNED_ROUTE: return &op_res_http_routes;
    case OP_OWNED_PUBLIC:
    case OP_OWNED_SERVICE:
    case OP_OWNED_PEERS: return &op_res_services;
    case OP_OWNED_SET: return &op_res_stateful_sets;
    case OP_OWNED_BUDGET: return &op_res_disruption_budgets;
    case OP_OWNED_EXPORT_POLICY:
    case OP_OWNED_POLICY: return &op_res_network_policies;
    case OP_OWNED_OUTPUT: return &op_res_claims;
    case OP_OWNED_COUNT: break;
    }
    return NULL;
}

/* --- requests under way --- */

struct op_action *op_action_new(struct op_controller *c, const struct op_job *job, enum op_action_type type)
{
    struct op_action *action = calloc(1, sizeof *action);
    if (action == NULL) {
        return NULL;
    }
    action->controller = c;
    action->type = type;
    if (job != NULL) {
        snprintf(action->job_key, sizeof action->job_key, "%s", job->key);
        snprintf(action->job_uid, sizeof action->job_uid, "%s", job->uid);
    }
    LIST_INSERT_HEAD(&c->actions, action, all);
    return action;
}

void op_action_free(struct op_action *action)
{
    LIST_REMOVE(action, all);
    free(action);
}

void op_act_release(struct op_controller *c)
{
    struct op_action *action = LIST_FIRST(&c->actions);
    while (action != NULL) {
        struct op_action *next = LIST_NEXT(action, all);
        op_client_cancel(c->client, action->id);
        op_action_free(action);
        action = next;
    }
}

static struct op_reply_to reply_to(struct op_action *action)
{
    return (struct op_reply_to){.done = op_action_done, .context = action, .id = &action->id};
}

static void on_answer(struct op_action *action, const struct op_result *result);

/* A request that could not be sent is treated like one that the server has answered with an error. */
static void settle(struct op_action *action, enum dl_rc rc, const struct dl_err *err)
{
    if (rc != DL_OK) {
        struct op_result result = {.rc = rc, .body = "", .reason = "", .message = err->text, .err = *err};
        on_answer(action, &result);
        op_action_free(action);
    }
}

void op_action_done(void *context, const struct op_result *result)
{
    struct op_action *action = context;
    on_answer(action, result);
    op_action_free(action);
}

/* --- events --- */

void op_act_event(struct op_controller *c, const struct op_job *job, bool is_warning, const char *reason,
                  const char *action, const char *fmt, ...)
{
    char note[OP_CONDITION_MESSAGE_MAX * 2];
    va_list args;
    va_start(args, fmt);
    vsnprintf(note, sizeof note, fmt, args);
    va_end(args);
    struct op_subject about = {.api_version = DL_SPEC_API_VERSION,
                               .kind = DL_SPEC_KIND,
                               .namespace = job->namespace,
                               .name = job->name,
                               .uid = job->uid};
    op_record(c->recorder, &about, is_warning ? "Warning" : "Normal", reason, action, "%s", note);
    dl_log(is_warning ? DL_LOG_WARN : DL_LOG_INFO, "event job=%s reason=%s note=\"%s\"", job->key, reason, note);
}

/* --- what is asked for --- */

void op_act_owned(struct op_controller *c, struct op_job *job, enum op_owned owned, const char *text, uint64_t digest)
{
    struct dl_err err = {.text = "no memory"};
    struct op_action *action = op_action_new(c, job, OP_ACTION_OWNED);
    if (action == NULL) {
        return; /* No memory: the next turn of the job tries again. */
    }
    action->owned = owned;
    action->digest = digest;
    op_owned_name(owned, job->name, job->uid, action->name);
    job->owned_sent[owned] = digest;
    struct op_ref ref = {.resource = resource_of(owned), .namespace = job->namespace, .name = action->name};
    enum dl_rc rc = digest == OP_OWNED_DELETED ? op_api_delete(c->client, &ref, NULL, reply_to(action), &err)
                    : owned == OP_OWNED_TOKEN  ? op_api_create(c->client, &ref, text, reply_to(action), &err)
                                               : op_api_apply(c->client, &ref, text, reply_to(action), &err);
    settle(action, rc, &err);
}

/* Server-side apply would keep the defaulted `rollingUpdate`, which OnDelete forbids, so this is a merge patch. */
void op_act_hold_set(struct op_controller *c, struct op_job *job)
{
    static const char text[] = "{\"spec\":{\"updateStrategy\":{\"type\":\"OnDelete\",\"rollingUpdate\":null}}}";
    struct dl_err err;
    struct op_action *action = op_action_new(c, job, OP_ACTION_OWNED);
    if (action == NULL) {
        return;
    }
    action->owned = OP_OWNED_SET;
    action->digest = job->owned_sent[OP_OWNED_SET] = OP_OWNED_HELD;
    op_owned_name(OP_OWNED_SET, job->name, job->uid, action->name);
    struct op_ref ref = {.resource = &op_res_stateful_sets, .namespace = job->namespace, .name = action->name};
    settle(action, op_api_merge_patch(c->client, &ref, text, reply_to(action), &err), &err);
}

void op_act_wake_set(struct op_controller *c, struct op_job *job)
{
    char text[128];
    struct dl_err err;
    struct op_action *action = op_action_new(c, job, OP_ACTION_WAKE_SET);
    if (action == NULL) {
        return;
    }
    snprintf(text, sizeof text, "{\"metadata\":{\"annotations\":{\"" OP_ANNOTATION_ADMITTED "\":\"%" PRId64 "\"}}}",
             dl_wall_ns() / OP_SECOND);
    op_owned_name(OP_OWNED_SET, job->name, job->uid, action->name);
    struct op_ref ref = {.resource = &op_res_stateful_sets, .namespace = job->namespace, .name = action->name};
    settle(action, op_api_merge_patch(c->client, &ref, text, reply_to(action), &err), &err);
}

bool op_act_dry_run(struct op_controller *c, struct op_job *job, const char *pod)
{
    struct dl_err err;
    struct op_action *action = op_action_new(c, job, OP_ACTION_DRY_RUN);
    if (action == NULL) {
        return false;
    }
    action->known_violations = job->syncer_violations;
    settle(action, op_api_dry_run_pod(c->client, job->namespace, pod, reply_to(action), &err), &err);
    return true;
}

bool op_act_read_route(struct op_controller *c, struct op_job *job)
{
    struct dl_err err;
    struct op_action *action = op_action_new(c, job, OP_ACTION_ROUTE);
    if (action == NULL) {
        return false;
    }
    op_owned_name(OP_OWNED_ROUTE, job->name, job->uid, action->name);
    struct op_ref ref = {.resource = &op_res_http_routes, .namespace = job->namespace, .name = action->name};
    settle(action, op_api_get(c->client, &ref, reply_to(action), &err), &err);
    return true;
}

void op_act_resize(struct op_controller *c, struct op_job *job, const char *claim, const char *size)
{
    char text[128];
    struct dl_err err;
    struct op_action *action = op_action_new(c, job, OP_ACTION_RESIZE);
    if (action == NULL) {
        job->resize.generation = 0; /* The next turn tries again. */
        return;
    }
    job->resize.pending++;
    snprintf(action->name, sizeof action->name, "%s", claim);
    snprintf(text, sizeof text, "{\"spec\":{\"resources\":{\"requests\":{\"storage\":\"%s\"}}}}", size);
    struct op_ref ref = {.resource = &op_res_claims, .namespace = job->namespace, .name = action->name};
    settle(action, op_api_merge_patch(c->client, &ref, text, reply_to(action), &err), &err);
}

void op_act_start(struct op_controller *c, struct op_job *job, const struct op_change *change,
                  const struct op_pod_id *pod, const char *text)
{
    struct dl_err err = {.text = "no memory"};
    struct op_action *action = op_action_new(c, job, OP_ACTION_POD);
    if (action == NULL) {
        op_plan_on_start_failed(job->planner, &job->wanted, change, dl_wall_ns());
        return;
    }
    action->change = *change;
    action->rank = pod->rank;
    action->known_violations = job->worker_violations;
    op_pod_name(job->name, pod, action->name);
    struct op_ref ref = {.resource = &op_res_pods, .namespace = job->namespace, .name = action->name};
    settle(action, op_api_create(c->client, &ref, text, reply_to(action), &err), &err);
}

void op_act_spare(struct op_controller *c, struct op_job *job, const struct op_pod_id *pod, const char *text)
{
    struct dl_err err;
    struct op_action *action = op_action_new(c, job, OP_ACTION_SPARE);
    if (action != NULL) {
        op_pod_name(job->name, pod, action->name);
        struct op_ref ref = {.resource = &op_res_pods, .namespace = job->namespace, .name = action->name};
        settle(action, op_api_create(c->client, &ref, text, reply_to(action), &err), &err);
    }
}

void op_act_export_pod(struct op_controller *c, struct op_job *job, const char *name, const char *text)
{
    struct dl_err err;
    struct op_action *action = op_action_new(c, job, OP_ACTION_EXPORT_POD);
    if (action != NULL) {
        action->known_violations = job->export_violations;
        snprintf(action->name, sizeof action->name, "%s", name);
        struct op_ref ref = {.resource = &op_res_pods, .namespace = job->namespace, .name = action->name};
        settle(action, op_api_create(c->client, &ref, text, reply_to(action), &err), &err);
    }
}

const char *op_group_version(const struct op_controller *c, enum dl_gang_scheduler scheduler)
{
    return c->group_versions[scheduler] != NULL ? c->group_versions[scheduler] : op_group_kinds[scheduler].versions[0];
}

static struct op_resource group_resource(const char *group, const char *version)
{
    return (struct op_resource){group, version, "podgroups", "PodGroup", true};
}

void op_act_start_group(struct op_controller *c, struct op_job *job, const struct op_change *change,
                        const char *version, const char *text)
{
    struct dl_err err = {.text = "no memory"};
    struct op_action *action = op_action_new(c, job, OP_ACTION_GROUP);
    if (action == NULL) {
        op_plan_on_start_failed(job->planner, &job->wanted, change, dl_wall_ns());
        return;
    }
    action->change = *change;
    op_group_name(job->name, change->id, change->incarnation, action->name);
    action->version = version;
    struct op_resource resource = group_resource(op_group_kinds[job->gangs[change->pool].scheduler].group, version);
    struct op_ref ref = {.resource = &resource, .namespace = job->namespace, .name = action->name};
    settle(action, op_api_create(c->client, &ref, text, reply_to(action), &err), &err);
}

/* Makes a learner's first pod the owner of its PodGroup, so that the cluster deletes the group with the pod. */
static void hand_over_group(struct op_controller *c, struct op_job *job, const struct op_change *change,
                            const char *pod, const char *uid)
{
    char text[512];
    struct dl_err err = {.text = "no memory"};
    struct op_action *action = op_action_new(c, job, OP_ACTION_GROUP_OWNER);
    if (action == NULL) {
        return; /* The group stays until the job is deleted. */
    }
    op_group_name(job->name, change->id, change->incarnation, action->name);
    snprintf(text, sizeof text,
             "{\"metadata\":{\"ownerReferences\":[{\"apiVersion\":\"v1\",\"kind\":\"Pod\",\"name\":\"%s\",\"uid\":\"%"
             "s\"}]}}",
             pod, uid);
    enum dl_gang_scheduler scheduler = job->gangs[change->pool].scheduler;
    struct op_resource resource = group_resource(op_group_kinds[scheduler].group, op_group_version(c, scheduler));
    struct op_ref ref = {.resource = &resource, .namespace = job->namespace, .name = action->name};
    settle(action, op_api_merge_patch(c->client, &ref, text, reply_to(action), &err), &err);
}

void op_act_token(struct op_controller *c, struct op_job *job, struct op_held_pod *pod, const char *text)
{
    struct dl_err err = {.text = "no memory"};
    struct op_action *action = op_action_new(c, job, OP_ACTION_TOKEN);
    if (action == NULL) {
        return; /* The next turn tries again. */
    }
    pod->token_ns = INT64_MAX;
    snprintf(action->name, sizeof action->name, "%s", pod->name);
    struct op_ref ref = {.resource = &op_res_secrets, .namespace = job->namespace, .name = pod->name};
    settle(action, op_api_create(c->client, &ref, text, reply_to(action), &err), &err);
}

void op_act_delete_pod(struct op_controller *c, struct op_job *job, struct op_held_pod *pod, bool is_stuck)
{
    int64_t now_ns = op_loop_now_ns(c->loop);
    struct dl_err err = {.text = "no memory"};
    bool is_asked = pod->deleted_ns != 0 && now_ns - pod->deleted_ns < OP_ASK_AGAIN_NS;
    /* A pod that has ended is removed at once. One that is leaving already only has to be waited for. */
    bool has_ended = pod->pod.phase == OP_POD_SUCCEEDED || pod->pod.phase == OP_POD_FAILED;
    if (pod->pod.is_leaving && !pod->is_forced) {
        return;
    }
    if (is_asked) { /* Each turn says so anew, since the earliest wish is the one that counts. */
        op_controller_wake(c, job->key, pod->deleted_ns + OP_ASK_AGAIN_NS);
        return;
    }
    struct op_action *action = op_action_new(c, job, OP_ACTION_DELETE);
    if (action == NULL) {
        return;
    }
    pod->deleted_ns = now_ns;
    snprintf(action->name, sizeof action->name, "%s", pod->name);
    struct op_ref ref = {.resource = &op_res_pods, .namespace = job->namespace, .name = pod->name};
    struct op_delete_options options = {.uid = pod->pod.uid,
                                        .grace_seconds = has_ended || pod->is_forced ? 0 : (is_stuck ? 1 : -1)};
    settle(action, op_api_delete(c->client, &ref, &options, reply_to(action), &err), &err);
}

void op_act_status(struct op_controller *c, struct op_job *job, const char *text, enum op_job_phase phase,
                   const char *problem, uint64_t digest)
{
    struct dl_err err = {.text = "no memory"};
    struct op_action *action = op_action_new(c, job, OP_ACTION_STATUS);
    if (action == NULL) {
        return;
    }
    action->phase = phase;
    action->digest = digest;
    snprintf(action->problem, sizeof action->problem, "%s", problem);
    job->is_writing = true;
    struct op_ref ref = {
        .resource = &op_res_jobs, .namespace = job->namespace, .name = job->name, .subresource = "status"};
    settle(action, op_api_merge_patch(c->client, &ref, text, reply_to(action), &err), &err);
}

/* Writes learners.replicas into the spec where it is missing: the scale subresource reads it there. */
void op_act_fill_replicas(struct op_controller *c, struct op_job *job)
{
    char text[192];
    struct dl_err err = {.text = "no memory"};
    struct op_action *action = op_action_new(c, job, OP_ACTION_FILL);
    if (action == NULL) {
        return;
    }
    job->is_filling = true;
    snprintf(text, sizeof text, "{\"metadata\":{\"uid\":\"%s\"},\"spec\":{\"learners\":{\"replicas\":%u}}}", job->uid,
             job->replicas);
    struct op_ref ref = {.resource = &op_res_jobs, .namespace = job->namespace, .name = job->name};
    settle(action, op_api_merge_patch(c->client, &ref, text, reply_to(action), &err), &err);
}

void op_act_delete_job(struct op_controller *c, struct op_job *job)
{
    struct dl_err err = {.text = "no memory"};
    struct op_action *action = op_action_new(c, job, OP_ACTION_END);
    if (action == NULL) {
        return;
    }
    job->is_deleting = true;
    op_act_event(c, job, false, "Expired", "Delete", "deleted %" PRId64 " s after its end", job->ttl_seconds);
    struct op_ref ref = {.resource = &op_res_jobs, .namespace = job->namespace, .name = job->name};
    struct op_delete_options options = {.uid = job->uid, .grace_seconds = -1, .propagation = "Background"};
    settle(action, op_api_delete(c->client, &ref, &options, reply_to(action), &err), &err);
}

/* --- what came of it --- */

static enum op_refusal refusal_of(const struct op_result *result)
{
    if (op_result_is_quota(result)) {
        return OP_REFUSED_QUOTA;
    }
    switch (result->rc) {
    case DL_EDENIED: return OP_REFUSED_FORBIDDEN;
    case DL_EEXISTS:
    case DL_ECONFLICT: return OP_REFUSED_CONFLICT;
    case DL_EINVAL: return OP_REFUSED_INVALID;
    case DL_OK:
    case DL_AGAIN:
    case DL_ENOMEM:
    case DL_EIO:
    case DL_ENET:
    case DL_ETIMEOUT:
    case DL_ENOTFOUND:
    case DL_EGONE:
    case DL_EPROTO:
    case DL_ECORRUPT:
    case DL_EFULL:
    case DL_EUNSUPPORTED: break;
    }
    return OP_REFUSED_OTHER;
}

static const char *text_of(const struct op_result *result)
{
    return result->message[0] != 0 ? result->message : result->err.text;
}

void op_act_problem(const struct op_result *result, const char *what, struct op_problem *out)
{
    op_problem_of_refusal(refusal_of(result), what, text_of(result), out);
}

/* Records what a LimitRange objects to. True: the pod was rendered without knowing that, so the next may fit. */
static bool learn_violations(const struct op_action *action, const struct op_result *result, uint32_t *violations)
{
    uint32_t found = result->rc == DL_EDENIED || result->rc == DL_EINVAL ? op_range_violations(result->message) : 0;
    *violations |= found;
    return (found & ~action->known_violations) != 0;
}

/* A claim that cannot grow, is larger than wanted, or has the class of an earlier job, is still usable and must not
 * block the job. syncers.c reports a failed expansion and retries it. */
static bool is_resize_refusal(const struct op_job *job, const struct op_result *result)
{
    bool is_refused = result->rc == DL_EDENIED || result->rc == DL_EINVAL;
    return is_refused && (job->resize.is_needed || strstr(result->message, "can not be less than") != NULL ||
                          strstr(result->message, "spec is immutable") != NULL);
}

void op_act_forget_refusal(struct op_job *job, enum op_owned owned)
{
    job->owned_refused &= ~(1u << owned);
    if (job->owned_refused == 0) {
        job->owned_failures = 0;
        job->owned_problem.reason[0] = 0;
    }
}

static void after_owned(struct op_controller *c, struct op_job *job, const struct op_action *action,
                        const struct op_result *result)
{
    enum op_owned owned = action->owned;
    bool is_stale = job->owned_sent[owned] != action->digest;
    job->owned_sent[owned] = 0;
    if (is_stale) {
        op_controller_wake(c, job->key, 0);
        return;
    }
    bool is_deletion = action->digest == OP_OWNED_DELETED;
    bool is_done = result->rc == DL_OK || (owned == OP_OWNED_TOKEN && result->rc == DL_EEXISTS) ||
                   (is_deletion && result->rc == DL_ENOTFOUND);
    if (owned == OP_OWNED_TOKEN && result->rc == DL_OK) {
        op_token_on_created(job);
    }
    if (is_done && owned >= OP_OWNED_PUBLIC) {
        job->expose.existing = (job->expose.existing & ~(1u << owned)) | (is_deletion ? 0 : 1u << owned);
    }
    if (is_done || (owned == OP_OWNED_OUTPUT && is_resize_refusal(job, result))) {
        job->owned_done[owned] = action->digest;
        job->has_set = job->has_set || owned == OP_OWNED_SET;
        op_act_forget_refusal(job, owned);
        op_controller_wake(c, job->key, 0);
        return;
    }
    char what[OP_CHILD_NAME_MAX + 32];
    snprintf(what, sizeof what, "%s %s", op_owned_kinds[owned].kind, action->name);
    op_problem_of_refusal(refusal_of(result), what, text_of(result), &job->owned_problem);
    if (owned >= OP_OWNED_PUBLIC && (refusal_of(result) == OP_REFUSED_FORBIDDEN || result->rc == DL_ENOTFOUND)) {
        op_problem_set(&job->owned_problem, "ExposeFailed", "%s was rejected (%s): %s", what,
                       result->rc == DL_ENOTFOUND ? "install the Gateway API" : "see the chart's value exposeTypes",
                       text_of(result));
    }
    int64_t wait_ns = PART_BACKOFF_FIRST_NS << DL_MIN(job->owned_failures, 6u);
    job->owned_failures++;
    job->owned_refused |= 1u << owned;
    job->objects_hash = 0;
    job->objects_due_ns = op_loop_now_ns(c->loop) + DL_MIN(wait_ns, PART_BACKOFF_MAX_NS);
    op_controller_wake(c, job->key, 0); /* The refusal belongs into the job's status. */
    op_controller_wake(c, job->key, job->objects_due_ns);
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

static void after_group(struct op_controller *c, struct op_job *job, const struct op_action *action,
                        const struct op_result *result)
{
    const struct op_change *change = &action->change;
    enum dl_gang_scheduler scheduler = job->gangs[change->pool].scheduler;
    if (job->planner == NULL) {
        return; /* The job is over. */
    }
    if (result->rc == DL_OK || result->rc == DL_EEXISTS) {
        c->group_versions[scheduler] = action->version;
        op_pods_start(c, job, change, NULL);
        return;
    }
    const char *older = older_version(&op_group_kinds[scheduler], action->version);
    if (result->rc == DL_ENOTFOUND && older != NULL) {
        op_pods_start(c, job, change, older);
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
        op_problem_of_refusal(refusal_of(result), what, text_of(result), &job->pod_problem);
    }
    on_start_refused(c, job, change);
}

/* A scheduler learns of a learner's pods by its first one. */
static void after_first_pod(struct op_controller *c, struct op_job *job, const struct op_action *action,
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

static void after_start(struct op_controller *c, struct op_job *job, const struct op_action *action,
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
        op_act_event(c, job, false, is_again ? "Replaced" : "Started", "Start", "%s %s", op_kind_name(change->kind),
                     action->name);
        uint32_t full = job->wanted.pools[change->pool].sizes.max;
        if (change->kind == OP_LEARNER && change->size < full) {
            op_act_event(c, job, false, "Shrunk", "Start", "learner %u starts with %u of %u pods", change->id,
                         change->size, full);
        }
        return;
    }
    char key[OP_KEY_MAX];
    const struct op_held_pod *held = op_key_write(key, job->namespace, action->name) ? op_map_get(&c->pods, key) : NULL;
    bool is_foreign = held != NULL && strcmp(held->pod.job_uid, job->uid) != 0;
    if (result->rc == DL_EEXISTS && !is_foreign) {
        return; /* The pod exists already: the watch will show it, or it is asked for again after a while. */
    }
    if (result->rc == DL_ENET || result->rc == DL_ETIMEOUT) {
        /* Nobody knows whether the pod was created: the watch will tell, or it is asked for again after a while. */
        return;
    }
    if (!learn_violations(action, result, &job->worker_violations)) {
        char what[OP_CHILD_NAME_MAX + 8];
        snprintf(what, sizeof what, "Pod %s", action->name);
        op_act_problem(result, what, &job->pod_problem);
    }
    on_start_refused(c, job, change);
}

/* The learner trains on without its spare, so a refusal is an event and no problem of the job. */
static void after_spare(struct op_controller *c, struct op_job *job, const struct op_action *action,
                        const struct op_result *result)
{
    if (result->rc != DL_OK && result->rc != DL_EEXISTS) {
        job->spares_due_ns = op_loop_now_ns(c->loop) + SPARE_BACKOFF_NS;
        op_act_event(c, job, true, "CannotGrow", "Start", "spare pod %s was refused: %s", action->name,
                     text_of(result));
    }
}

static void after_export_pod(struct op_controller *c, struct op_job *job, const struct op_action *action,
                             const struct op_result *result)
{
    char key[OP_KEY_MAX];
    bool is_ours = op_key_write(key, job->namespace, action->name) && op_map_get(&c->export_pods, key) != NULL;
    if (result->rc != DL_OK && !(result->rc == DL_EEXISTS && is_ours) &&
        !learn_violations(action, result, &job->export_violations)) {
        op_problem_of_refusal(refusal_of(result), action->name, text_of(result), &job->export_problem);
        job->export_due_ns = op_loop_now_ns(c->loop) + OP_ASK_AGAIN_NS;
    }
}

static void after_token(struct op_controller *c, struct op_job *job, const struct op_action *action,
                        const struct op_result *result)
{
    char key[OP_KEY_MAX];
    struct op_held_pod *held = op_key_write(key, job->namespace, action->name) ? op_map_get(&c->pods, key) : NULL;
    if (held == NULL || result->rc == DL_OK || result->rc == DL_EEXISTS) {
        return;
    }
    held->token_ns = op_loop_now_ns(c->loop) + 2 * OP_SECOND;
    char what[OP_CHILD_NAME_MAX + 24];
    snprintf(what, sizeof what, "Secret %s", action->name);
    op_problem_of_refusal(refusal_of(result), what, text_of(result), &job->pod_problem);
    op_controller_wake(c, job->key, held->token_ns);
}

static void after_delete(struct op_controller *c, struct op_job *job, const struct op_action *action,
                         const struct op_result *result)
{
    if (result->rc == DL_OK || result->rc == DL_ENOTFOUND || result->rc == DL_ECONFLICT) {
        return;
    }
    char key[OP_KEY_MAX];
    struct op_held_pod *held = op_key_write(key, job->namespace, action->name) ? op_map_get(&c->pods, key) : NULL;
    if (held != NULL) {
        char what[OP_CHILD_NAME_MAX + 24];
        snprintf(what, sizeof what, "Deletion of pod %s", action->name);
        op_problem_of_refusal(refusal_of(result), what, text_of(result), &job->pod_problem);
        op_controller_wake(c, job->key, op_loop_now_ns(c->loop) + OP_ASK_AGAIN_NS);
    }
}

static void after_status(struct op_controller *c, struct op_job *job, const struct op_action *action,
                         const struct op_result *result)
{
    struct dl_err err;
    job->is_writing = false;
    if (result->rc == DL_OK) {
        job->status_hash = action->digest;
        job->phase = action->phase;
        job->has_phase = true;
        snprintf(job->problem, sizeof job->problem, "%s", action->problem);
        job->is_settled = op_job_is_over(job->phase);
        op_queue_forget(c->queue, job->key);
        op_controller_wake(c, job->key, 0);
        return;
    }
    dl_warn("status not written job=%s error=\"%s\"", job->key, result->err.text);
    if (result->rc != DL_ENOTFOUND && op_queue_retry(c->queue, job->key, op_loop_now_ns(c->loop), &err) != DL_OK) {
        dl_error("cannot queue job=%s error=\"%s\"", job->key, err.text);
    }
}

static void after_fill(struct op_controller *c, struct op_job *job, const struct op_result *result)
{
    job->is_filling = result->rc == DL_OK; /* Until the watch shows the new spec. */
    if (result->rc != DL_OK && result->rc != DL_ENOTFOUND) {
        op_problem_of_refusal(refusal_of(result), "spec.learners.replicas", text_of(result), &job->owned_problem);
        op_controller_wake(c, job->key, op_loop_now_ns(c->loop) + OP_ASK_AGAIN_NS);
    }
}

static void after_end(struct op_controller *c, struct op_job *job, const struct op_result *result)
{
    if (result->rc != DL_OK && result->rc != DL_ENOTFOUND) {
        job->is_deleting = false;
        op_controller_wake(c, job->key, op_loop_now_ns(c->loop) + OP_ASK_AGAIN_NS);
    }
}

static void on_answer(struct op_action *action, const struct op_result *result)
{
    struct op_controller *c = action->controller;
    if (action->type == OP_ACTION_KEY || action->type == OP_ACTION_MAKE_KEY) {
        op_token_on_answer(c, action->type, result);
        return;
    }
    struct op_job *job = op_store_job(c, action->job_key);
    if (job == NULL || strcmp(job->uid, action->job_uid) != 0) {
        return;
    }
    switch (action->type) {
    case OP_ACTION_OWNED: after_owned(c, job, action, result); return;
    case OP_ACTION_RESIZE: op_syncers_on_resized(c, job, action->name, result); return;
    case OP_ACTION_DRY_RUN:
        op_admission_on_answer(c, job, learn_violations(action, result, &job->syncer_violations) ? NULL : result);
        return;
    case OP_ACTION_WAKE_SET: return; /* Without it the StatefulSet only takes longer. */
    case OP_ACTION_ROUTE: op_expose_on_route(c, job, result); return;
    case OP_ACTION_GROUP: after_group(c, job, action, result); return;
    case OP_ACTION_GROUP_OWNER: return; /* Without it the group stays until the job is deleted. */
    case OP_ACTION_POD: after_start(c, job, action, result); return;
    case OP_ACTION_SPARE: after_spare(c, job, action, result); return;
    case OP_ACTION_EXPORT_POD: after_export_pod(c, job, action, result); return;
    case OP_ACTION_TOKEN: after_token(c, job, action, result); return;
    case OP_ACTION_DELETE: after_delete(c, job, action, result); return;
    case OP_ACTION_FAILOVER: op_failover_on_answer(c, job, action->name, result); return;
    case OP_ACTION_STATUS: after_status(c, job, action, result); return;
    case OP_ACTION_FILL: after_fill(c, job, result); return;
    case OP_ACTION_END: after_end(c, job, result); return;
    case OP_ACTION_POLL: op_progress_on_answer(c, job, action, result); return;
    case OP_ACTION_KEY:
    case OP_ACTION_MAKE_KEY: return;
    }
}
