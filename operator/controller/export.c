/* Drives the final export of a job (operator/render/export_pod.h). Its progress is read from the pods alone, so a
 * new operator continues where the last one stopped. */
#include "operator/controller/export.h"

#include <stdio.h>
#include <string.h>

#include "common/mem.h"
#include "operator/controller/cache.h"
#include "operator/controller/context.h"
#include "operator/controller/deletion.h"
#include "operator/controller/progress.h"
#include "operator/controller/request.h"
#include "operator/controller/sizing.h"
#include "operator/render/export_pod.h"

#define POLL_NS OP_SECOND /* Exports are rare, so a job looks at its export pods instead of being woken by them. */

static struct op_held_pod *find_pod(const struct turn *t, uint32_t index)
{
    char name[OP_CHILD_NAME_MAX], key[OP_KEY_MAX];
    op_export_pod_name(t->job->name, index, t->job->wanted.shards, name);
    struct op_held_pod *held =
        op_key_write(key, t->job->namespace, name) ? op_map_get(&t->c->cache->export_pods, key) : NULL;
    return held != NULL && strcmp(held->pod.job_uid, t->job->uid) == 0 ? held : NULL;
}

static void after_export_pod(struct op_controller *c, struct op_job *job, const struct op_pending *action,
                             const struct op_result *result)
{
    char key[OP_KEY_MAX];
    bool is_ours = op_key_write(key, job->namespace, action->name) && op_map_get(&c->cache->export_pods, key) != NULL;
    if (result->rc != DL_OK && !(result->rc == DL_EEXISTS && is_ours) && !op_sizing_learn(job, true, action, result)) {
        op_request_problem(result, action->name, &job->retries[OP_RETRY_EXPORT].problem);
        job->retries[OP_RETRY_EXPORT].due_ns = op_loop_now_ns(c->loop) + OP_ASK_AGAIN_NS;
    }
}

static void create_pod(struct turn *t, uint32_t index, const struct op_pod *const *pods)
{
    struct op_job *job = t->job;
    char name[OP_CHILD_NAME_MAX];
    struct dl_err err;
    DL_AUTO_FREE char *text = NULL;
    const struct op_render render = {.spec = t->spec,
                                     .job_uid = job->uid,
                                     .options = &t->c->options.render,
                                     .has_succeeded = t->plan.phase == OP_JOB_SUCCEEDED,
                                     .claim = op_failover_term(job->failover_core, index).fallback,
                                     .range_violations =
                                         job->record.job.syncer_violations | job->sizing->export_violations};
    op_export_pod_name(job->name, index, job->wanted.shards, name);
    job->retries[OP_RETRY_EXPORT].due_ns = t->now_ns + POLL_NS;
    if (op_render_export_pod(&render, index, (uint64_t)job->generation, pods, &text, &err) == DL_OK) {
        op_request(t->c, job, OP_CREATE, &op_res_pods, name, text,
                   (struct op_pending){.done = after_export_pod, .known_violations = job->sizing->export_violations});
    } else {
        op_problem_set(&job->retries[OP_RETRY_EXPORT].problem, OP_PROBLEM_INVALID_SPEC, "%s", err.text);
    }
}

/* A failure stays in the job's status during the retry. What merely keeps a pod from starting is
 * shown while it lasts. */
static void note_problem(struct turn *t, const struct op_held_pod *held)
{
    if (held->pod.phase == OP_POD_FAILED) {
        char text[OP_CONDITION_MESSAGE_MAX];
        op_cache_write_end(held, text, sizeof text);
        op_problem_set(&t->job->retries[OP_RETRY_EXPORT].problem, OP_PROBLEM_EXPORT_FAILED,
                       "%s (the volumes are kept and it is retried)", text);
    }
    op_problem_of_pod(&held->pod, &held->events, held->name, false, t->wall_ns, &t->problem);
    op_deletion_note_stranded(t, held);
}

/* Empty volumes are a loss, and so a failure, if the job is known to have trained. */
static bool has_found_nothing(const struct turn *t, const struct op_pod *writer)
{
    return !t->job->progress->has_trained && t->plan.phase != OP_JOB_SUCCEEDED &&
           strstr(writer->message, DL_EXPORT_NO_WEIGHTS) != NULL;
}

bool op_export_advance(struct turn *t)
{
    struct op_job *job = t->job;
    uint32_t shards = job->wanted.shards;
    struct op_held_pod *held[DL_SPEC_SHARDS_MAX + 1] = {NULL};
    const struct op_pod *pods[DL_SPEC_SHARDS_MAX + 1] = {NULL};
    for (uint32_t i = 0; i <= shards; i++) {
        held[i] = find_pod(t, i);
        pods[i] = held[i] != NULL ? &held[i]->pod : NULL;
    }
    t->is_exporting = true;
    const struct op_pod *writer = pods[shards];
    if (writer != NULL && writer->has_ended && !writer->is_leaving &&
        (writer->code == 0 || has_found_nothing(t, writer))) {
        if (job->export->note[0] == 0 && strstr(writer->message, DL_EXPORT_BESIDE) != NULL) {
            snprintf(job->export->note, sizeof job->export->note, "%s", writer->message);
            op_job_event(t->c, job, true, "ExportedToSubfolder", "Export", "%s", job->export->note);
        }
        return true;
    }
    bool may_create = t->now_ns >= job->retries[OP_RETRY_EXPORT].due_ns;
    for (uint32_t i = 0; i < shards; i++) { /* A reader must mount the claim on which a failover settles. */
        may_create = may_create && !op_term_is_trial(op_failover_term(job->failover_core, i));
    }
    for (uint32_t i = 0; i <= shards; i++) {
        enum op_export_step step = op_export_step(pods, shards, i, (uint64_t)job->generation, t->wall_ns);
        if (held[i] != NULL) {
            note_problem(t, held[i]);
            op_deletion_free_stranded(t, held[i]);
        }
        if (step == OP_EXPORT_DELETE) {
            op_deletion_ask(t->c, job, held[i], false);
        } else if (step == OP_EXPORT_CREATE && may_create && op_sizing_parse(t)) {
            create_pod(t, i, pods);
        }
    }
    t->problem = t->problem.kind != OP_PROBLEM_NONE ? t->problem : job->retries[OP_RETRY_EXPORT].problem;
    op_controller_wake(t->c, job->key, t->now_ns + POLL_NS);
    return false;
}

void op_export_remove(struct turn *t)
{
    t->job->retries[OP_RETRY_EXPORT].problem.kind = OP_PROBLEM_NONE;
    for (uint32_t i = 0; t->c->cache->export_pods.count > 0 && i <= t->job->wanted.shards; i++) {
        struct op_held_pod *held = find_pod(t, i);
        if (held != NULL) {
            op_deletion_ask(t->c, t->job, held, false);
        }
    }
}

void op_export_before_end(struct turn *t)
{
    bool has_weights = t->plan.phase == OP_JOB_SUCCEEDED || t->plan.phase == OP_JOB_STOPPED ||
                       (t->plan.phase == OP_JOB_FAILED && t->plan.reason == OP_REASON_SCRIPT_FAILED);
    if (t->job->guest != NULL || !has_weights) {
        op_export_remove(t);
    } else if (!op_export_advance(t)) {
        t->plan.phase = OP_JOB_FINISHING;
        snprintf(t->plan.message, sizeof t->plan.message, "exporting the weights to the claim %s%s", t->job->name,
                 op_owned_kinds[OP_OWNED_OUTPUT].suffix);
    }
}

void op_export_forget(struct op_job *job)
{
    job->export->note[0] = 0;
}
