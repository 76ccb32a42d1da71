/* Finds what is wrong with a job, and reports on it in its status and by events (see status.h). */
#include "operator/controller/status.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "common/hash/hash.h"
#include "common/log.h"
#include "common/mem.h"
#include "operator/controller/cache.h"
#include "operator/controller/context.h"
#include "operator/controller/deletion.h"
#include "operator/controller/ends.h"
#include "operator/controller/export.h"
#include "operator/controller/expose.h"
#include "operator/controller/life.h"
#include "operator/controller/owned.h"
#include "operator/controller/progress.h"
#include "operator/controller/request.h"
#include "operator/controller/saved.h"
#include "operator/controller/setup.h"
#include "operator/controller/sizing.h"
#include "operator/controller/token.h"
#include "operator/controller/usage.h"
#include "operator/controller/waits.h"
#include "operator/kube/queue.h"
#include "operator/reconcile/storage_problem.h"

#define JOB_PACE_NS INT64_C(40000000) /* Each job adds so much to the time between two writes of progress. */
/* A StatefulSet that has not created its pods after this time meets an obstacle. */
#define SET_SLOW_NS (10 * OP_SECOND)

static void find_pod_problem(struct turn *t, bool of_syncers)
{
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        const struct op_held_pod *held = t->bucket->pods[i];
        if ((held->pod.kind == OP_SYNCER) == of_syncers && !op_setup_excuses(t->job, &held->pod)) {
            op_problem_of_pod(&held->pod, &held->events, held->name, op_waits_is_normal(t, &held->pod), t->wall_ns,
                              &t->problem);
        }
    }
}

/* A pod is briefly missing whenever it is replaced. */
static bool track_missing_syncers(struct turn *t)
{
    struct op_job_status *status = t->job->status;
    if (op_turn_count_syncers(t) >= t->plan.syncers_wanted) {
        status->short_since_ns = 0;
        return false;
    }
    if (t->job->owned->applied_ns == 0) {
        return false;
    }
    status->short_since_ns = status->short_since_ns != 0 ? status->short_since_ns : t->now_ns;
    bool is_late = t->now_ns - status->short_since_ns >= SET_SLOW_NS;
    if (!is_late) {
        op_controller_wake(t->c, t->job->key, status->short_since_ns + SET_SLOW_NS);
    }
    return is_late;
}

/* Polls of an earlier pod say nothing of the one that is ready now, and one of them may still have been under way. */
static bool track_silent_syncers(struct turn *t)
{
    struct op_job_status *status = t->job->status;
    uint32_t failures = t->job->progress->poll_failures;
    bool are_ready = t->plan.syncers_wanted > 0 && t->plan.syncers_ready == t->plan.syncers_wanted;
    status->excused_polls = are_ready ? DL_MIN(status->excused_polls, failures) : failures;
    return failures >= OP_SILENT_POLLS && failures > status->excused_polls + 1 && !op_progress_is_heard(t);
}

static void take_warning(struct turn *t, const struct dl_job_status *view)
{
    op_problem_of_warning(view->warning_code, view->warning, &t->problem);
    if (t->problem.kind == OP_PROBLEM_NONE && !t->job->status->has_told_dissent) {
        t->job->status->has_told_dissent = true;
        op_job_event(t->c, t->job, true, "LearnersDisagree", "Reconcile", "%s", view->warning);
    }
}

static bool take(struct turn *t, const struct op_problem *problem)
{
    t->problem = problem->kind != OP_PROBLEM_NONE ? *problem : t->problem;
    return problem->kind != OP_PROBLEM_NONE;
}

/* Finds what keeps a syncer away. */
static void find_syncer_problem(struct turn *t)
{
    struct op_job *job = t->job;
    bool lacks_pods = track_missing_syncers(t);
    find_pod_problem(t, true);
    op_sizing_explain_wait(t);
    if (!t->is_failover_underway && take(t, &t->failover)) {
        return;
    }
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        const struct op_held_pod *held = t->bucket->pods[i];
        if (job->guest != NULL && op_deletion_note_stranded(t, held)) { /* A relay has no failover. */
            return;
        }
        if (held->pod.kind == OP_SYNCER && held->pod.is_out_of_memory && !held->pod.is_up) {
            (void)take(t, &job->sizing->problem);
        }
    }
    if (lacks_pods && t->problem.kind == OP_PROBLEM_NONE && !t->is_failover_underway &&
        job->owned->done[OP_OWNED_SET] != 0) {
        op_problem_set(&t->problem, OP_PROBLEM_SYNCERS_MISSING,
                       "StatefulSet %s-syncer has made %u of %u pods: a quota or an admission policy may refuse them "
                       "(kubectl describe statefulset %s-syncer)",
                       job->name, op_turn_count_syncers(t), t->plan.syncers_wanted, job->name);
    }
}

/* Finds what else keeps the job from running as it should. */
static void find_obstacle(struct turn *t)
{
    struct op_job *job = t->job;
    if (t->has_other_key) {
        char secret[OP_CHILD_NAME_MAX];
        op_owned_name(OP_OWNED_TOKEN, job->name, job->uid, secret);
        op_problem_set(&t->problem, OP_PROBLEM_KEY_CHANGED,
                       "the operator's signing key has changed, so no new learner can join. Restore the key and "
                       "restart the operator. Or suspend the job, wait until it is Suspended, run `kubectl delete "
                       "secret %s` and resume it; that voids its invitations",
                       secret);
        return;
    }
    if (take(t, &job->spec_problem) || take(t, &t->c->key->retry.problem)) {
        return;
    }
    for (int kind = OP_RETRY_OWNED; kind <= OP_RETRY_ADMISSION; kind++) {
        if (take(t, &job->retries[kind].problem)) {
            return;
        }
    }
    if (job->record.job.setup.stage == OP_SETUP_HELD) {
        op_problem_set(&t->problem, OP_PROBLEM_SYNCER_TOO_SMALL, "%s", job->record.job.setup.message);
        return;
    }
    if (take(t, &job->pod_problem) || op_waits_find_quota_problem(t)) {
        return;
    }
    find_pod_problem(t, false);
    /* Running learners ride out a short silence, but a site without any is told at once why none starts. */
    bool is_idle_site = job->guest != NULL && t->plan.running == 0 &&
                        (t->plan.phase == OP_JOB_PENDING || t->plan.phase == OP_JOB_RUNNING);
    if (t->wanted.keeps_syncers || is_idle_site) {
        op_guest_problem(job->guest, &t->problem);
    }
    if (t->problem.kind == OP_PROBLEM_NONE && t->is_failover_underway) {
        t->problem = t->failover;
    }
    if (t->problem.kind == OP_PROBLEM_NONE && t->plan.crash_looping > 0 && job->record.edit.last.error[0] != 0) {
        op_problem_set(&t->problem, OP_PROBLEM_CRASH_LOOP, "%s",
                       job->record.edit.last.error); /* The pod that showed it may be gone. */
    }
    if (t->problem.kind == OP_PROBLEM_NONE && t->plan.phase == OP_JOB_RUNNING && job->planner != NULL &&
        op_planner_has_failing_starts(job->planner)) {
        op_problem_set(&t->problem, OP_PROBLEM_START_FAILED, "%s", job->record.edit.last.failure);
    }
}

/* Returns whether a syncer is away. The modules that have acted in this turn may have left a problem already. */
static bool find_problem(struct turn *t)
{
    struct op_job *job = t->job;
    bool is_silent = track_silent_syncers(t);
    const struct op_problem earlier = t->problem;
    t->problem.kind = OP_PROBLEM_NONE;
    find_syncer_problem(t);
    const struct op_problem syncer = t->problem;
    t->problem = earlier;
    find_obstacle(t);
    op_problems_put_syncer_first(&t->problem, &syncer);
    if (t->problem.kind == OP_PROBLEM_NONE && is_silent) {
        op_problem_set(&t->problem, OP_PROBLEM_SYNCERS_UNREACHABLE,
                       "the operator cannot ask the syncers for their status, though they are ready: %s (a node that "
                       "has just failed, network policies, "
                       "or the right to pods/proxy: operator.statusVia of the chart)",
                       job->progress->poll_error);
    }
    if (t->problem.kind == OP_PROBLEM_NONE && op_progress_is_heard(t) && !op_job_is_over(t->plan.phase) &&
        job->progress->view.warning[0] != 0) {
        take_warning(t, &job->progress->view);
    }
    if (t->problem.kind == OP_PROBLEM_NONE && !take(t, &job->retries[OP_RETRY_RESIZE].problem)) {
        t->problem = job->sizing->problem;
    }
    return syncer.kind != OP_PROBLEM_NONE || t->failover.kind != OP_PROBLEM_NONE;
}

/* While the syncers are well, a rollout that waits explains more than the trouble of the learner that it waits for. */
static void find_rollout_wait(struct turn *t, struct op_problem *out)
{
    if (t->plan.rollout.wait == OP_ROLLOUT_FREE || t->wanted.is_status_stale || t->failover.kind != OP_PROBLEM_NONE) {
        return;
    }
    struct op_problem cause = {0};
    bool has_pod = false;
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        const struct op_held_pod *held = t->bucket->pods[i];
        if (held->pod.kind == OP_LEARNER && held->pod.id == t->plan.rollout.awaited_id) {
            has_pod = true;
            op_problem_of_pod(&held->pod, &held->events, held->name, t->plan.rollout.wait != OP_ROLLOUT_NO_ROOM,
                              t->wall_ns, &cause);
        }
    }
    op_problem_of_rollout(&t->plan, has_pod ? &cause : &t->job->pod_problem, t->job->record.edit.last.failure, out);
}

/* A halt may last for weeks, so it neither hides other problems nor is hidden by them. */
static void add_problems(struct turn *t, bool lacks_syncer)
{
    const struct op_job *job = t->job;
    struct op_problems all = {.first = t->problem, .trains = t->plan.connected > 0, .lacks_syncer = lacks_syncer};
    find_rollout_wait(t, &all.rollout_wait);
    if (job->record.edit.halt[0] != 0 && t->plan.phase == OP_JOB_RUNNING) {
        op_problem_set(&all.halt, OP_PROBLEM_ROLLOUT_HALTED, "%s", job->record.edit.halt);
    }
    all.view = op_progress_is_heard(t) && !op_job_is_over(t->plan.phase) ? &job->progress->view : NULL;
    op_problems_combine(&all, &t->problem, t->asides);
}

static void tell_changes(struct turn *t, enum op_job_phase phase)
{
    struct op_job *job = t->job;
    if (!job->life->has_phase || job->life->phase != phase) {
        bool is_bad = phase == OP_JOB_FAILED;
        op_job_event(t->c, job, is_bad, op_job_phase_name(phase), "Reconcile", "%s", t->plan.message);
        if (phase == OP_JOB_SUCCEEDED && t->plan.unfinished[0] != 0) {
            op_job_event(t->c, job, true, "ScriptUnfinished", "Reconcile", "%s", t->plan.unfinished);
        }
    }
    if (t->problem.kind != OP_PROBLEM_NONE && job->status->problem != t->problem.kind) {
        op_job_event(t->c, job, true, op_problem_reason(t->problem.kind), "Reconcile", "%s", t->problem.message);
    }
    for (int i = 0; i < OP_ASIDES; i++) {
        const struct op_problem *aside = &t->asides[i];
        if (aside->kind != OP_PROBLEM_NONE && job->status->asides[i] != aside->kind &&
            job->status->problem != aside->kind) {
            op_job_event(t->c, job, true, op_problem_reason(aside->kind), "Reconcile", "%s", aside->message);
        }
        job->status->asides[i] = aside->kind;
    }
}

void op_status_tell_advice(struct turn *t)
{
    struct op_job *job = t->job;
    if (job->status->advised_generation == job->generation || job->spec_problem.kind != OP_PROBLEM_NONE) {
        return;
    }
    job->status->advised_generation = job->generation;
    if (job->life->told_generation == job->generation || !op_sizing_parse(t)) {
        return;
    }
    struct dl_spec_warnings advice;
    dl_spec_advise(t->spec, &advice);
    for (uint32_t i = 0; i < advice.count; i++) {
        /* The field stands for the action, since events that differ in their text alone are one series, which
         * keeps the first text. */
        op_job_event(t->c, job, true, "Advice", advice.path[i], "%s", advice.text[i]);
    }
}

static uint32_t truths_of(const struct op_conditions *conditions)
{
    uint32_t truths = 0;
    for (int i = 0; i < DL_CONDITION_COUNT; i++) {
        truths = truths * 4 + (uint32_t)conditions->items[i].status;
    }
    return truths;
}

static void after_status(struct op_controller *c, struct op_job *job, const struct op_pending *action,
                         const struct op_result *result)
{
    struct dl_err err;
    job->status->is_writing = false;
    if (result->rc == DL_OK) {
        job->status->hash = action->digest;
        op_owned_on_saved(job, action->saved_objects);
        op_life_on_written(job, action->phase);
        job->status->problem = action->problem;
        op_queue_forget(c->queue, job->key);
        op_controller_wake(c, job->key, 0);
        return;
    }
    dl_warn("status not written job=%s error=\"%s\"", job->key, result->err.text);
    if (result->rc != DL_ENOTFOUND && op_queue_retry(c->queue, job->key, op_loop_now_ns(c->loop), &err) != DL_OK) {
        dl_error("cannot queue job=%s error=\"%s\"", job->key, err.text);
    }
}

/* Writes the status: at once when the phase or the problem is new, else at most every 5 s, so that thousands of jobs do
 * not flood the API server. With many jobs mere progress is written less often still. */
static void write_status(struct turn *t, const struct op_facts *facts)
{
    struct op_job *job = t->job;
    struct dl_err err;
    DL_AUTO_FREE char *text = NULL;
    enum op_job_phase phase = op_facts_phase(facts);
    op_conditions_update(&job->status->conditions, facts);
    op_usage_count_pods(t);
    op_ends_update_outcome(t, facts, &job->status->conditions);
    if (job->status->is_writing) {
        return; /* A write is under way; its answer leads back here. */
    }
    /* A new operator asks the syncers before it reports on a running job: without their word it would
     * report no learners. */
    bool is_first_look = job->life->told_generation == job->generation && job->progress->poll != NULL &&
                         job->progress->heard_ns == 0 && job->progress->poll_failures == 0;
    if (is_first_look && !op_job_is_over(phase) && t->problem.kind == OP_PROBLEM_NONE) {
        return; /* The answer, or the end of the wait for it, leads back here. */
    }
    bool is_news = !job->life->has_phase || phase != job->life->phase || job->status->problem != t->problem.kind ||
                   (job->owned->announced & ~job->owned->recorded) != 0;
    uint32_t truths = truths_of(&job->status->conditions);
    int64_t interval_ns =
        OP_STATUS_INTERVAL_NS + (truths != job->status->truths ? 0 : (int64_t)t->c->jobs.count * JOB_PACE_NS);
    int64_t due_ns = job->status->written_ns != 0 ? job->status->written_ns + interval_ns : t->now_ns;
    if (!is_news && t->now_ns < due_ns) {
        op_controller_wake(t->c, job->key, due_ns);
        return;
    }
    if (op_status_patch(facts, &job->status->conditions, job->uid, &text, &err) != DL_OK) {
        dl_warn("status not written job=%s error=\"%s\"", job->key, err.text);
        return;
    }
    uint64_t digest = dl_hash64(text, strlen(text), 0);
    if (digest == job->status->hash) {
        return;
    }
    tell_changes(t, phase);
    job->status->written_ns = t->now_ns;
    job->status->truths = truths;
    job->status->is_writing = true;
    struct op_pending notes = {
        .done = after_status, .phase = phase, .saved_objects = op_owned_to_save(job), .digest = digest};
    notes.problem = t->problem.kind;
    op_request(t->c, job, OP_PATCH_STATUS, &op_res_jobs, job->name, text, notes);
}

static void append(struct op_plan *plan, const char *separator, const char *text)
{
    size_t used = strlen(plan->message);
    if (text != NULL && text[0] != 0) {
        snprintf(plan->message + used, sizeof plan->message - used, "%s%.*s", separator,
                 (int)(sizeof plan->message - used), text);
    }
}

/* Describes how the job ended. For a failure it quotes the pod that caused it, since its log is gone by then. */
static void describe_end(struct turn *t)
{
    const struct dl_job_status *view = &t->job->progress->view;
    char *text = t->plan.message;
    size_t size = sizeof t->plan.message;
    if (!op_job_is_over(t->plan.phase)) {
        return;
    }
    if (view->shards_heard > 0) {
        snprintf(text, size, "%s after %" PRIu64 " tokens, %" PRIu64 " rounds, step %" PRIu64,
                 op_reason_name(t->plan.reason), view->tokens, view->round, view->step);
    }
    bool is_missed = false;
    for (uint32_t i = 0; i < t->job->wanted.shards; i++) {
        is_missed = is_missed || t->job->progress->shards[i].upload == DL_FINAL_UPLOAD_FAILED;
    }
    const char *note = t->job->export->note[0] != 0 ? t->job->export->note : is_missed ? DL_UPLOAD_MISSED : NULL;
    if (t->plan.phase != OP_JOB_FAILED) {
        append(&t->plan, "; ", note);
    } else if (t->plan.reason != OP_REASON_DEADLINE_EXCEEDED && t->plan.reason != OP_REASON_TIMED_OUT) {
        append(&t->plan, ": ", t->job->record.edit.last.error);
    }
    append(&t->plan, "; ", op_job_record_provenance(&t->job->record));
}

/* An autoscaler's reason says more than the scheduler's. It stands while the autoscaler tries again. */
static void find_shortages(const struct turn *t, const char *shortages[OP_POOL_NONE + 1])
{
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        const struct op_held_pod *held = t->bucket->pods[i];
        if (held->pod.kind != OP_LEARNER || !held->pod.is_unschedulable) {
            continue;
        }
        const char **why = &shortages[op_wanted_pool_index(&t->wanted, held->pod.pool)];
        *why = held->events.refusal[0] != 0 ? held->events.refusal : *why != NULL ? *why : held->pod.message;
    }
}

void op_status_say(struct turn *t)
{
    struct op_job *job = t->job;
    op_waits_follow(t);
    bool lacks_syncer = find_problem(t);
    add_problems(t, lacks_syncer);
    if (t->risk == OP_RISK_CERTAIN) {
        op_problem_add_risk(&t->problem);
    }
    describe_end(t);
    char url[OP_URL_MAX];
    bool has_url = op_expose_write_url(t, url) && (job->owned->announced & ~job->owned->exposed) == 0;
    uint32_t kept = t->wanted.keeps_syncers ? op_turn_count_syncers(t) : 0;
    struct op_facts facts = {
        .job = job->name,
        .namespace = job->namespace,
        .wanted = &t->wanted,
        .url = has_url ? url : NULL,
        .has_started_syncers = job->progress->has_started_syncers,
        .is_sizing = t->is_provisional,
        .chosen_shards = job->record.job.shards,
        .chosen_fragments = job->record.job.fragments,
        .plan = &t->plan,
        .view = op_progress_is_heard(t) ? &job->progress->view : NULL,
        .problem = &t->problem,
        .crossing = &t->crossing,
        .flaws = &job->record.job.flaws,
        .halt = job->record.edit.halt,
        .lacks_syncer = lacks_syncer,
        .lacks_weights = t->lacks_weights,
        .lost_seconds = job->record.job.outage.lost_seconds,
        .lost_tokens = job->record.job.outage.lost_tokens,
        .restarts = job->ends->restarts,
        .last_end = job->ends->last_end,
        .last_failure = job->record.edit.last.failure,
        .evaluator_failure =
            job->record.edit.last.evaluator_failure[0] != 0 ? job->record.edit.last.evaluator_failure : NULL,
        .crash = job->record.edit.last.error,
        .crash_output = job->record.edit.last.error[0] != 0 ? job->ends->last_output : NULL,
        .syncer_error = job->record.attempt.syncer_error,
        .outcome = &job->ends->outcome,
        .evaluator_wait = op_waits_of_evaluator(t),
        .learners_min = job->learners_min,
        .active = (t->bucket != NULL ? t->bucket->count - kept : 0) + (t->spares != NULL ? t->spares->count : 0),
        .generation = job->generation,
        .started_ns = job->life->started_ns,
        .now_ns = t->wall_ns,
    };
    find_shortages(t, facts.shortages);
    for (uint32_t pool = 0; pool < DL_SPEC_POOLS_MAX; pool++) {
        facts.waits[pool] = job->waits->reasons[pool][0] != 0 ? job->waits->reasons[pool] : NULL;
    }
    enum op_job_phase phase = op_facts_phase(&facts);
    op_life_on_phase(job, phase, t->wall_ns);
    facts.started_ns = job->life->started_ns;
    facts.completed_ns = op_job_is_over(phase) ? job->life->completed_ns : 0;
    DL_AUTO_FREE char *saved = op_saved_write(job, op_job_is_over(phase));
    facts.saved_state = saved;
    write_status(t, &facts);
}

void op_status_tell_problem(struct turn *t)
{
    tell_changes(t, t->job->life->phase);
    t->job->status->problem = t->problem.kind;
}

void op_status_init(struct op_job *job, const cJSON *status)
{
    op_conditions_read(status, &job->status->conditions);
}
