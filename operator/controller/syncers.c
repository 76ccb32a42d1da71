/* Shows a job's syncers to operator/reconcile/failover.h and carries out its steps, and replaces those that their
 * StatefulSet leaves stuck (see syncers.h). */
#include "operator/controller/syncers.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/clock.h"
#include "common/hash/hash.h"
#include "common/mem.h"
#include "common/text/time_text.h"
#include "operator/controller/cache.h"
#include "operator/controller/deletion.h"
#include "operator/controller/progress.h"
#include "operator/controller/request.h"
#include "operator/controller/resize.h"
#include "operator/controller/sizing.h"
#include "operator/kube/map.h"

#define OUTDATED_NS (10 * OP_SECOND) /* The watch may show a pod of a new revision before the revision itself. */
#define WATCH_NS OP_SECOND
#define AGAIN_NS (2 * OP_SECOND) /* Time for the watch to show what a request has done. */

/* --- observing --- */

static const struct op_node *find_node(const void *nodes, const char *name)
{
    return op_map_get(nodes, name);
}

/* An operator that may not watch nodes has to assume so. */
static bool has_usable_node(const void *nodes)
{
    size_t place = 0;
    const char *key;
    void *value;
    while (op_map_next(nodes, &place, &key, &value)) {
        if (((const struct op_node *)value)->is_usable) {
            return true;
        }
    }
    return ((const struct op_map *)nodes)->count == 0;
}

struct sight {
    struct op_failover_sight seen;
    const struct op_pod **pods;
    struct op_claim *claims;
};

static void sight_release(struct sight *sight)
{
    free(sight->pods);
    free(sight->claims);
}

/* Returns false for lack of memory, or if the job has no syncers of its own. Release the sight in any case. */
static bool look(const struct op_controller *c, const struct op_job *job, struct sight *sight)
{
    const struct op_bucket *bucket = op_cache_bucket(c, job->uid);
    const struct op_job_claims *claims = op_map_get(&c->cache->claims, job->key);
    enum dl_failover_mode mode = job->failover_mode;
    sight->pods = calloc((bucket != NULL ? bucket->count : 0) + 1, sizeof(const struct op_pod *));
    sight->claims = calloc((claims != NULL ? claims->count : 0) + 1, sizeof *sight->claims);
    if (job->guest != NULL || sight->pods == NULL || sight->claims == NULL) {
        return false;
    }
    struct op_failover_sight *seen = &sight->seen;
    *seen = (struct op_failover_sight){
        .job = job->name,
        .shards = job->wanted.shards,
        .pods = sight->pods,
        .claims = sight->claims,
        .knows_claims = c->knows_claims,
        .set = job->set.observed,
        .is_set_current = job->set.observed != NULL && job->set.observed->template_digest == job->set.template_digest,
        .find_node = find_node,
        .has_usable_node = has_usable_node,
        .nodes = &c->cache->nodes,
        .is_enabled = mode == DL_FAILOVER_ALWAYS || mode == DL_FAILOVER_AUTO,
        .is_suspended = job->wanted.suspend,
        .learner_patience_ns = job->learner_patience_ns,
        .now_ns = op_loop_now_ns(c->loop),
        .wall_ns = dl_wall_ns(),
    };
    for (; bucket != NULL && seen->pod_count < bucket->count; seen->pod_count++) {
        const struct op_held_pod *held = bucket->pods[seen->pod_count];
        sight->pods[seen->pod_count] = &held->pod;
        if (held->pod.kind == OP_SYNCER && held->pod.id < seen->shards) {
            seen->is_coming[held->pod.id] = op_pod_is_coming(&held->pod, &held->events, seen->wall_ns);
        }
    }
    for (uint32_t i = 0; claims != NULL && i < claims->count; i++) {
        const struct op_claim *claim = &claims->items[i]; /* A deleted job of this name may have left some. */
        if (claim->job_uid[0] == 0 || strcmp(claim->job_uid, job->uid) == 0) {
            sight->claims[seen->claim_count++] = *claim;
        }
    }
    for (uint32_t i = 0; i < seen->shards; i++) {
        seen->has_ended[i] = job->progress->shards[i].result != DL_STATUS_RESULT_NONE;
    }
    return true;
}

static struct op_held_pod *find_pod(const struct op_controller *c, const struct op_job *job, const char *uid)
{
    const struct op_bucket *bucket = op_cache_bucket(c, job->uid);
    for (uint32_t i = 0; bucket != NULL && i < bucket->count; i++) {
        if (strcmp(bucket->pods[i]->pod.uid, uid) == 0) {
            return bucket->pods[i];
        }
    }
    return NULL;
}

void op_syncers_on_poll(struct op_controller *c, struct op_job *job, const char *uid, const struct dl_job_status *view,
                        const struct op_result *result)
{
    __attribute__((cleanup(sight_release))) struct sight sight = {0};
    const struct op_held_pod *held = find_pod(c, job, uid);
    job->set.observed = NULL; /* It is valid only during a turn. */
    if (held != NULL && look(c, job, &sight)) {
        op_failover_on_poll(job->failover_core, &sight.seen, &held->pod, view, result->body);
    }
}

void op_syncers_assess_risk(struct turn *t)
{
    __attribute__((cleanup(sight_release))) struct sight sight = {0};
    if (look(t->c, t->job, &sight)) {
        t->risk = op_failover_observe(t->job->failover_core, &sight.seen);
        t->availability = op_failover_availability(t->job->failover_core, &sight.seen);
    }
}

void op_syncers_follow_outage(struct turn *t, const struct op_progress *progress, const struct op_instance *instances,
                              uint32_t count)
{
    struct op_job *job = t->job;
    const struct op_job_progress *heard = job->progress;
    struct op_outage_sight sight = {
        .availability = t->availability,
        .view = op_progress_is_heard(t) && heard->view.shards_heard >= job->wanted.shards ? &heard->view : NULL,
        .view_ns = t->wall_ns - (t->now_ns - heard->heard_ns),
        .fragments = heard->fragments,
        .instances = instances,
        .instance_count = count,
        .patience_ns = job->learner_patience_ns,
        .now_ns = t->wall_ns,
        .is_ending = progress->ended != 0,
        .awaits_shard = progress->succeeded && !progress->stopped && progress->result < 0,
    };
    struct op_outage_news news = op_outage_follow(&job->record.job.outage, &sight);
    t->wanted.holds_work = news.holds_work;
    t->wanted.is_budget_spent = news.is_budget_spent && !op_progress_is_heard(t);
    if (news.lost > 0) {
        op_job_event(t->c, job, true, "WorkLost", "Reconcile",
                     "%u of the learners ended while a syncer was away, which lost about %.0f s of training each "
                     "(status.learners.lostSeconds has the total)",
                     news.lost, (double)news.outage_ns / 1e9);
    }
}

/* --- applying --- */

static bool is_about_pod(int step)
{
    return step == OP_STEP_CREATE_POD || step == OP_STEP_ADOPT_POD;
}

static void after_step(struct op_controller *c, struct op_job *job, const struct op_pending *action,
                       const struct op_result *result)
{
    /* These three mean that the object has changed meanwhile, which the watch will show. */
    bool is_outdated = result->rc == DL_EEXISTS || result->rc == DL_ENOTFOUND || result->rc == DL_ECONFLICT;
    if (result->rc == DL_OK) {
        job->retries[OP_RETRY_FAILOVER].problem.kind = OP_PROBLEM_NONE;
    } else if (!is_outdated) {
        char what[OP_CHILD_NAME_MAX + 8];
        snprintf(what, sizeof what, "%s %s", is_about_pod((int)action->digest) ? "Pod" : "Claim", action->name);
        op_request_problem(result, what, &job->retries[OP_RETRY_FAILOVER].problem);
        job->retries[OP_RETRY_FAILOVER].due_ns = op_loop_now_ns(c->loop) + OP_ASK_AGAIN_NS;
    }
}

static void create(struct turn *t, const struct op_failover_step *step, const struct op_ref *ref,
                   struct op_pending notes)
{
    DL_AUTO_FREE char *text = NULL;
    struct dl_err err;
    if (!op_sizing_parse(t)) {
        return;
    }
    const struct op_render render = {.spec = t->spec,
                                     .job_uid = t->job->uid,
                                     .options = &t->c->options.render,
                                     .set = &t->job->set,
                                     .range_violations = t->job->record.job.syncer_violations};
    enum dl_rc rc = step->type == OP_STEP_CREATE_POD
                        ? op_render_direct_syncer(&render, step->shard, step->number, &text, &err)
                        : op_render_state_claim(&render, step->shard, step->number, &text, &err);
    if (rc == DL_OK) {
        op_request(t->c, t->job, OP_CREATE, ref->resource, ref->name, text, notes);
    } else {
        op_problem_of_refusal(OP_REFUSED_INVALID, ref->name, err.text, &t->job->retries[OP_RETRY_FAILOVER].problem);
    }
}

/* Every change names the object's uid, so that a late or repeated request cannot hit its successor. */
static void change(struct turn *t, const struct op_failover_step *step, const struct op_ref *ref,
                   struct op_pending notes)
{
    char text[512], until[DL_TIME_TEXT_MAX];
    if (step->type == OP_STEP_DELETE_CLAIM) {
        const struct op_delete_options options = {
            .uid = step->claim->uid, .resource_version = step->claim->resource_version, .grace_seconds = -1};
        op_job_event(t->c, t->job, false, "ClaimDeleted", ref->name, "claim %s is no longer needed", ref->name);
        notes.deletion = &options;
        op_request(t->c, t->job, OP_DELETE, ref->resource, ref->name, NULL, notes);
        return;
    }
    if (step->type == OP_STEP_KEEP_CLAIM) {
        dl_time_text(t->wall_ns + OP_KEEP_CLAIM_NS, 0, until);
        snprintf(text, sizeof text,
                 "{\"metadata\":{\"uid\":\"%s\",\"annotations\":{\"" OP_ANNOTATION_KEEP_UNTIL "\":\"%s\"}}}",
                 step->claim->uid, until);
        op_job_event(t->c, t->job, false, "ClaimKept", ref->name,
                     "claim %s has the history and checkpoints of an earlier term, and is kept until %s (its "
                     "annotation " OP_ANNOTATION_KEEP_UNTIL "); mount it in a pod to read them",
                     ref->name, until);
    } else {
        snprintf(text, sizeof text,
                 "{\"metadata\":{\"uid\":\"%s\",\"ownerReferences\":[{\"apiVersion\":\"" DL_SPEC_API_VERSION
                 "\",\"kind\":\"" DL_SPEC_KIND "\",\"name\":\"%s\",\"uid\":\"%s\",\"controller\":true}]}}",
                 step->pod->uid, t->job->name, t->job->uid);
    }
    op_request(t->c, t->job, OP_PATCH, ref->resource, ref->name, text, notes);
}

static void request(struct turn *t, const struct op_failover_step *step)
{
    struct op_job *job = t->job;
    char name[OP_CHILD_NAME_MAX];
    bool is_pod = is_about_pod((int)step->type);
    if (is_pod) {
        op_pod_name(job->name, &(struct op_pod_id){.kind = OP_SYNCER, .id = step->shard}, name);
    } else {
        op_state_claim_name(job->name, step->shard, step->claim != NULL ? step->claim->number : step->number, name);
    }
    const struct op_ref ref = {.resource = is_pod ? &op_res_pods : &op_res_claims, .name = name};
    bool is_new = step->type == OP_STEP_CREATE_POD || step->type == OP_STEP_CREATE_CLAIM;
    (is_new ? create : change)(
        t, step, &ref, (struct op_pending){.done = after_step, .retry = OP_RETRY_FAILOVER, .digest = step->type});
}

static void delete_pod(struct turn *t, const struct op_failover_step *step)
{
    struct op_held_pod *held = find_pod(t->c, t->job, step->pod->uid);
    if (step->type == OP_STEP_FORCE_DELETE_POD && !held->is_forced) {
        held->deleted_ns = 0;
        held->is_forced = true;
    }
    op_deletion_ask(t->c, t->job, held, false);
}

static void carry_out(struct turn *t, const struct op_failover_plan *plan)
{
    struct op_retry *retry = &t->job->retries[OP_RETRY_FAILOVER];
    const struct op_failover_step *requests[OP_FAILOVER_STEPS_MAX];
    uint32_t count = 0;
    uint64_t digest = 0;
    for (const struct op_failover_step *step = plan->steps; step < plan->steps + plan->step_count; step++) {
        if (step->type == OP_STEP_TELL) {
            char action[32]; /* Events with the same reason and action form one series. */
            snprintf(action, sizeof action, "Failover %u", step->shard);
            op_job_event(t->c, t->job, true, step->reason, action, "%s", step->message);
        } else if (step->type == OP_STEP_DELETE_POD || step->type == OP_STEP_FORCE_DELETE_POD) {
            delete_pod(t, step);
        } else {
            const uint32_t what[] = {step->type, step->shard, step->claim != NULL ? step->claim->number : step->number};
            digest = dl_hash64(what, sizeof what, digest);
            requests[count++] = step;
        }
    }
    if (count == 0) {
        retry->problem.kind = OP_PROBLEM_NONE;
    } else if (retry->pending == 0 && (digest != t->job->syncers->sent || t->now_ns >= retry->due_ns)) {
        t->job->syncers->sent = digest;
        retry->due_ns = t->now_ns + AGAIN_NS;
        for (uint32_t i = 0; i < count; i++) {
            request(t, requests[i]);
        }
    }
}

void op_syncers_fail_over(struct turn *t)
{
    struct op_job *job = t->job;
    __attribute__((cleanup(sight_release))) struct sight sight = {0};
    struct op_failover_plan plan;
    if (!look(t->c, job, &sight)) {
        return;
    }
    sight.seen.phase = t->plan.phase;
    sight.seen.wants_syncers = t->plan.syncers_wanted > 0;
    op_failover_plan(job->failover_core, &sight.seen, &plan);
    op_failover_record(job->failover_core, &sight.seen, &job->set);
    carry_out(t, &plan);
    bool is_refused = job->retries[OP_RETRY_FAILOVER].problem.kind != OP_PROBLEM_NONE;
    t->failover = is_refused ? job->retries[OP_RETRY_FAILOVER].problem : plan.problem;
    t->lacks_weights = plan.lacks_weights;
    t->is_failover_underway = plan.is_underway && !is_refused;
    if (plan.is_urgent || t->risk != OP_RISK_NONE || t->wanted.holds_work) {
        op_progress_hurry(job, t->now_ns + 2 * WATCH_NS); /* Polls do not back off now. */
        op_controller_wake(t->c, job->key, t->now_ns + WATCH_NS);
    } else if (plan.next_ns != INT64_MAX) {
        op_controller_wake(t->c, job->key, t->now_ns + plan.next_ns - t->wall_ns);
    }
}

/* A rolling update would wait for ever for a syncer that needs the room of the outdated ones. */
static bool must_make_room(const struct turn *t, const struct op_pod *pod)
{
    const struct op_observed_set *set = t->job->set.observed;
    if (t->job->progress->has_trained || !set->is_rolling || !set->is_observed || pod->is_leaving ||
        pod->template_digest == set->revision) {
        return false;
    }
    for (uint32_t i = 0; i < t->bucket->count; i++) {
        const struct op_pod *other = &t->bucket->pods[i]->pod;
        if (other->kind == OP_SYNCER && other->is_unschedulable && other->template_digest == set->revision) {
            return true;
        }
    }
    return false;
}

/* A StatefulSet leaves such a pod with the strategy OnDelete, and while a rolling update waits for another shard. */
static void replace_if_outdated(struct turn *t, struct op_held_pod *held)
{
    const struct op_observed_set *set = t->job->set.observed;
    /* A failover has its own order of steps, and deleting a pod releases a claim that is being deleted. */
    struct op_term at = op_failover_term(t->job->failover_core, held->pod.id);
    bool is_on_its_claim = held->pod.claim == at.claim && held->pod.term == at.term;
    if (held->pod.kind != OP_SYNCER || set == NULL || !is_on_its_claim ||
        !(op_pod_is_outdated(&held->pod, set->revision) || must_make_room(t, &held->pod))) {
        return;
    }
    int64_t left_ns = held->pod.created_ns + OUTDATED_NS - t->wall_ns;
    if (left_ns > 0) {
        op_controller_wake(t->c, t->job->key, t->now_ns + left_ns);
    } else {
        op_deletion_ask(t->c, t->job, held, false);
    }
}

void op_syncers_maintain(struct turn *t)
{
    if (t->job->record.job.setup.stage == OP_SETUP_DONE && op_sizing_update(t, t->job->progress->view.parameters)) {
        op_resize_check_again(t->job);
    }
    op_syncers_fail_over(t);
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        op_resize_notice_pod(t, t->bucket->pods[i]);
        replace_if_outdated(t, t->bucket->pods[i]);
        op_deletion_free_stranded(t, t->bucket->pods[i]);
    }
    op_resize_claims(t);
}
