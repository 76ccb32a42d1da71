/* Carries out what was planned for a job: starts learners and the evaluator, deletes pods, and tells why by events. */
#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "common/clock.h"
#include "common/mem.h"
#include "operator/controller/turn.h"

void op_turn_write_end(const struct op_held_pod *held, char *out, size_t size)
{
    const struct op_pod *pod = &held->pod;
    const char *colon = pod->message[0] != 0 ? ": " : "";
    snprintf(out, size, "%s ended%s with %d%s%s", held->name, pod->is_out_of_memory ? " out of memory" : "", pod->code,
             colon, pod->message);
}

static void tell_avoided(const struct turn *t, const struct op_render *render)
{
    for (uint32_t i = 0; i < render->avoided_count; i++) {
        /* Events with the same reason and action form one series, so each node is its own action. */
        char action[128];
        snprintf(action, sizeof action, "Avoid %s", render->avoided_nodes[i]);
        op_act_event(t->c, t->job, true, "NodeAvoided", action,
                     "learners keep crashing on node %s; new ones avoid it for now", render->avoided_nodes[i]);
    }
}

struct op_render op_turn_worker_render(const struct turn *t, bool avoids_nodes,
                                       const char *avoided[OP_SUSPECT_NODES_MAX])
{
    bool can_avoid = avoids_nodes && t->c->options.render.platform != OP_PLATFORM_AUTOPILOT;
    return (struct op_render){.spec = t->spec,
                              .job_uid = t->job->uid,
                              .options = &t->c->options.render,
                              .avoided_nodes = avoided,
                              .avoided_count = can_avoid ? op_planner_avoided_nodes(t->job->planner, avoided) : 0,
                              .guest = t->job->guest,
                              .range_violations = t->job->worker_violations};
}

/* Returns false when the pod cannot even be rendered. */
static bool start_pod(struct turn *t, const struct op_change *change, const struct op_pod_id *pod)
{
    struct dl_err err;
    DL_AUTO_FREE char *text = NULL;
    bool is_rendered = false;
    if (op_turn_parse(t)) {
        uint32_t pool = change->kind == OP_EVALUATOR ? 0 : change->pool;
        const char *avoided[OP_SUSPECT_NODES_MAX];
        struct op_render render = op_turn_worker_render(t, change->avoids_nodes, avoided);
        render.kept_node = render.options->platform != OP_PLATFORM_AUTOPILOT ? op_turn_kept_node(t, pod) : NULL;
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
    op_act_start(t->c, t->job, change, pod, text);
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
    for (; pod.rank < pod.pods && start_pod(t, change, &pod); pod.rank++) {
    }
}

static void start_group(struct turn *t, const struct op_change *change, const char *version)
{
    struct dl_err err;
    DL_AUTO_FREE char *text = NULL;
    struct op_pod_id pod = first_pod_of(change);
    if (!op_turn_parse(t)) {
        start_pods(t, change); /* It says what is wrong with the spec. */
        return;
    }
    struct op_render render = {.spec = t->spec, .job_uid = t->job->uid, .options = &t->c->options.render};
    if (op_render_group(&render, &pod, change->pool, version, &text, &err) == DL_OK) {
        op_act_start_group(t->c, t->job, change, version, text);
    } else {
        op_problem_set(&t->job->pod_problem, "InvalidSpec", "%s", err.text);
        op_plan_on_start_failed(t->job->planner, &t->job->wanted, change, t->wall_ns);
    }
}

/* Starts a learner or the evaluator. Some schedulers want to know first which pods belong together. */
static void start(struct turn *t, const struct op_change *change)
{
    enum dl_gang_scheduler scheduler = t->job->gangs[change->pool].scheduler;
    if (first_pod_of(change).pods > 1 && op_group_kinds[scheduler].group != NULL) {
        start_group(t, change, op_group_version(t->c, scheduler));
    } else {
        start_pods(t, change);
    }
}

void op_pods_start(struct op_controller *c, struct op_job *job, const struct op_change *change, const char *version)
{
    struct turn t = {.c = c, .job = job, .wall_ns = dl_wall_ns()};
    if (version != NULL) {
        start_group(&t, change, version);
    } else {
        start_pods(&t, change);
    }
    dl_spec_free(t.spec);
}

static void say_why(struct turn *t, const struct op_change *change, const struct op_held_pod *held)
{
    const struct op_pod *pod = &held->pod;
    if (held->deleted_ns != 0 || pod->is_leaving) {
        return; /* An event has said so before. */
    }
    bool has_ended = pod->phase == OP_POD_SUCCEEDED || pod->phase == OP_POD_FAILED || pod->is_done ||
                     change->reason == OP_REASON_NONE;
    if (change->type == OP_FORGET && has_ended) {
        if (pod->phase != OP_POD_SUCCEEDED && !(pod->phase == OP_POD_RUNNING && pod->is_done && pod->code == 0)) {
            char text[OP_CONDITION_MESSAGE_MAX];
            op_turn_write_end(held, text, sizeof text);
            op_act_event(t->c, t->job, true, pod->reason[0] != 0 ? pod->reason : "Ended", "Replace", "%s", text);
        }
        return;
    }
    op_act_event(t->c, t->job, change->reason == OP_REASON_NODE_LOST, op_reason_name(change->reason), "Stop",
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
        op_act_event(t->c, t->job, false, pod->reason[0] != 0 ? pod->reason : "Deleted", "Replace",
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
            op_turn_write_end(held, text, sizeof text);
            op_act_event(t->c, t->job, true, "Restarted", "Restart", "%s", text);
        }
        held->restarts_told = pod->restarts;
    }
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
                                           .generation = pod->incarnation};
        struct dl_err err;
        char token[DL_SECRET_BYTES_MAX];
        DL_AUTO_FREE char *text = NULL;
        bool waits = pod->kind != OP_SYNCER && pod->phase == OP_POD_PENDING && !pod->is_leaving;
        if (waits && t->now_ns < held->token_ns && held->token_ns != INT64_MAX) {
            op_controller_wake(t->c, t->job->key, held->token_ns);
        }
        if (!waits || t->now_ns < held->token_ns || !op_turn_parse(t) ||
            !op_token_credential(t->c, t->job->uid, &credential, token)) {
            continue;
        }
        struct op_render render = {.spec = t->spec, .job_uid = t->job->uid, .options = &t->c->options.render};
        if (op_render_credential(&render, held->name, pod->uid, token, &text, &err) == DL_OK) {
            op_act_token(t->c, t->job, held, text);
        }
    }
}

/* Deletes all pods of the instance that `change` names. */
static void remove_pods(struct turn *t, const struct op_change *change)
{
    /* A process that waits for another one on a lost node hears no signal. All of its grace period would be lost. */
    bool is_stuck = change->reason == OP_REASON_NODE_LOST;
    op_turn_keep_nodes(t, change);
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        struct op_held_pod *held = t->bucket->pods[i];
        const struct op_pod *pod = &held->pod;
        if (pod->kind == change->kind && pod->id == change->id && pod->incarnation == change->incarnation) {
            say_why(t, change, held);
            op_act_delete_pod(t->c, t->job, held, is_stuck && pod->pods > 1);
        }
    }
}

static void order_finish(const struct turn *t)
{
    char order[48];
    snprintf(order, sizeof order, "finish?tokens=%" PRIu64, t->job->view.tokens);
    op_progress_order(t->c, t->job, order, t->now_ns);
}

static void tell_excluded(const struct turn *t)
{
    for (uint32_t i = 0; i < t->wanted.pool_count; i++) {
        const struct op_plan_pool *pool = &t->plan.pools[i];
        if (pool->excluded > 0) {
            char action[DL_SPEC_NAME_MAX + 24];
            snprintf(action, sizeof action, "Exclude %s %u", t->wanted.pools[i].name, pool->excluded);
            op_act_event(t->c, t->job, true, "SizeExcluded", action,
                         "learners of pool %s fail with %u pods, so they wait for more for the next %.0f minutes; if "
                         "the model does not fit, raise minPodsPerLearner",
                         t->wanted.pools[i].name, pool->excluded, (double)pool->excluded_ns / 60e9);
        }
    }
}

void op_turn_carry_out(struct turn *t)
{
    if (t->job->guest == NULL) {
        give_tokens(t);
    }
    tell_leaving(t);
    tell_restarts(t);
    tell_excluded(t);
    for (uint32_t i = 0; i < t->plan.change_count; i++) {
        const struct op_change *change = &t->plan.changes[i];
        switch (change->type) {
        case OP_START: start(t, change); break;
        case OP_STOP:
        case OP_KILL: /* The kubelet kills it after the grace period. */
        case OP_FORGET: remove_pods(t, change); break;
        case OP_STOP_JOB: op_progress_order(t->c, t->job, "stop", t->now_ns); break;
        case OP_UPLOAD: op_progress_order(t->c, t->job, "upload", t->now_ns); break;
        case OP_FINISH_JOB: order_finish(t); break;
        }
    }
}
