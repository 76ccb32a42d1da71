/* Words and records the ends of pods (see ends.h). */
#include "operator/controller/ends.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "common/exit_codes.h"
#include "common/mem.h"
#include "common/text/time_text.h"
#include "operator/controller/proven.h"
#include "operator/controller/workers.h"
#include "operator/reconcile/end_reasons.h"
#include "operator/reconcile/storage_problem.h"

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

/* A container that fails its liveness probe looks like any other that was killed. Only an event tells them apart. */
static bool has_failed_probe(const struct op_held_pod *held)
{
    return strcmp(held->events.warning_reason, "Unhealthy") == 0 && strstr(held->events.warning, "Readiness") == NULL &&
           held->pod.reason[0] == 0 && !held->pod.is_out_of_memory && !op_end_is_crash(OP_END_EXIT, held->pod.code);
}

static void write_cause(const struct op_held_pod *held, char out[OP_CONDITION_MESSAGE_MAX])
{
    const struct op_pod *pod = &held->pod;
    char cause[OP_POD_REASON_MAX + 32];
    if (pod->reason[0] != 0 || !pod->has_ended) {
        snprintf(cause, sizeof cause, "%s", pod->reason[0] != 0 ? pod->reason : "the kubelet gives no reason");
    } else {
        snprintf(cause, sizeof cause, "%s%sexit code %d", pod->exit_reason, pod->exit_reason[0] != 0 ? ", " : "",
                 pod->code);
    }
    const char *detail = has_failed_probe(held) ? held->events.warning : pod->message;
    struct op_problem text;
    op_problem_set(&text, OP_PROBLEM_NONE, "%s%s%s", cause, detail[0] != 0 ? ": " : "", detail);
    memcpy(out, text.message, OP_CONDITION_MESSAGE_MAX);
}

static void explain(const struct turn *t, const struct op_held_pod *held, char out[OP_CONDITION_MESSAGE_MAX])
{
    if (held->start.is_stuck) {
        op_pod_start_explain(&held->pod, &held->events, held->name, t->wall_ns, out, OP_CONDITION_MESSAGE_MAX);
        return;
    }
    struct op_problem text;
    write_cause(held, out);
    op_problem_set(&text, OP_PROBLEM_NONE, "pod %s on node %s: %s", held->name, held->pod.node, out);
    memcpy(out, text.message, OP_CONDITION_MESSAGE_MAX);
}

/* `cause` NULL: the pod shows it. */
static void note_end(const struct turn *t, const struct op_held_pod *held, const char *cause)
{
    if (held->pod.kind != OP_LEARNER || (cause == NULL && is_echo(t, &held->pod))) {
        return;
    }
    char time[DL_TIME_TEXT_MAX], text[OP_CONDITION_MESSAGE_MAX];
    if (cause != NULL) {
        snprintf(text, sizeof text, "pod %s on node %s: %s", held->name, held->pod.node, cause);
    } else {
        explain(t, held, text);
    }
    snprintf(t->job->ends->last_end, sizeof t->job->ends->last_end, "%.20s %.360s", dl_time_text(t->wall_ns, 0, time),
             text);
    if (cause == NULL && !held->start.is_stuck) {
        write_cause(held, text);
    }
    op_outcome_add_loss(&t->job->ends->outcome, held->pod.id, held->pod.node, cause != NULL ? cause : text,
                        (uint64_t)(t->wall_ns / OP_SECOND));
}

/* The error of a template that is no longer started cannot explain what the job does next. */
static bool is_superseded(const struct op_job *job, const struct op_pod *pod)
{
    return op_workers_is_edited(job, pod) && !op_proven_matches(job, pod);
}

void op_ends_observe(const struct turn *t, const struct op_held_pod *held, const struct op_instance *instance)
{
    const struct op_pod *pod = &held->pod;
    bool is_fault =
        instance->is_rejected || instance->end == OP_END_STUCK || op_end_is_crash(instance->end, instance->code);
    bool is_failure = (instance->state == OP_ENDED && is_fault) || pod->restarts > held->restarts_told;
    is_failure = is_failure && !is_superseded(t->job, pod);
    if (pod->kind == OP_LEARNER && is_failure && held->deleted_ns == 0 && !is_echo(t, pod)) {
        explain(t, held, t->job->record.edit.last.failure);
    } else if (pod->kind == OP_EVALUATOR && is_failure && held->deleted_ns == 0) {
        explain(t, held, t->job->record.edit.last.evaluator_failure);
    }
}

static void tell_end(const struct turn *t, const struct op_held_pod *held, bool is_warning, const char *reason,
                     const char *action)
{
    char text[OP_CONDITION_MESSAGE_MAX];
    if (held->start.is_stuck || has_failed_probe(held) || !held->pod.has_ended) {
        explain(t, held, text);
    } else {
        op_cache_write_end(held, text, sizeof text);
    }
    op_job_event(t->c, t->job, is_warning, reason, action, "%s", text);
    note_end(t, held, NULL);
}

static bool is_half_placed(const struct turn *t, const struct op_pod *pod)
{
    bool is = false;
    for (uint32_t i = 0; i < t->bucket->count; i++) {
        const struct op_pod *other = &t->bucket->pods[i]->pod;
        is = is || (other->kind == OP_LEARNER && other->id == pod->id && other->incarnation == pod->incarnation &&
                    other->is_unschedulable && !other->is_nominated);
    }
    return is;
}

/* The other pods of its learner leave too, but their nodes are not to blame. */
static void tell_broken_gpu(const struct turn *t, const struct op_held_pod *held)
{
    const char *reason = op_reason_name(OP_REASON_GPU_BROKEN);
    if (op_pod_gpu_fault(&held->pod, op_map_get(&t->c->cache->nodes, held->pod.node)) != OP_GPU_SOUND) {
        op_job_event(t->c, t->job, true, reason, "Stop", "%s leaves node %s, where Kubernetes reports a broken GPU",
                     held->name, held->pod.node);
        note_end(t, held, reason);
    }
}

void op_ends_tell_removal(const struct turn *t, const struct op_change *change, const struct op_held_pod *held)
{
    const struct op_pod *pod = &held->pod;
    if (held->deleted_ns != 0 || pod->is_leaving) {
        return; /* An event has said so before. */
    }
    bool has_ended = pod->phase == OP_POD_SUCCEEDED || pod->phase == OP_POD_FAILED || pod->is_done ||
                     change->reason == OP_REASON_NONE;
    bool is_clean = pod->phase == OP_POD_SUCCEEDED || (pod->phase == OP_POD_RUNNING && pod->is_done && pod->code == 0);
    if (held->start.is_stuck) {
        tell_end(t, held, true, "StartFailed", "Replace");
    } else if (change->type != OP_FORGET || !has_ended) {
        const char *reason = op_reason_name(change->reason);
        if (change->reason == OP_REASON_GPU_BROKEN) {
            tell_broken_gpu(t, held);
            return;
        }
        op_job_event(t->c, t->job, change->reason == OP_REASON_NODE_LOST, reason, "Stop", "%s is asked to stop (%s)",
                     held->name, reason);
        if (held->wait.nominated_ns != 0 && pod->pods > 1 &&
            (is_half_placed(t, pod) || (change->reason == OP_REASON_GANG_BROKEN && t->wanted.is_quota_full))) {
            op_job_event(t->c, t->job, true, "EvictedInVain", "Stop",
                         "%s has evicted other pods, but the rest of its learner found no room. Set gang.scheduler in "
                         "pool %s, or give its template a priority class with preemptionPolicy: Never",
                         held->name, pod->pool);
        }
        if (change->reason == OP_REASON_NODE_LOST || change->reason == OP_REASON_NODE_TERMINATING ||
            change->reason == OP_REASON_NOT_JOINED) {
            note_end(t, held, reason);
        }
    } else if (!is_clean || pod->reason[0] != 0) {
        tell_end(t, held, true, pod->reason[0] != 0 ? pod->reason : "Ended", "Replace");
    } else if (pod->kind == OP_LEARNER && t->plan.phase == OP_JOB_RUNNING && !t->is_finishing) {
        tell_end(t, held, false, "Exited", "Replace");
    }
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
        const char *reason = pod->reason[0] != 0 ? pod->reason : "Deleted";
        note_end(t, held, reason);
        op_job_event(t->c, t->job, false, reason, "Replace", "%s is taken away%s%s%s", held->name,
                     pod->node[0] != 0 ? " from node " : "", pod->node,
                     pod->is_disrupted ? "" : ": somebody deletes it");
    }
}

/* A container that the kubelet restarts in place, such as a hung learner's, would leave no trace in the job. */
static void tell_restarts(const struct turn *t)
{
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        struct op_held_pod *held = t->bucket->pods[i];
        const struct op_pod *pod = &held->pod;
        bool is_failure = pod->kind == OP_LEARNER || pod->is_out_of_memory || op_end_is_crash(OP_END_EXIT, pod->code);
        bool is_removed = held->deleted_ns != 0 || held->is_told; /* The kubelet may still restart it. */
        if (pod->restarts > held->restarts_told && is_failure && !is_removed) {
            tell_end(t, held, true, "Restarted", "Restart");
        }
        held->restarts_told = pod->restarts;
    }
}

void op_ends_tell(const struct turn *t)
{
    t->job->ends->restarts += t->plan.restarts;
    tell_leaving(t);
    tell_restarts(t);
}

static void keep_last_words(struct op_job *job, const struct op_held_pod *held)
{
    op_cache_write_end(held, job->record.edit.last.error, sizeof job->record.edit.last.error);
    free(job->ends->last_output);
    job->ends->last_output = held->output != NULL ? strdup(held->output) : NULL;
}

void op_ends_note_last_words(const struct turn *t)
{
    struct op_job *job = t->job;
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        const struct op_pod *pod = &t->bucket->pods[i]->pod;
        const struct op_end_reason *known = op_end_reason_find(pod->reason, pod->message);
        bool is_over_limit = pod->is_out_of_memory || (known != NULL && known->end == OP_END_OVER_LIMIT);
        bool is_failure = pod->has_ended && !pod->is_up && (is_over_limit || op_end_is_crash(OP_END_EXIT, pod->code));
        bool is_final = !pod->is_leaving && (pod->code == DL_EXIT_USAGE || pod->code == DL_EXIT_REFUSED);
        if (!pod->is_up && op_missing_state(pod) != OP_PROBLEM_NONE) { /* The cause, should the learners give up. */
            keep_last_words(job, t->bucket->pods[i]);
            return;
        }
        if (is_failure && !is_superseded(job, pod) && !pod->is_evaluator_script &&
            (is_final || !job->record.edit.last.is_error_final) && !is_echo(t, pod)) {
            keep_last_words(job, t->bucket->pods[i]);
            job->record.edit.last.is_error_final = is_final;
        }
    }
}

void op_ends_init(struct op_job *job, const cJSON *status)
{
    const cJSON *learners = dl_json_member(status, "learners");
    job->ends->restarts = dl_json_u64(learners, "restarts", 0);
    snprintf(job->ends->last_end, sizeof job->ends->last_end, "%s", dl_json_text(learners, "lastEnd", ""));
    op_outcome_parse(dl_json_member(status, "outcome"), &job->ends->outcome);
    job->ends->last_output = job->ends->outcome.output[0] != 0 ? strdup(job->ends->outcome.output) : NULL;
    while (op_outcome_next_warning(&job->ends->outcome, &job->ends->told) != NULL) { /* These have had their events. */
    }
}

void op_ends_release(struct op_job *job)
{
    free(job->ends->last_output);
    op_outcome_release(&job->ends->outcome);
}

struct op_usage *op_ends_usage(const struct op_job *job)
{
    return &job->ends->outcome.usage;
}

void op_ends_update_outcome(const struct turn *t, const struct op_facts *facts, const struct op_conditions *conditions)
{
    struct op_job_ends *ends = t->job->ends;
    bool was_at_rest = ends->outcome.is_at_rest;
    op_facts_update_outcome(facts, conditions, &ends->outcome);
    if (was_at_rest && !ends->outcome.is_at_rest) { /* New learners repeat the warnings that still hold. */
        op_outcome_forget_warnings(&ends->outcome);
    }
    const char *provenance = op_job_record_provenance(&t->job->record);
    if (provenance != NULL && op_job_is_over(t->plan.phase)) { /* The message may have no room for it. */
        const struct dl_warning warning = dl_warning_of("", provenance, (uint64_t)(t->wall_ns / OP_SECOND), false);
        op_outcome_add_warning(&ends->outcome, &warning);
    }
    for (const struct dl_warning *warning; (warning = op_outcome_next_warning(&ends->outcome, &ends->told)) != NULL;) {
        char action[32], line[DL_WARNING_LINE_MAX];
        /* Events that differ in their text alone are one series, which keeps the first text. */
        snprintf(action, sizeof action, "Warn%" PRIx64, warning->key);
        op_job_event(t->c, t->job, true, warning->is_audit ? "AuditWarning" : "LearnerWarning", action, "%s",
                     dl_warning_line(warning->site, warning->text, line));
    }
}
