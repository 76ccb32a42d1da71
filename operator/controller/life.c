/* Where a job is in its life (see life.h). */
#include "operator/controller/life.h"

#include <inttypes.h>
#include <stdio.h>
#include <string.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/text/time_text.h"
#include "operator/controller/request.h"

/* Returns a number above every incarnation that an earlier process may have given, whose pods may be gone. A learner
 * gets less than one incarnation a second, so the seconds of the job's life are above all of them. */
static uint64_t incarnation_base(const struct op_job *job)
{
    if (job->guest != NULL || job->record.job.has_found_claims) { /* The syncers also remember earlier jobs. */
        return (uint64_t)(dl_wall_ns() / OP_SECOND);
    }
    int64_t created_ns = job->life->created_ns;
    return job->life->has_phase && created_ns != 0
               ? (uint64_t)DL_MAX((dl_wall_ns() - created_ns) / OP_SECOND, INT64_C(0))
               : 0;
}

static bool phase_read(const char *name, enum op_job_phase *out)
{
    for (int i = 0; i < DL_JOB_PHASE_COUNT; i++) {
        if (strcmp(name, op_job_phase_name((enum op_job_phase)i)) == 0) {
            *out = (enum op_job_phase)i;
            return true;
        }
    }
    return false;
}

void op_life_choose_incarnations(struct op_job *job)
{
    job->life->incarnation_base = incarnation_base(job);
}

void op_life_read(struct op_job *job, const cJSON *object)
{
    struct op_job_life *life = job->life;
    const cJSON *status = dl_json_member(object, "status");
    life->created_ns = dl_time_or_zero(dl_json_text(dl_json_member(object, "metadata"), "creationTimestamp", ""));
    life->started_ns = dl_time_or_zero(dl_json_text(status, "startTime", ""));
    life->completed_ns = dl_time_or_zero(dl_json_text(status, "completionTime", ""));
    life->has_phase = phase_read(dl_json_text(status, "phase", ""), &life->phase);
    life->is_settled = life->has_phase && life->completed_ns != 0 && op_job_is_over(life->phase);
    life->reported_rounds = dl_json_u64(dl_json_member(status, "syncer"), "round", 0);
    life->ended_generation = (int64_t)dl_json_u64(status, "observedGeneration", 0);
    life->told_generation = life->has_phase && life->phase == OP_JOB_RUNNING ? life->ended_generation : 0;
}

void op_life_on_spec(struct op_job *job, const cJSON *object)
{
    op_retry_reset(&job->retries[OP_RETRY_REPLICAS]);
    job->life->replicas = op_replicas_decide(object);
}

void op_life_skip_unchanged(struct op_job *job)
{
    struct op_job_life *life = job->life;
    if (life->completed_ns != 0 && job->generation == life->ended_generation + 1 &&
        job->spec_digest == job->record.attempt.ended_digest) {
        life->ended_generation = job->generation;
    }
}

bool op_life_rolls(const struct op_job *job)
{
    return job->update_strategy == DL_UPDATE_ROLLING || job->update_strategy == DL_UPDATE_AUTO;
}

void op_life_start(struct op_job *job, int64_t wall_ns)
{
    if (!job->wanted.suspend && job->life->started_ns == 0) {
        job->life->started_ns = wall_ns;
    }
}

void op_life_on_phase(struct op_job *job, enum op_job_phase phase, int64_t wall_ns)
{
    /* A rollback suspends the job too, but must not move its deadline. */
    if (phase == OP_JOB_SUSPENDED && job->wanted.suspend && !job->wanted.rolls_back &&
        !job->record.job.is_rolled_back) {
        job->life->started_ns = 0; /* A resumed job has a new start time. */
    }
    if (op_job_is_over(phase) && job->life->completed_ns == 0) {
        job->life->completed_ns = wall_ns;
        job->life->ended_generation = job->generation;
        job->record.attempt.ended_digest = job->spec_digest;
        if (phase == OP_JOB_FAILED && job->record.attempt.tried_edit != 0 &&
            job->record.attempt.tried_edit != job->wanted.edit) {
            job->life->ended_generation--; /* A fix that came while the job was failing resumes it. */
            job->record.attempt.ended_digest = 0;
        }
    }
    if (phase != OP_JOB_FINISHING && !op_job_is_over(phase)) {
        job->record.attempt.tried_edit = job->wanted.edit;
    }
}

void op_life_on_written(struct op_job *job, enum op_job_phase phase)
{
    job->life->phase = phase;
    job->life->has_phase = true;
    job->life->is_settled = op_job_is_over(phase);
}

void op_life_reopen(struct op_job *job)
{
    job->life->is_settled = false;
    job->life->completed_ns = 0;
    job->life->started_ns = job->life->phase == OP_JOB_FAILED ? job->life->started_ns : 0;
    op_life_choose_incarnations(job);
}

bool op_life_is_continued(const struct op_job *job)
{
    const struct op_resumption now = {.phase = job->life->phase,
                                      .budget = job->budget,
                                      .is_edited = job->generation > job->life->ended_generation,
                                      .is_valid = job->spec_problem.kind == OP_PROBLEM_NONE,
                                      .is_suspended = job->wanted.suspend,
                                      .is_guest = job->guest != NULL};
    return op_job_record_resumes(&job->record, &now);
}

static void after_fill(struct op_controller *c, struct op_job *job, const struct op_pending *action,
                       const struct op_result *result)
{
    struct op_job_life *life = job->life;
    struct op_retry *retry = &job->retries[OP_RETRY_REPLICAS];
    op_retry_reset(retry);
    if (result->rc == DL_OK || result->rc == DL_ENOTFOUND) {
        life->replicas.step = action->generation == job->generation ? OP_REPLICAS_KEEP : life->replicas.step;
    } else if (result->rc == DL_ECONFLICT) { /* The watch will show the newer version. */
        retry->due_ns = op_loop_now_ns(c->loop) + OP_SECOND / 4;
    } else {
        op_request_problem(result, "spec.learners.replicas", &retry->problem);
        retry->due_ns = op_loop_now_ns(c->loop) + OP_ASK_AGAIN_NS;
    }
}

void op_life_fill_replicas(struct op_controller *c, struct op_job *job)
{
    const struct op_replicas replicas = job->life->replicas;
    if (replicas.step == OP_REPLICAS_KEEP || !op_retry_take(c, job, OP_RETRY_REPLICAS, OP_ASK_AGAIN_NS)) {
        return;
    }
    char text[320], sum[16] = "null", spec[64] = "";
    if (replicas.step == OP_REPLICAS_DERIVE) {
        snprintf(sum, sizeof sum, "\"%u\"", replicas.pool_sum);
        snprintf(spec, sizeof spec, ",\"spec\":{\"learners\":{\"replicas\":%u}}", replicas.pool_sum);
    }
    /* The version keeps this from overwriting a value that the owner has set meanwhile. */
    snprintf(text, sizeof text,
             "{\"metadata\":{\"uid\":\"%s\",\"resourceVersion\":\"%s\",\"annotations\":{\"" OP_ANNOTATION_POOL_SUM
             "\":%s}}%s}",
             job->uid, job->resource_version, sum, spec);
    op_request(c, job, OP_PATCH, &op_res_jobs, job->name, text,
               (struct op_pending){.done = after_fill, .retry = OP_RETRY_REPLICAS});
}

static void after_end(struct op_controller *c, struct op_job *job, const struct op_pending *action,
                      const struct op_result *result)
{
    (void)action;
    if (result->rc != DL_OK && result->rc != DL_ENOTFOUND) {
        job->life->is_deleting = false;
        op_controller_wake(c, job->key, op_loop_now_ns(c->loop) + OP_ASK_AGAIN_NS);
    }
}

void op_life_delete_job(struct op_controller *c, struct op_job *job)
{
    job->life->is_deleting = true;
    op_job_event(c, job, false, "Expired", "Delete", "deleted %" PRId64 " s after its end", job->ttl_seconds);
    struct op_delete_options options = {.uid = job->uid, .grace_seconds = -1, .propagation = "Background"};
    op_request(c, job, OP_DELETE, &op_res_jobs, job->name, NULL,
               (struct op_pending){.done = after_end, .deletion = &options});
}
