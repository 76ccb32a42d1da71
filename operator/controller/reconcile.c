/* One reconcile pass over one job (see reconcile.h). */
#include "operator/controller/reconcile.h"

#include <assert.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/clock.h"
#include "common/mem.h"
#include "operator/controller/admission.h"
#include "operator/controller/agents.h"
#include "operator/controller/cache.h"
#include "operator/controller/deletion.h"
#include "operator/controller/ends.h"
#include "operator/controller/export.h"
#include "operator/controller/expose.h"
#include "operator/controller/images.h"
#include "operator/controller/intake.h"
#include "operator/controller/job.h"
#include "operator/controller/life.h"
#include "operator/controller/neighbors.h"
#include "operator/controller/owned.h"
#include "operator/controller/pods.h"
#include "operator/controller/progress.h"
#include "operator/controller/proven.h"
#include "operator/controller/reclaim.h"
#include "operator/controller/saved.h"
#include "operator/controller/setup.h"
#include "operator/controller/spares.h"
#include "operator/controller/start.h"
#include "operator/controller/status.h"
#include "operator/controller/syncers.h"
#include "operator/controller/token.h"
#include "operator/controller/turn.h"
#include "operator/controller/unchanged.h"
#include "operator/controller/workers.h"
#include "operator/controller/zones.h"

#define SYNCERS_FIRST_NS                                                                                               \
    (2 * OP_SECOND) /* Learners' pods wait this long at most for the StatefulSet to create the syncers'. */

/* --- what is there --- */

static void find_set(struct turn *t)
{
    char name[OP_CHILD_NAME_MAX], key[OP_KEY_MAX];
    op_owned_name(OP_OWNED_SET, t->job->name, t->job->uid, name);
    const struct op_observed_set *set =
        op_key_write(key, t->job->namespace, name) ? op_map_get(&t->c->cache->sets, key) : NULL;
    /* A deleted job of the same name may have left its StatefulSet behind. */
    t->job->set.observed = set != NULL && strcmp(set->job_uid, t->job->uid) == 0 ? set : NULL;
}

static const struct dl_learner_status *learner_of(const struct op_job *job, const struct op_pod *pod)
{
    uint32_t id = pod->id + (job->guest != NULL ? job->guest->first_learner : 0);
    for (uint32_t i = 0; i < job->progress->view.learner_count && pod->kind == OP_LEARNER; i++) {
        if (job->progress->view.learners[i].learner == id &&
            strcmp(job->progress->view.learners[i].uid, pod->uid) == 0) {
            return &job->progress->view.learners[i];
        }
    }
    return NULL;
}

/* Returns the number of instances. */
static uint32_t observe(const struct turn *t, struct op_instance *instances)
{
    uint32_t count = 0;
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        struct op_held_pod *held = t->bucket->pods[i];
        const struct op_pod *pod = &held->pod;
        if (op_agents_is_reassigned(held)) {
            continue;
        }
        struct op_instance *instance = &instances[count++];
        struct op_pod_context context = {
            .node = pod->node[0] != 0 ? op_map_get(&t->c->cache->nodes, pod->node) : NULL,
            .learner = learner_of(t->job, pod),
            .syncers_heard = op_progress_is_heard(t),
            .is_silent = op_agents_is_silent(t, held),
            .is_idle = op_agent_is_in(&held->agent, pod->incarnation, OP_AGENT_IDLE),
            .pool = pod->kind == OP_LEARNER ? op_wanted_pool_index(&t->job->wanted, pod->pool) : 0,
        };
        bool is_proven = op_proven_matches(t->job, pod);
        context.template_digest = (is_proven ? t->job->proven->pool_digests : t->job->pool_digests)[context.pool];
        op_pod_instance(pod, &context, instance);
        op_pod_events_apply(&held->events, instance);
        int64_t nominated_until_ns = op_pod_wait_apply(&held->wait, pod, t->wall_ns, instance);
        if (nominated_until_ns != INT64_MAX) {
            op_controller_wake(t->c, t->job->key, t->now_ns + (nominated_until_ns - t->wall_ns));
        }
        instance->must_yield = t->now_ns < held->yields_until_ns;
        instance->is_witness = op_failover_is_witness(t->job->failover_core, pod);
        instance->is_edited = op_workers_is_edited(t->job, pod);
        instance->has_proven_template = is_proven && instance->is_edited;
        if (t->job->spec_problem.kind == OP_PROBLEM_NONE) { /* These need the planner, and lead to replacements. */
            op_pods_limit_start(t, held, instance);
            op_ends_observe(t, held, instance);
            if (instance->claim_refusal != NULL) {
                op_start_note_claim_refusal(t, held, instance);
            }
            op_images_observe(t, pod, instance);
            instance->has_other_image = op_images_differs(t, pod);
        }
        if (context.learner != NULL) {
            op_agent_see_step(&held->agent, instance->step, t->now_ns);
        }
        if (op_setup_excuses(t->job, pod) ||
            (pod->kind == OP_SYNCER && pod->claim != op_failover_term(t->job->failover_core, pod->id).fallback)) {
            /* Restarts do not fail the job if the setup excuses them, or if a replacement syncer finds no weights. */
            instance->restarts = 0;
        }
    }
    op_instances_share_promises(instances, count);
    return count;
}

/* The relay may have missed the home's result. */
static void find_guest_end(const struct turn *t, struct op_progress *progress)
{
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        (void)op_guest_take_result(t->bucket->pods[i]->pod.last_word, progress);
    }
}

/* --- a job that is over --- */

/* Deleting a job deletes its volumes, and a Failed job has not exported from them yet. */
static void expire_failed(struct turn *t)
{
    struct op_job *job = t->job;
    if (job->spec_problem.kind != OP_PROBLEM_NONE) {
        return;
    }
    if (op_export_advance(t)) {
        op_life_delete_job(t->c, job);
        return;
    }
    op_owned_keep(t);
    op_status_tell_problem(t);
}

static void clean_up(struct turn *t)
{
    struct op_job *job = t->job;
    op_planner_free(job->planner); /* A job that is over needs no plan any more. */
    job->planner = NULL;
    op_progress_drop_view(job);
    t->plan.phase = job->life->phase;
    op_unchanged_keep(t);
    op_syncers_assess_risk(t);
    op_syncers_fail_over(t); /* Kept claims still expire. */
    op_spares_keep(t);
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        if (t->bucket->pods[i]->pod.kind != OP_SYNCER) {
            op_deletion_ask(t->c, job, t->bucket->pods[i], false);
        }
    }
    bool expires = job->ttl_seconds >= 0 && !job->life->is_deleting;
    int64_t left_ns = job->life->completed_ns + job->ttl_seconds * OP_SECOND - t->wall_ns;
    if (expires && left_ns <= 0 && job->life->phase == OP_JOB_FAILED && job->progress->has_started_syncers &&
        job->guest == NULL) {
        expire_failed(t);
        return;
    }
    op_export_remove(t);
    if (!expires) {
        return;
    }
    if (left_ns <= 0) {
        op_life_delete_job(t->c, job);
    } else {
        op_controller_wake(t->c, job->key, t->now_ns + left_ns);
    }
}

/* --- the turn --- */

/* Whether learners' pods have to wait for the syncers'. Where a quota has room for a few pods only, learners without a
 * syncer are of no use. The wait is short, since the server's answer to a learner's pod also tells what keeps the
 * syncers' from being created. A job that has not trained yet waits longer (setup.h). */
static bool waits_for_set(const struct turn *t)
{
    int64_t until_ns = t->job->owned->applied_ns + SYNCERS_FIRST_NS;
    bool waits = op_turn_count_syncers(t) < t->job->wanted.shards && t->now_ns < until_ns;
    if (waits) {
        op_controller_wake(t->c, t->job->key, until_ns);
    }
    return waits;
}

static bool plan(struct turn *t)
{
    struct op_job *job = t->job;
    struct dl_err err;
    struct op_progress progress;
    if (job->planner == NULL && op_planner_new(&job->planner, &err) != DL_OK) {
        return false;
    }
    op_saved_load_planner(job);
    uint32_t count = t->bucket != NULL ? t->bucket->count : 0;
    DL_AUTO_FREE struct op_instance *instances = calloc(count + 1, sizeof *instances);
    if (instances == NULL) {
        return false;
    }
    op_life_start(job, t->wall_ns);
    job->wanted.incarnation_base = job->life->incarnation_base;
    job->wanted.started_ns = job->life->started_ns;
    job->wanted.capacity_changes = t->c->cache->capacity_changes;
    /* Learners need the token and the spec. Their syncers' addresses are DNS names, known before
     * anybody listens there. */
    bool may_lack_secret = false;
    t->has_other_key = job->guest == NULL && op_token_check_key(t->c, job, &may_lack_secret);
    if (may_lack_secret) {
        op_owned_renew_token(job);
    }
    bool has_token = job->guest != NULL || (job->owned->done[OP_OWNED_TOKEN] != 0 && !t->has_other_key);
    bool lacks_syncers = op_turn_count_syncers(t) < job->wanted.shards;
    job->wanted.endpoints_known = has_token && job->owned->done[OP_OWNED_SPEC] != 0 && !waits_for_set(t) &&
                                  !(lacks_syncers && job->admission->holds_starts);
    t->wanted = job->wanted;
    t->wanted.endpoints_known = job->wanted.endpoints_known && !op_spares_are_leaving(t);
    t->wanted.needs_quota = lacks_syncers && job->admission->needs_quota;
    t->wanted.quota_usage = job->admission->usage;
    t->wanted.rolls = op_life_rolls(job);
    t->wanted.acceptance = job->proven->acceptance;
    t->wanted.is_quota_full =
        job->pod_problem.kind == OP_PROBLEM_QUOTA_EXCEEDED || op_planner_is_over_quota(job->planner);
    t->wanted.holds_evaluator = job->is_built_in && job->owned->done[OP_OWNED_OUTPUT] == 0; /* It mounts that claim. */
    if (job->guest != NULL) {
        int64_t held_until_ns = op_guest_limit_hold(job->guest, job->learner_patience_ns, t->now_ns);
        if (held_until_ns != 0) {
            op_controller_wake(t->c, job->key, held_until_ns);
        }
        op_guest_restrict(job->guest, &t->wanted);
    } else if (op_progress_is_heard(t)) {
        t->wanted.remote_learners = job->progress->view.remote;
    }
    t->wanted.is_status_stale = !op_progress_is_heard(t);
    op_syncers_assess_risk(t);
    t->wanted.holds_learners = t->risk != OP_RISK_NONE;
    op_progress_observe(t);
    count = op_instances_join(instances, observe(t, instances), t->wall_ns);
    op_spares_add_room(t, instances, count);
    op_ends_note_last_words(t);
    op_progress_read(job, t->bucket, t->now_ns, &progress);
    if (job->guest != NULL) {
        find_guest_end(t, &progress);
    } else {
        op_syncers_follow_outage(t, &progress, instances, count);
    }
    t->is_finishing = progress.finishing;
    op_setup_restrict(t, &progress);
    op_neighbors_tell(t);
    op_reclaim_restrict(t);
    op_plan_make(job->planner, &t->wanted, &progress, instances, count, t->wall_ns, &t->plan);
    op_neighbors_on_plan(t);
    op_reclaim_on_plan(t);
    op_setup_on_plan(t);
    op_flaws_on_plan(&job->record.job.flaws, &t->plan);
    if (!progress.finishing && t->plan.phase != OP_JOB_FINISHING && !op_job_is_over(t->plan.phase)) {
        job->record.job.trained_budget = job->budget;
        op_job_record_on_plan(&job->record, &t->wanted, &t->plan);
    }
    return true;
}

static void keep_checkpoints(const struct turn *t)
{
    char ids[DL_KEPT_CHECKPOINTS_TEXT_MAX];
    op_proven_list_checkpoints(t->job, op_flaws_kept_checkpoint(&t->job->record.job.flaws), ids);
    op_progress_tell_kept(t, ids);
}

/* An invalid spec leaves all pods as they are, and the status goes on reporting them. */
static void watch(struct turn *t)
{
    struct op_job *job = t->job;
    if (job->wanted.shards == 0 && job->set.observed != NULL) { /* This process has never seen a valid spec. */
        job->wanted.shards = DL_MIN(DL_MAX(job->set.observed->replicas, op_turn_count_syncers(t)), DL_SPEC_SHARDS_MAX);
    }
    op_progress_poll(t->c, job, t->now_ns, op_syncers_on_poll);
    t->wanted = job->wanted;
    t->wanted.remote_learners = job->guest == NULL && op_progress_is_heard(t) ? job->progress->view.remote : 0;
    t->plan = (struct op_plan){.phase = job->life->has_phase ? job->life->phase : OP_JOB_PENDING, .next_ns = INT64_MAX};
    snprintf(t->plan.message, sizeof t->plan.message, "%.*s", OP_PLAN_TEXT_MAX - 1, job->spec_problem.message);
    DL_AUTO_FREE struct op_instance *instances =
        calloc((t->bucket != NULL ? t->bucket->count : 0) + 1, sizeof *instances);
    if (instances != NULL) {
        op_plan_count(&t->wanted, instances, op_instances_join(instances, observe(t, instances), t->wall_ns), &t->plan);
    }
    op_status_say(t);
    if (t->plan.syncers_ready > 0) {
        op_controller_wake(t->c, job->key, DL_MAX(job->progress->poll_due_ns, t->now_ns + OP_SETTLE_NS));
    }
}

static void turn_of_job(struct turn *t)
{
    struct op_job *job = t->job;
    if (job->is_leaving) {
        return;
    }
    find_set(t);
    if (job->life->is_settled && !job->life->is_deleting && op_life_is_continued(job)) {
        op_job_event(t->c, job, false, "Resumed", "Reconcile", "the spec changed, so the job resumes from its state");
        op_intake_reopen(job);
    }
    if (job->life->is_settled) {
        clean_up(t);
        return;
    }
    if (job->spec_problem.kind != OP_PROBLEM_NONE) {
        watch(t);
        return;
    }
    snprintf(job->set.attempt, sizeof job->set.attempt, "%s:%" PRIu64, job->uid, job->record.job.reopened);
    op_life_fill_replicas(t->c, job);
    op_progress_poll(t->c, job, t->now_ns, op_syncers_on_poll);
    op_setup_advance(t);
    if (!plan(t)) {
        op_controller_wake(t->c, job->key, t->now_ns + OP_SECOND);
        return;
    }
    op_token_fetch_key(t->c);
    if (t->c->key->state == OP_KEY_UNKNOWN) {
        op_controller_wake(t->c, job->key, DL_MAX(t->c->key->retry.due_ns, t->now_ns + OP_SECOND));
    }
    op_progress_observe(t); /* Again, since a syncer's last words may have brought its rounds. */
    op_export_before_end(t);
    op_syncers_maintain(t);
    op_owned_keep(t);
    op_admission_check(t, op_turn_count_syncers(t));
    op_expose_check_route(t);
    op_images_follow(t);
    op_pods_carry_out(t);
    op_agents_keep(t);
    op_spares_keep(t);
    op_proven_follow(t);
    keep_checkpoints(t);
    op_zones_follow(t);
    op_status_say(t);
    op_status_tell_advice(t);
    if (t->plan.next_ns != INT64_MAX) {
        op_controller_wake(t->c, job->key, t->now_ns + DL_MAX(t->plan.next_ns - t->wall_ns, INT64_C(0)));
    }
    if (t->plan.syncers_ready > 0 && !op_job_is_over(t->plan.phase)) {
        op_controller_wake(t->c, job->key, DL_MAX(job->progress->poll_due_ns, t->now_ns + OP_SETTLE_NS));
    }
}

/* None of these depends on what a spec or a stored status contains. */
static void check_invariants(const struct turn *t)
{
    const struct op_job *job = t->job;
    assert(job->planner == NULL || (job->inherited == NULL && job->record.edit.digest == job->wanted.edit));
    assert(!job->life->is_settled || op_job_is_over(job->life->phase));
    assert(job->retries[OP_RETRY_OWNED].pending <= OP_OWNED_COUNT);
    for (const struct op_change *it = t->plan.changes; it < t->plan.changes + t->plan.change_count; it++) {
        assert(it->type != OP_START || (!job->life->is_settled && !job->wanted.suspend && it->kind != OP_SYNCER));
        assert(it->type != OP_START || job->record.job.setup.stage != OP_SETUP_HELD);
        assert(it->type != OP_START || it->kind != OP_LEARNER || it->uses_proven ||
               !op_wanted_has_proven(&t->wanted, it->pool) || !op_pool_trial_is_halted(&t->plan.pools[it->pool].trial));
    }
}

void op_reconcile(struct op_controller *c, const char *job_key)
{
    struct turn t = {.c = c, .job = op_job_find(c, job_key)};
    if (t.job == NULL) {
        return;
    }
    t.bucket = op_cache_bucket(c, t.job->uid);
    t.spares = op_map_get(&c->cache->spares, t.job->uid);
    t.now_ns = op_loop_now_ns(c->loop);
    t.wall_ns = dl_wall_ns();
    turn_of_job(&t);
    check_invariants(&t);
    dl_spec_free(t.spec);
}
