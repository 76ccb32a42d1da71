/* One turn of a job: observes its pods, reads its syncers' last words, plans, applies what changed, has pods.c start
 * and delete pods, and writes the status. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/clock.h"
#include "common/exit_codes.h"
#include "common/hash/hash.h"
#include "common/log.h"
#include "common/mem.h"
#include "operator/controller/turn.h"
#include "operator/reconcile/admission.h"
#include "operator/reconcile/storage_problem.h"

#define JOB_PACE_NS INT64_C(40000000) /* Each job adds so much to the time between two writes of progress. */
/* After a start of the operator, jobs have their objects applied one after the other, this far apart. */
#define ADOPT_NS INT64_C(200000000)
/* A StatefulSet that has not created its pods after this time meets an obstacle. */
#define SET_SLOW_NS (10 * OP_SECOND)
#define SYNCERS_FIRST_NS                                                                                               \
    (2 * OP_SECOND) /* Learners' pods wait this long at most for the StatefulSet to create the syncers'. */

bool op_turn_parse(struct turn *t)
{
    struct dl_err err;
    if (t->spec != NULL) {
        return true;
    }
    if (dl_spec_parse_stored(t->job->manifest, t->job->manifest_size, "the job", &t->spec, &err) != DL_OK) {
        op_problem_set(&t->job->spec_problem, "InvalidSpec", "%s", err.text);
        return false;
    }
    /* An export pod has the syncers' resources, and may be the first to meet a LimitRange's default limit. */
    uint32_t violations = t->job->syncer_violations |
                          (t->job->export_violations & (OP_RANGE_CPU_ABOVE_LIMIT | OP_RANGE_MEMORY_ABOVE_LIMIT));
    if (!op_autosize_apply(&t->job->sizing, &t->c->options.render.caps, violations, t->spec)) {
        dl_spec_free(dl_take(t->spec));
        op_controller_wake(t->c, t->job->key, t->now_ns + OP_SECOND);
        return false;
    }
    return true;
}

/* --- what is there --- */

static const struct dl_learner_status *learner_of(const struct op_job *job, const struct op_pod *pod)
{
    uint32_t id = pod->id + (job->guest != NULL ? job->guest->first_learner : 0);
    for (uint32_t i = 0; i < job->view.learner_count && pod->kind == OP_LEARNER; i++) {
        if (job->view.learners[i].learner == id && strcmp(job->view.learners[i].uid, pod->uid) == 0) {
            return &job->view.learners[i];
        }
    }
    return NULL;
}

static bool is_heard(const struct turn *t)
{
    bool is_cut_off = t->job->guest != NULL && t->job->guest->state != OP_HOME_CONNECTED;
    return !is_cut_off && t->job->heard_ns != 0 && t->now_ns - t->job->heard_ns < OP_HEARD_NS;
}

static uint32_t count_syncers(const struct turn *t)
{
    uint32_t count = 0;
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        count += t->bucket->pods[i]->pod.kind == OP_SYNCER ? 1 : 0;
    }
    return count;
}

static void observe(const struct turn *t, struct op_instance *instances)
{
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        const struct op_pod *pod = &t->bucket->pods[i]->pod;
        struct op_pod_context context = {
            .node = pod->node[0] != 0 ? op_map_get(&t->c->nodes, pod->node) : NULL,
            .learner = learner_of(t->job, pod),
            .syncers_heard = is_heard(t),
            .pool = op_wanted_pool_index(&t->job->wanted, pod->pool),
        };
        context.template_digest = t->job->pool_digests[context.pool];
        op_pod_instance(pod, &context, &instances[i]);
        if (pod->kind == OP_SYNCER && pod->claim != op_failover_term(t->job->failover.core, pod->id).fallback) {
            instances[i].restarts = 0; /* A replacement that finds no weights must not fail the job. */
        }
        if (t->job->guest != NULL && t->bucket->pods[i]->deleted_ns == 0) {
            op_guest_observe(t->job->guest, pod, instances[i].connected);
        }
        if (pod->kind == OP_SYNCER && (pod->is_up || (pod->has_ended && !pod->has_failed_init))) {
            t->job->has_started_syncers = true;
        }
        t->job->has_volumes = t->job->has_volumes || (pod->kind == OP_SYNCER && pod->node[0] != 0);
    }
    t->job->has_volumes = t->job->has_volumes || t->job->has_started_syncers;
}

/* The relay may have missed the home's result. */
static void find_guest_end(const struct turn *t, struct op_progress *progress)
{
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        (void)op_guest_take_result(t->bucket->pods[i]->pod.last_word, progress);
    }
    op_guest_infer_end(t->job->guest, progress);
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

/* Keeps the last words of pods that failed. Pods that ended in order, by a signal from outside, or as syncers that
 * saved and left (exit code 5) say nothing of what is wrong. */
static void note_last_words(const struct turn *t)
{
    struct op_job *job = t->job;
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        const struct op_pod *pod = &t->bucket->pods[i]->pod;
        bool is_failure =
            pod->has_ended && !pod->is_up && (pod->is_out_of_memory || op_end_is_crash(OP_END_EXIT, pod->code));
        bool is_final = pod->code == DL_EXIT_USAGE || pod->code == DL_EXIT_REFUSED;
        if (!pod->is_up && op_missing_state_reason(pod) != NULL) { /* The cause, should the learners give up. */
            op_turn_write_end(t->bucket->pods[i], job->last_words, sizeof job->last_words);
            return;
        }
        if (is_failure && (is_final || !job->is_last_word_final) && !is_echo(t, pod)) {
            op_turn_write_end(t->bucket->pods[i], job->last_words, sizeof job->last_words);
            job->is_last_word_final = is_final;
        }
    }
}

/* --- the owned objects --- */

static bool wants_owned(const struct turn *t, enum op_owned owned)
{
    const struct op_guest *guest = t->job->guest;
    if (owned >= OP_OWNED_PUBLIC) {
        return op_turn_exposes(t, owned);
    }
    if (guest != NULL && (owned == OP_OWNED_TOKEN || owned == OP_OWNED_EXPORT_POLICY || owned == OP_OWNED_SPEC)) {
        return owned == OP_OWNED_SPEC && guest->manifest != NULL;
    }
    if (owned == OP_OWNED_OUTPUT) {
        /* This claim outlives the job. With a class that cannot bind, it would block the corrected job too. */
        return (t->job->has_evaluator && t->job->has_volumes) || t->is_exporting;
    }
    return owned != OP_OWNED_PEERS || t->job->has_gangs;
}

static void send_owned(struct turn *t, enum op_owned owned)
{
    struct op_job *job = t->job;
    struct dl_err err;
    char token[OP_TOKEN_TEXT_MAX] = "";
    DL_AUTO_FREE char *text = NULL;
    if (owned == OP_OWNED_TOKEN && (job->owned_done[owned] != 0 || !op_token_of_job(t->c, job->uid, token))) {
        job->objects_hash = job->owned_done[owned] != 0 ? job->objects_hash : 0;
        return;
    }
    if (owned == OP_OWNED_SET && job->set.observed != NULL && job->set.observed->rolls &&
        !op_syncer_set_rolls(&job->set)) {
        if (job->owned_sent[owned] == 0 && job->owned_done[owned] != OP_OWNED_HELD) {
            op_act_hold_set(t->c, job);
        }
        job->objects_hash = 0; /* The template follows once the watch shows the new strategy. */
        return;
    }
    struct op_render render = {.spec = t->spec,
                               .job_uid = job->uid,
                               .options = &t->c->options.render,
                               .set = &job->set,
                               .guest = job->guest,
                               .has_trained = job->has_trained,
                               .range_violations = job->syncer_violations};
    if (op_render_owned(&render, owned, token, t->plan.syncers_wanted, &text, &err) != DL_OK) {
        op_problem_set(&job->spec_problem, "InvalidSpec", "%s", err.text); /* It stays until the spec changes. */
        return;
    }
    uint64_t digest = dl_hash64(text, strlen(text), 0) | 1;
    if (job->owned_sent[owned] == 0 && job->owned_done[owned] != digest) {
        op_act_owned(t->c, job, owned, text, digest);
    } else if (job->owned_sent[owned] != 0 && job->owned_sent[owned] != digest) {
        job->objects_hash = 0; /* They are rendered again once the requests under way have been answered. */
    }
}

static uint64_t objects_hash(const struct turn *t)
{
    const uint32_t inputs[] = {t->plan.syncers_wanted, t->job->has_trained, t->is_exporting, t->job->has_volumes,
                               t->job->syncer_violations};
    uint64_t hash = dl_hash64(inputs, sizeof inputs, t->job->manifest_hash);
    hash = dl_hash64(&t->job->sizing.parameters, sizeof t->job->sizing.parameters, hash);
    const char *const record[] = {t->job->set.terms, t->job->set.claims, t->job->set.fallbacks,
                                  t->job->set.is_idle ? "idle" : ""};
    for (size_t i = 0; i < DL_COUNT_OF(record); i++) {
        hash = dl_hash64(record[i], strlen(record[i]) + 1, hash);
    }
    const char *home = t->job->guest != NULL ? t->job->guest->manifest : NULL;
    return (home != NULL ? dl_hash64(home, strlen(home), hash) : hash) | 1;
}

static bool needs_parts(const struct turn *t)
{
    /* A job that was created suspended owns nothing yet, and one that is over keeps what it has. */
    return t->job->started_ns != 0 || t->job->has_set;
}

static void distrust_parts(struct op_job *job)
{
    job->objects_hash = 0;
    for (int owned = 0; owned < OP_OWNED_COUNT; owned++) {
        bool is_kept = owned == OP_OWNED_TOKEN || job->owned_done[owned] == 0;
        job->owned_done[owned] = is_kept ? job->owned_done[owned] : OP_OWNED_UNKNOWN;
    }
}

/* A job that ran under an earlier operator has its objects already. Applying those of many jobs at once would hold up
 * what is urgent, so they are applied one job after the other. */
static void adopt_objects(struct turn *t)
{
    struct op_job *job = t->job;
    if (job->objects_applied_ns != 0 || job->told_generation != job->generation ||
        t->plan.syncers_ready < t->plan.syncers_wanted || t->plan.syncers_wanted == 0 ||
        job->set.claims[0] != 0) { /* The status may be ahead of the StatefulSet's record of a failover. */
        return;
    }
    int64_t span_ns = DL_MIN((int64_t)t->c->jobs.count * ADOPT_NS, OP_RESYNC_NS - OP_SECOND);
    int64_t delay_ns = (int64_t)(dl_hash64(job->uid, strlen(job->uid), 0) % (uint64_t)span_ns);
    job->objects_applied_ns = t->now_ns - OP_RESYNC_NS + delay_ns;
    job->objects_hash = objects_hash(t);
    for (int owned = 0; owned < OP_OWNED_COUNT; owned++) {
        job->owned_done[owned] = wants_owned(t, (enum op_owned)owned) ? OP_OWNED_UNKNOWN : 0;
    }
    op_controller_wake(t->c, job->key, 0); /* Pods may be created from now on. */
}

static void keep_parts(struct turn *t)
{
    struct op_job *job = t->job;
    if (!needs_parts(t)) {
        return;
    }
    if (t->now_ns < job->objects_due_ns) {
        op_controller_wake(t->c, job->key, job->objects_due_ns);
        return;
    }
    if (job->objects_applied_ns != 0 && t->now_ns - job->objects_applied_ns >= OP_RESYNC_NS) {
        distrust_parts(job);
    }
    adopt_objects(t);
    uint64_t hash = objects_hash(t);
    if (hash == job->objects_hash || !op_turn_parse(t)) {
        return;
    }
    job->objects_hash = hash;
    job->objects_applied_ns = t->now_ns;
    for (int owned = 0; owned < OP_OWNED_COUNT; owned++) {
        if (wants_owned(t, (enum op_owned)owned)) {
            send_owned(t, (enum op_owned)owned);
        } else if (owned >= OP_OWNED_PUBLIC) {
            op_turn_unexpose(t, (enum op_owned)owned);
        }
    }
}

/* --- what is said --- */

static void find_problem(struct turn *t)
{
    struct op_job *job = t->job;
    if (t->has_other_key) {
        char secret[OP_CHILD_NAME_MAX];
        op_owned_name(OP_OWNED_TOKEN, job->name, job->uid, secret);
        op_problem_set(&t->problem, "KeyChanged",
                       "the operator's signing key has changed, so no new learner can join. Restore the key and "
                       "restart the operator. Or suspend the job, wait until it is Suspended, run `kubectl delete "
                       "secret %s` and resume it; that voids its invitations",
                       secret);
        return;
    }
    const struct op_problem *refused[] = {&job->spec_problem, &t->c->key_problem, &job->owned_problem,
                                          &job->admission.problem, &job->pod_problem};
    for (size_t i = 0; i < DL_COUNT_OF(refused); i++) {
        if (refused[i]->reason[0] != 0) {
            t->problem = *refused[i];
            return;
        }
    }
    uint32_t syncers = count_syncers(t);
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        const struct op_held_pod *held = t->bucket->pods[i];
        uint32_t pool = op_wanted_pool_index(&job->wanted, held->pod.pool);
        op_problem_of_pod(&held->pod, held->name, held->pod.kind == OP_LEARNER && t->plan.pools[pool].scavenged > 0,
                          t->wall_ns, &t->problem);
    }
    if (t->wanted.keeps_syncers) {
        op_guest_problem(job->guest, &t->problem);
    }
    op_turn_find_syncer_problem(t);
    if (t->problem.reason[0] == 0 && t->plan.crash_looping > 0 && job->last_words[0] != 0) {
        op_problem_set(&t->problem, "CrashLoop", "%s", job->last_words); /* The pod that showed it may be gone. */
    }
    bool is_late = job->objects_applied_ns != 0 && t->now_ns - job->objects_applied_ns >= SET_SLOW_NS;
    if (syncers < t->plan.syncers_wanted && job->objects_applied_ns != 0 && !is_late) {
        op_controller_wake(t->c, job->key, job->objects_applied_ns + SET_SLOW_NS);
    }
    if (t->problem.reason[0] == 0 && syncers < t->plan.syncers_wanted && is_late &&
        job->owned_done[OP_OWNED_SET] != 0) {
        op_problem_set(&t->problem, "SyncersMissing",
                       "StatefulSet %s-syncer has made %u of %u pods: a quota or an admission policy may refuse them "
                       "(kubectl describe statefulset %s-syncer)",
                       job->name, syncers, t->plan.syncers_wanted, job->name);
    }
    bool is_silent = job->poll_failures >= OP_SILENT_POLLS && !is_heard(t) && t->plan.syncers_wanted > 0 &&
                     t->plan.syncers_ready == t->plan.syncers_wanted;
    if (t->problem.reason[0] == 0 && is_silent) {
        op_problem_set(
            &t->problem, "SyncersUnreachable",
            "the operator cannot ask the syncers for their status, though they are ready: %s (network policies, "
            "or the right to pods/proxy: operator.statusVia of the chart)",
            job->poll_error);
    }
    if (t->problem.reason[0] == 0 && is_heard(t) && !op_job_is_over(t->plan.phase) && job->view.warning[0] != 0) {
        op_problem_set(&t->problem, op_warning_reason(job->view.warning), "%s", job->view.warning);
    }
    if (t->problem.reason[0] == 0) {
        t->problem = job->resize.problem.reason[0] != 0 ? job->resize.problem : job->size_problem;
    }
}

static void tell_changes(struct turn *t, enum op_job_phase phase)
{
    struct op_job *job = t->job;
    if (!job->has_phase || job->phase != phase) {
        bool is_bad = phase == OP_JOB_FAILED;
        op_act_event(t->c, job, is_bad, op_job_phase_name(phase), "Reconcile", "%s", t->plan.message);
    }
    if (t->problem.reason[0] != 0 && strcmp(job->problem, t->problem.reason) != 0) {
        op_act_event(t->c, job, true, t->problem.reason, "Reconcile", "%s", t->problem.message);
    }
}

/* Tells, once for each spec, what of it is accepted and will probably disappoint, with the number that would do. For a
 * job that runs already an earlier process has done so. */
static void tell_advice(struct turn *t)
{
    struct op_job *job = t->job;
    if (job->advised_generation == job->generation || job->spec_problem.reason[0] != 0) {
        return;
    }
    job->advised_generation = job->generation;
    if (job->told_generation == job->generation || !op_turn_parse(t)) {
        return;
    }
    struct dl_spec_warnings advice;
    dl_spec_advise(t->spec, &advice);
    for (uint32_t i = 0; i < advice.count; i++) {
        /* The field stands for the action, since events that differ in their text alone are one series, which
         * keeps the first text. */
        op_act_event(t->c, job, true, "Advice", advice.path[i], "%s", advice.text[i]);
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

/* Writes the status: at once when the phase or the problem is new, else at most every 5 s, so that thousands of jobs do
 * not flood the API server. With many jobs mere progress is written less often still. */
static void write_status(struct turn *t, const struct op_facts *facts)
{
    struct op_job *job = t->job;
    struct dl_err err;
    DL_AUTO_FREE char *text = NULL;
    enum op_job_phase phase = op_facts_phase(facts);
    op_conditions_update(&job->conditions, facts);
    if (job->is_writing) {
        return; /* A write is under way; its answer leads back here. */
    }
    /* A new operator asks the syncers before it reports on a running job: without their word it would
     * report no learners. */
    bool is_first_look =
        job->told_generation == job->generation && job->poll != NULL && job->heard_ns == 0 && job->poll_failures == 0;
    if (is_first_look && !op_job_is_over(phase) && t->problem.reason[0] == 0) {
        return; /* The answer, or the end of the wait for it, leads back here. */
    }
    bool is_news = !job->has_phase || phase != job->phase || strcmp(job->problem, t->problem.reason) != 0;
    uint32_t truths = truths_of(&job->conditions);
    int64_t interval_ns = OP_STATUS_INTERVAL_NS + (truths != job->truths ? 0 : (int64_t)t->c->jobs.count * JOB_PACE_NS);
    int64_t due_ns = job->status_ns != 0 ? job->status_ns + interval_ns : t->now_ns;
    if (!is_news && t->now_ns < due_ns) {
        op_controller_wake(t->c, job->key, due_ns);
        return;
    }
    if (op_status_patch(facts, &job->conditions, job->uid, &text, &err) != DL_OK) {
        dl_warn("status not written job=%s error=\"%s\"", job->key, err.text);
        return;
    }
    uint64_t digest = dl_hash64(text, strlen(text), 0);
    if (digest == job->status_hash) {
        return;
    }
    tell_changes(t, phase);
    job->status_ns = t->now_ns;
    job->truths = truths;
    op_act_status(t->c, job, text, phase, t->problem.reason, digest);
}

/* Describes how the job ended. For a failure it quotes the pod that caused it, since its log is gone by then. */
static void describe_end(struct turn *t)
{
    const struct dl_job_status *view = &t->job->view;
    char *text = t->plan.message;
    size_t size = sizeof t->plan.message;
    if (op_job_is_over(t->plan.phase) && view->shards_heard > 0) {
        snprintf(text, size, "%s after %" PRIu64 " tokens, %" PRIu64 " rounds, step %" PRIu64,
                 op_reason_name(t->plan.reason), view->tokens, view->round, view->step);
    }
    bool is_missed = false;
    for (uint32_t i = 0; i < t->job->wanted.shards; i++) {
        is_missed = is_missed || t->job->shards[i].upload == DL_FINAL_UPLOAD_FAILED;
    }
    const char *note = t->job->export_note[0] != 0 ? t->job->export_note : is_missed ? DL_UPLOAD_MISSED : NULL;
    if (note != NULL && op_job_is_over(t->plan.phase) && t->plan.phase != OP_JOB_FAILED) {
        size_t used = strlen(text);
        snprintf(text + used, size - used, "; %s", note);
    }
    if (t->plan.phase == OP_JOB_FAILED && t->plan.reason != OP_REASON_DEADLINE_EXCEEDED && t->job->last_words[0] != 0) {
        size_t used = strlen(text);
        snprintf(text + used, size - used, ": %s", t->job->last_words);
    }
}

static void say(struct turn *t)
{
    struct op_job *job = t->job;
    find_problem(t);
    if (t->risk == OP_RISK_CERTAIN) {
        op_problem_add_risk(&t->problem);
    }
    describe_end(t);
    char url[OP_URL_MAX];
    bool has_url = op_turn_write_url(t, url);
    uint32_t kept = t->wanted.keeps_syncers ? count_syncers(t) : 0;
    struct op_facts facts = {
        .job = job->name,
        .wanted = &t->wanted,
        .url = has_url ? url : NULL,
        .has_started_syncers = job->has_started_syncers,
        .plan = &t->plan,
        .view = is_heard(t) ? &job->view : NULL,
        .problem = &t->problem,
        .learners_min = job->learners_min,
        .active = (t->bucket != NULL ? t->bucket->count - kept : 0) + (t->spares != NULL ? t->spares->count : 0),
        .generation = job->generation,
        .started_ns = job->started_ns,
        .now_ns = t->wall_ns,
    };
    enum op_job_phase phase = op_facts_phase(&facts);
    if (phase == OP_JOB_SUSPENDED && job->wanted.suspend) {
        job->started_ns = facts.started_ns = 0; /* A resumed job has a new start time. */
    }
    if (op_job_is_over(phase) && job->completed_ns == 0) {
        job->completed_ns = t->wall_ns;
        job->ended_generation = job->generation;
    }
    facts.completed_ns = op_job_is_over(phase) ? job->completed_ns : 0;
    DL_AUTO_FREE char *saved = op_job_is_over(phase) ? op_saved_write_end(job) : op_saved_write(job);
    facts.saved_state = saved;
    write_status(t, &facts);
}

/* --- a job that is over --- */

/* Deleting a job deletes its volumes, and a Failed job has not exported from them yet. */
static void expire_failed(struct turn *t)
{
    struct op_job *job = t->job;
    if (job->spec_problem.reason[0] != 0) {
        return;
    }
    if (op_turn_export(t)) {
        op_act_delete_job(t->c, job);
        return;
    }
    keep_parts(t);
    tell_changes(t, job->phase);
    memcpy(job->problem, t->problem.reason, sizeof job->problem);
}

static void clean_up(struct turn *t)
{
    struct op_job *job = t->job;
    op_planner_free(job->planner); /* A job that is over needs no plan any more. */
    job->planner = NULL;
    dl_status_release(&job->view);
    t->plan.phase = job->phase;
    op_turn_assess_risk(t);
    op_turn_fail_over(t); /* Kept claims still expire. */
    op_turn_keep_spares(t);
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        if (t->bucket->pods[i]->pod.kind != OP_SYNCER) {
            op_act_delete_pod(t->c, job, t->bucket->pods[i], false);
        }
    }
    bool expires = job->ttl_seconds >= 0 && !job->is_deleting;
    int64_t left_ns = job->completed_ns + job->ttl_seconds * OP_SECOND - t->wall_ns;
    if (expires && left_ns <= 0 && job->phase == OP_JOB_FAILED && job->has_started_syncers && job->guest == NULL) {
        expire_failed(t);
        return;
    }
    op_turn_remove_export(t);
    if (!expires) {
        return;
    }
    if (left_ns <= 0) {
        op_act_delete_job(t->c, job);
    } else {
        op_controller_wake(t->c, job->key, t->now_ns + left_ns);
    }
}

/* --- the turn --- */

/* Whether learners' pods have to wait for the syncers'. Where a quota has room for a few pods only, learners without a
 * syncer are of no use. The wait is short, since the server's answer to a learner's pod also tells what keeps the
 * syncers' from being created. */
static bool waits_for_set(const struct turn *t)
{
    int64_t until_ns = t->job->objects_applied_ns + SYNCERS_FIRST_NS;
    bool waits = count_syncers(t) < t->job->wanted.shards && t->now_ns < until_ns;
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
    op_saved_load(job);
    uint32_t count = t->bucket != NULL ? t->bucket->count : 0;
    DL_AUTO_FREE struct op_instance *instances = calloc(count + 1, sizeof *instances);
    if (instances == NULL) {
        return false;
    }
    if (!job->wanted.suspend && job->started_ns == 0) {
        job->started_ns = t->wall_ns;
    }
    job->wanted.started_ns = job->started_ns;
    job->wanted.capacity_changes = t->c->capacity_changes;
    /* Learners need the token and the spec. Their syncers' addresses are DNS names, known before
     * anybody listens there. */
    t->has_other_key = job->guest == NULL && op_token_check_key(t->c, job);
    bool has_token = job->guest != NULL || (job->owned_done[OP_OWNED_TOKEN] != 0 && !t->has_other_key);
    bool lacks_syncers = count_syncers(t) < job->wanted.shards;
    job->wanted.endpoints_known = has_token && job->owned_done[OP_OWNED_SPEC] != 0 && !waits_for_set(t) &&
                                  !(lacks_syncers && job->admission.holds_starts);
    t->wanted = job->wanted;
    t->wanted.endpoints_known = job->wanted.endpoints_known && !op_turn_awaits_spares(t);
    t->wanted.needs_quota = lacks_syncers && job->admission.needs_quota;
    t->wanted.evaluator = job->wanted.evaluator && job->owned_done[OP_OWNED_OUTPUT] != 0; /* It mounts that claim. */
    if (job->guest != NULL) {
        op_guest_restrict(job->guest, &t->wanted);
    } else if (is_heard(t)) {
        t->wanted.remote_learners = job->view.remote;
    }
    op_turn_assess_risk(t);
    t->wanted.holds_learners = t->risk != OP_RISK_NONE;
    observe(t, instances);
    count = op_instances_join(instances, count, t->wall_ns);
    op_turn_add_spares(t, instances, count);
    note_last_words(t);
    op_progress_read(job, t->bucket, t->now_ns, &progress);
    if (job->guest != NULL) {
        find_guest_end(t, &progress);
    }
    op_plan_make(job->planner, &t->wanted, &progress, instances, count, t->wall_ns, &t->plan);
    if (!progress.finishing && t->plan.phase != OP_JOB_FINISHING && !op_job_is_over(t->plan.phase)) {
        job->trained_budget = job->budget;
    }
    return true;
}

static bool is_raised(uint64_t before, uint64_t now)
{
    return before != 0 && (now == 0 || now > before);
}

/* Whether the spec asks a job that is over to go on. An edit of a finished job's TTL, say, does not. */
static bool is_continued(const struct op_job *job)
{
    bool is_edited = job->generation > job->ended_generation;
    if (job->phase == OP_JOB_FAILED) {
        return is_edited;
    }
    bool has_more = is_raised(job->trained_budget.tokens, job->budget.tokens) ||
                    is_raised(job->trained_budget.rounds, job->budget.rounds);
    bool is_wanted = job->phase == OP_JOB_STOPPED ? is_edited && (has_more || job->wanted.suspend) : has_more;
    return is_wanted && job->guest == NULL && job->spec_problem.reason[0] == 0;
}

static void turn_of_job(struct turn *t)
{
    struct op_job *job = t->job;
    if (job->is_leaving) {
        return;
    }
    op_turn_find_set(t);
    if (job->is_settled && !job->is_deleting && is_continued(job)) {
        op_act_event(t->c, job, false, "Resumed", "Reconcile", "the spec changed, so the job resumes from its state");
        op_store_reopen(job);
    }
    if (job->is_settled) {
        clean_up(t);
        return;
    }
    if (job->spec_problem.reason[0] != 0) {
        t->wanted = job->wanted;
        t->plan = (struct op_plan){.phase = job->has_phase ? job->phase : OP_JOB_PENDING, .next_ns = INT64_MAX};
        snprintf(t->plan.message, sizeof t->plan.message, "%.*s", OP_PLAN_TEXT_MAX - 1, job->spec_problem.message);
        say(t);
        return;
    }
    if (!job->has_replicas && !job->is_filling) {
        op_act_fill_replicas(t->c, job);
    }
    op_progress_poll(t->c, job, t->now_ns);
    if (!plan(t)) {
        op_controller_wake(t->c, job->key, t->now_ns + OP_SECOND);
        return;
    }
    op_token_fetch_key(t->c);
    if (t->c->key_state == OP_KEY_UNKNOWN) {
        op_controller_wake(t->c, job->key, DL_MAX(t->c->key_due_ns, t->now_ns + OP_SECOND));
    }
    job->has_trained = job->has_trained || job->view.round > 0;
    op_turn_export_before_end(t);
    op_turn_maintain_syncers(t);
    keep_parts(t);
    op_turn_check_admission(t, count_syncers(t));
    op_turn_check_route(t);
    op_turn_carry_out(t);
    op_turn_keep_spares(t);
    say(t);
    tell_advice(t);
    if (t->plan.next_ns != INT64_MAX) {
        op_controller_wake(t->c, job->key, t->now_ns + DL_MAX(t->plan.next_ns - t->wall_ns, INT64_C(0)));
    }
    if (t->plan.syncers_ready > 0 && !op_job_is_over(t->plan.phase)) {
        op_controller_wake(t->c, job->key, DL_MAX(job->poll_due_ns, t->now_ns + OP_SETTLE_NS));
    }
}

void op_turn(struct op_controller *c, const char *job_key)
{
    struct turn t = {.c = c, .job = op_store_job(c, job_key)};
    if (t.job == NULL) {
        return;
    }
    t.bucket = op_store_bucket(c, t.job->uid);
    t.spares = op_map_get(&c->spares, t.job->uid);
    t.now_ns = op_loop_now_ns(c->loop);
    t.wall_ns = dl_wall_ns();
    turn_of_job(&t);
    dl_spec_free(t.spec);
}
