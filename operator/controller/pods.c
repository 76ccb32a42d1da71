/* Carries out a job's plan, tells why by events, and remembers how pods have failed (see pods.h). */
#include "operator/controller/pods.h"

#include <inttypes.h>
#include <stdio.h>

#include "common/auth/credential.h"
#include "common/exit_codes.h"
#include "common/mem.h"
#include "operator/controller/agents.h"
#include "operator/controller/assign.h"
#include "operator/controller/cache.h"
#include "operator/controller/context.h"
#include "operator/controller/deletion.h"
#include "operator/controller/progress.h"
#include "operator/controller/request.h"
#include "operator/controller/sizing.h"
#include "operator/controller/spares.h"
#include "operator/controller/start.h"
#include "operator/controller/token.h"
#include "operator/kube/api.h"
#include "operator/reconcile/storage_problem.h"

static void say_why(struct turn *t, const struct op_change *change, const struct op_held_pod *held)
{
    const struct op_pod *pod = &held->pod;
    if (held->deleted_ns != 0 || pod->is_leaving) {
        return; /* An event has said so before. */
    }
    if (held->start.is_stuck) {
        char text[OP_CONDITION_MESSAGE_MAX];
        op_pod_start_explain(pod, &held->events, held->name, t->wall_ns, text, sizeof text);
        op_job_event(t->c, t->job, true, "StartFailed", "Replace", "%s", text);
        return;
    }
    bool has_ended = pod->phase == OP_POD_SUCCEEDED || pod->phase == OP_POD_FAILED || pod->is_done ||
                     change->reason == OP_REASON_NONE;
    if (change->type == OP_FORGET && has_ended) {
        if (pod->phase != OP_POD_SUCCEEDED && !(pod->phase == OP_POD_RUNNING && pod->is_done && pod->code == 0)) {
            char text[OP_CONDITION_MESSAGE_MAX];
            op_cache_write_end(held, text, sizeof text);
            op_job_event(t->c, t->job, true, pod->reason[0] != 0 ? pod->reason : "Ended", "Replace", "%s", text);
        }
        return;
    }
    op_job_event(t->c, t->job, change->reason == OP_REASON_NODE_LOST, op_reason_name(change->reason), "Stop",
                 "%s is asked to stop (%s)", held->name, op_reason_name(change->reason));
}

/* Tells by an event that somebody else takes a pod away. This is the time to say so: when it is
 * replaced, it is gone. */
static void tell_leaving(const struct turn *t)
{
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        struct op_held_pod *held = t->bucket->pods[i];
        const struct op_pod *pod = &held->pod;
        /* The StatefulSet removes a syncer's pod when the job is suspended. */
        bool is_of_set = pod->kind == OP_SYNCER && !pod->is_disrupted;
        if (!pod->is_leaving || held->is_told || held->deleted_ns != 0 || is_of_set) {
            continue;
        }
        held->is_told = true;
        op_job_event(t->c, t->job, false, pod->reason[0] != 0 ? pod->reason : "Deleted", "Replace",
                     "%s is taken away%s%s%s", held->name, pod->node[0] != 0 ? " from node " : "", pod->node,
                     pod->is_disrupted ? "" : ": somebody deletes it");
    }
}

/* A container that the kubelet restarts in place, such as a hung learner's, would leave no trace in the job. */
static void tell_restarts(const struct turn *t)
{
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        struct op_held_pod *held = t->bucket->pods[i];
        const struct op_pod *pod = &held->pod;
        if (pod->restarts > held->restarts_told && pod->has_ended && op_end_is_crash(OP_END_EXIT, pod->code)) {
            char text[OP_CONDITION_MESSAGE_MAX];
            op_cache_write_end(held, text, sizeof text);
            op_job_event(t->c, t->job, true, "Restarted", "Restart", "%s", text);
        }
        held->restarts_told = pod->restarts;
    }
}

static void after_token(struct op_controller *c, struct op_job *job, const struct op_pending *action,
                        const struct op_result *result)
{
    struct op_held_pod *held = op_cache_pod(c, job->namespace, action->name);
    if (held == NULL || result->rc == DL_OK || result->rc == DL_EEXISTS) {
        return;
    }
    held->token_ns = op_loop_now_ns(c->loop) + 2 * OP_SECOND;
    char what[OP_CHILD_NAME_MAX + 24];
    snprintf(what, sizeof what, "Secret %s", action->name);
    op_request_problem(result, what, &job->pod_problem);
    op_controller_wake(c, job->key, held->token_ns);
}

static void send_token(struct op_controller *c, struct op_job *job, struct op_held_pod *pod, const char *text)
{
    struct dl_err err = {.text = "no memory"};
    struct op_pending *action = op_request_new(c, job, after_token);
    if (action == NULL) {
        return; /* The next turn tries again. */
    }
    pod->token_ns = INT64_MAX;
    snprintf(action->name, sizeof action->name, "%s", pod->name);
    struct op_ref ref = {.resource = &op_res_secrets, .namespace = job->namespace, .name = pod->name};
    op_request_settle(action, op_api_create(c->client, &ref, text, op_request_reply_to(action), &err), &err);
}

/* Gives each pod of learners and the evaluator that waits to start a token of its own. The pod comes first, so that its
 * Secret can be deleted with it; the kubelet waits for the Secret. One that an earlier operator has created stays. */
static void give_tokens(struct turn *t)
{
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        struct op_held_pod *held = t->bucket->pods[i];
        const struct op_pod *pod = &held->pod;
        struct dl_credential credential = {.holder = pod->kind == OP_LEARNER ? DL_HOLDER_LEARNER : DL_HOLDER_EVALUATOR,
                                           .id = pod->kind == OP_LEARNER ? pod->id : 0,
                                           .generation = pod->token_generation};
        struct dl_err err;
        char token[DL_SECRET_BYTES_MAX];
        DL_AUTO_FREE char *text = NULL;
        bool waits = pod->kind != OP_SYNCER && pod->phase == OP_POD_PENDING && !pod->is_leaving;
        if (waits && t->now_ns < held->token_ns && held->token_ns != INT64_MAX) {
            op_controller_wake(t->c, t->job->key, held->token_ns);
        }
        if (!waits || t->now_ns < held->token_ns || !op_sizing_parse(t) ||
            !op_token_credential(t->c, t->job->uid, &credential, token)) {
            continue;
        }
        struct op_render render = {.spec = t->spec, .job_uid = t->job->uid, .options = &t->c->options.render};
        if (op_render_credential(&render, held->name, pod->uid, token, &text, &err) == DL_OK) {
            send_token(t->c, t->job, held, text);
        }
    }
}

/* Deletes the pods of the instance that `change` names, except those that stay for its next incarnation. */
static void remove_pods(struct turn *t, const struct op_change *change)
{
    /* A process that waits for another one on a lost node hears no signal. All of its grace period would be lost. */
    bool is_stuck = change->reason == OP_REASON_NODE_LOST;
    op_spares_keep_nodes(t, change);
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        struct op_held_pod *held = t->bucket->pods[i];
        const struct op_pod *pod = &held->pod;
        if (pod->kind == change->kind && pod->id == change->id && pod->incarnation == change->incarnation &&
            !op_agents_release(t, held, is_stuck)) {
            say_why(t, change, held);
            op_deletion_ask(t->c, t->job, held, is_stuck && pod->pods > 1);
        }
    }
}

static void order_finish(const struct turn *t)
{
    char order[48];
    snprintf(order, sizeof order, "finish?tokens=%" PRIu64, t->job->progress->view.tokens);
    op_progress_order(t->c, t->job, order, t->now_ns);
}

static void tell_excluded(const struct turn *t)
{
    for (uint32_t i = 0; i < t->wanted.pool_count; i++) {
        const struct op_plan_pool *pool = &t->plan.pools[i];
        if (pool->excluded > 0) {
            char action[DL_SPEC_NAME_MAX + 24];
            snprintf(action, sizeof action, "Exclude %s %u", t->wanted.pools[i].name, pool->excluded);
            op_job_event(t->c, t->job, true, "SizeExcluded", action,
                         "learners of pool %s fail with %u pods, so they wait for more for the next %.0f minutes; if "
                         "the model does not fit, raise minPodsPerLearner",
                         t->wanted.pools[i].name, pool->excluded, (double)pool->excluded_ns / 60e9);
        }
    }
}

void op_pods_limit_start(const struct turn *t, struct op_held_pod *held, struct op_instance *instance)
{
    struct op_job *job = t->job;
    uint32_t failed_starts = op_planner_failed_starts(job->planner, held->pod.id);
    int64_t due_ns = op_pod_start_judge(&held->start, &held->pod, &held->events, failed_starts, t->wall_ns, instance);
    if (due_ns != INT64_MAX) {
        op_controller_wake(t->c, job->key, t->now_ns + (due_ns - t->wall_ns));
    }
    if (held->pod.kind == OP_LEARNER && (instance->is_rejected || instance->end == OP_END_STUCK)) {
        op_pod_start_explain(&held->pod, &held->events, held->name, t->wall_ns, job->pods->failed_start,
                             sizeof job->pods->failed_start);
    }
}

static void tell_fallbacks(const struct turn *t)
{
    for (uint32_t i = 0; i < t->wanted.pool_count; i++) {
        const struct op_plan_pool *pool = &t->plan.pools[i];
        const struct op_wanted_pool *wanted = &t->wanted.pools[i];
        if (pool->lent > 0 && pool->lent_before == 0) {
            op_job_event(t->c, t->job, true, "FallbackStarted", wanted->name,
                         "pool %s gets no nodes, so up to %u of its learners run in pool %s", wanted->name,
                         wanted->fallback_max, t->wanted.pools[wanted->fallback_pool].name);
        } else if (pool->lent == 0 && pool->lent_before > 0) {
            op_job_event(t->c, t->job, false, "FallbackEnded", wanted->name, "pool %s no longer uses its fallback",
                         wanted->name);
        }
    }
}

void op_pods_carry_out(struct turn *t)
{
    if (t->job->guest == NULL) {
        give_tokens(t);
    }
    tell_leaving(t);
    tell_restarts(t);
    tell_excluded(t);
    tell_fallbacks(t);
    for (uint32_t i = 0; i < t->plan.change_count; i++) {
        const struct op_change *change = &t->plan.changes[i];
        switch (change->type) {
        case OP_START:
            if (!op_assign(t, change)) {
                op_start(t, change);
            }
            break;
        case OP_STOP:
        case OP_KILL: /* The kubelet kills it after the grace period. */
        case OP_FORGET: remove_pods(t, change); break;
        case OP_STOP_JOB: op_progress_order(t->c, t->job, "stop", t->now_ns); break;
        case OP_UPLOAD: op_progress_order(t->c, t->job, "upload", t->now_ns); break;
        case OP_FINISH_JOB: order_finish(t); break;
        }
    }
}

/* Whether another pod of the same learner ended before this one, whose end then says little. */
static bool is_echo(const struct turn *t, const struct op_pod *pod)
{
    for (uint32_t i = 0; i < t->bucket->count && pod->pods > 1; i++) {
        const struct op_pod *other = &t->bucket->pods[i]->pod;
        if (other->kind == pod->kind && other->id == pod->id && other->incarnation == pod->incarnation &&
            other->has_ended && other->since_ns < pod->since_ns) {
            return true;
        }
    }
    return false;
}

void op_pods_note_last_words(const struct turn *t)
{
    struct op_job *job = t->job;
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        const struct op_pod *pod = &t->bucket->pods[i]->pod;
        bool is_failure =
            pod->has_ended && !pod->is_up && (pod->is_out_of_memory || op_end_is_crash(OP_END_EXIT, pod->code));
        bool is_final = pod->code == DL_EXIT_USAGE || pod->code == DL_EXIT_REFUSED;
        if (!pod->is_up && op_missing_state_reason(pod) != NULL) { /* The cause, should the learners give up. */
            op_cache_write_end(t->bucket->pods[i], job->pods->last_words, sizeof job->pods->last_words);
            return;
        }
        if (is_failure && (is_final || !job->pods->is_last_word_final) && !is_echo(t, pod)) {
            op_cache_write_end(t->bucket->pods[i], job->pods->last_words, sizeof job->pods->last_words);
            job->pods->is_last_word_final = is_final;
        }
    }
}

void op_pods_restore_last_words(struct op_job *job, const cJSON *saved)
{
    snprintf(job->pods->last_words, sizeof job->pods->last_words, "%s", dl_json_text(saved, "lastError", ""));
    job->pods->is_last_word_final = dl_json_bool(saved, "lastErrorIsFinal", false);
}
