/* Polls the agents of elastic learners, and keeps their pods across a resize (see agents.h). */
#include "operator/controller/agents.h"

#include <stdio.h>
#include <stdlib.h>

#include "common/agent.h"
#include "common/mem.h"
#include "operator/controller/deletion.h"
#include "operator/controller/images.h"
#include "operator/controller/progress.h"
#include "operator/controller/request.h"
#include "operator/controller/workers.h"
#include "operator/render/objects.h"

#define POLL_NS (3 * OP_SECOND)
#define HURRIED_POLL_NS (OP_SECOND / 2) /* While the learner waits for the answer. */
#define POLL_TIMEOUT_MS 2000
#define ANSWER_BYTES_MAX 256
#define LEAVING_MISSES_MAX 20 /* A deleted pod can stay on a lost node for hours. */

static uint32_t count_pods(const struct turn *t)
{
    return t->bucket != NULL ? t->bucket->count : 0;
}

static struct op_agent_peers peers_of(const struct turn *t, const struct op_pod *pod, bool is_same_incarnation)
{
    struct op_agent_peers peers = {0};
    for (uint32_t i = 0; i < count_pods(t); i++) {
        const struct op_held_pod *other = t->bucket->pods[i];
        if (other->pod.has_agent && other->pod.id == pod->id && other->pod.is_up &&
            (!is_same_incarnation || other->pod.incarnation == pod->incarnation)) {
            op_agent_peers_add(&peers, &other->agent);
        }
    }
    return peers;
}

bool op_agents_is_silent(const struct turn *t, const struct op_held_pod *held)
{
    if (held->agent.misses == 0) {
        return false;
    }
    /* The pods that went on without it still show that the network works, but their steps say nothing about it. */
    struct op_agent_peers peers = peers_of(t, &held->pod, false);
    peers.stepped_ns = peers_of(t, &held->pod, true).stepped_ns;
    return op_agent_is_silent(&held->agent, &peers);
}

bool op_agents_is_reassigned(const struct op_held_pod *held)
{
    return held->orders.incarnation > held->pod.incarnation;
}

static bool can_stay(const struct turn *t, const struct op_held_pod *held)
{
    const struct op_pod *pod = &held->pod;
    uint32_t pool = op_wanted_pool_index(&t->job->wanted, pod->pool);
    return pod->has_agent && pod->is_up && held->deleted_ns == 0 && !held->orders.has_failed &&
           op_agent_answers(&held->agent) && pod->template_digest == t->job->pool_digests[pool] &&
           !op_workers_is_edited(t->job, pod) && !op_images_differs(t, pod) && held->yields_until_ns == 0 &&
           op_pod_keeps_node(pod, op_map_get(&t->c->cache->nodes, pod->node));
}

static bool stays(const struct turn *t, const struct op_held_pod *held)
{
    return can_stay(t, held) && op_planner_keeps_pods(t->job->planner, held->pod.id, held->pod.incarnation);
}

bool op_agents_is_free(const struct turn *t, const struct op_held_pod *held)
{
    return held->pod.is_released && can_stay(t, held) &&
           op_agent_is_in(&held->agent, held->pod.incarnation, OP_AGENT_IDLE);
}

/* --- releasing --- */

static void after_release(struct op_controller *c, struct op_job *job, const struct op_pending *action,
                          const struct op_result *result)
{
    struct op_held_pod *held = op_cache_pod(c, job->namespace, action->name);
    if (held != NULL && result->rc != DL_OK) {
        held->orders.has_failed = true;
        op_controller_wake(c, job->key, 0);
    }
}

bool op_agents_release(struct turn *t, struct op_held_pod *held, bool is_stuck)
{
    if (held->pod.is_released) {
        return true; /* op_agents_keep decides, once the next incarnation has taken its pods. */
    }
    if (!stays(t, held)) {
        return false;
    }
    if (held->orders.released == held->pod.incarnation) {
        return true;
    }
    DL_AUTO_FREE char *patch = op_render_stop_order(&held->pod, is_stuck ? 1 : held->pod.grace_seconds);
    held->orders.released = held->pod.incarnation;
    op_request(t->c, t->job, OP_PATCH, &op_res_pods, held->name, patch, (struct op_pending){.done = after_release});
    return true;
}

/* --- polling --- */

static void after_poll(struct op_controller *c, struct op_job *job, const struct op_pending *action,
                       const struct op_result *result)
{
    struct op_held_pod *held = op_cache_pod(c, job->namespace, action->name);
    if (held == NULL) {
        return;
    }
    enum op_agent_state before = held->agent.state;
    held->orders.is_polling = false;
    op_agent_hear(&held->agent, held->pod.uid, result->rc == DL_OK ? result->body : NULL, op_loop_now_ns(c->loop));
    if (held->agent.state != before) {
        op_controller_wake(c, job->key, 0);
    }
}

static void poll_agent(struct turn *t, struct op_held_pod *held)
{
    const struct op_pod *pod = &held->pod;
    bool has_ended = op_agent_is_in(&held->agent, pod->incarnation, OP_AGENT_ENDED);
    bool is_awaited = has_ended || (pod->is_released && !op_agent_is_in(&held->agent, pod->incarnation, OP_AGENT_IDLE));
    int64_t period_ns = t->c->options.poll_ns != 0 ? t->c->options.poll_ns : POLL_NS;
    period_ns = is_awaited ? DL_MIN(period_ns, HURRIED_POLL_NS) : period_ns;
    int64_t due_ns = (held->orders.polled_ns / period_ns + 1) * period_ns; /* So one turn polls all pods. */
    op_controller_wake(t->c, t->job->key, (t->now_ns / period_ns + 1) * period_ns);
    struct op_pending *action =
        t->now_ns >= due_ns && !held->orders.is_polling ? op_request_new(t->c, t->job, after_poll) : NULL;
    if (action == NULL) {
        return;
    }
    bool is_dismissed = false;
    if (has_ended && held->orders.released != pod->incarnation) {
        struct op_agent_peers peers = peers_of(t, pod, true);
        is_dismissed = op_agent_is_dismissed(&held->agent, &peers);
    }
    struct dl_err err;
    held->orders.polled_ns = t->now_ns;
    held->orders.is_polling = true;
    snprintf(action->name, sizeof action->name, "%s", held->name);
    struct op_pod_page page = {DL_AGENT_PORT, is_dismissed ? DL_AGENT_EXIT : DL_AGENT_STATUS, POLL_TIMEOUT_MS,
                               ANSWER_BYTES_MAX};
    op_request_settle(action, op_progress_fetch(t->c, t->job, held, &page, action, &err), &err);
}

void op_agents_keep(struct turn *t)
{
    for (uint32_t i = 0; i < count_pods(t); i++) {
        struct op_held_pod *held = t->bucket->pods[i];
        const struct op_pod *pod = &held->pod;
        if (pod->is_released && !op_agents_is_reassigned(held) && !stays(t, held)) {
            op_deletion_ask(t->c, t->job, held, false);
        }
        if (pod->has_agent && pod->is_up && pod->address[0] != 0 &&
            (!pod->is_leaving || held->agent.misses < LEAVING_MISSES_MAX)) {
            poll_agent(t, held);
        }
    }
}
