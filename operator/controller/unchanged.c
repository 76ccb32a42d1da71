/* Updates the observed generation of a job that is over, and restores its chosen shards (see unchanged.h). */
#include "operator/controller/unchanged.h"

#include "common/mem.h"
#include "operator/controller/life.h"
#include "operator/controller/request.h"
#include "operator/controller/shape.h"
#include "operator/controller/status.h"

bool op_unchanged_on_status(struct op_job *job, const cJSON *status)
{
    int64_t generation = (int64_t)dl_json_u64(status, "observedGeneration", 0);
    if (generation == job->unchanged->observed_generation) {
        return false;
    }
    job->unchanged->observed_generation = generation;
    op_retry_reset(&job->retries[OP_RETRY_GENERATION]);
    return job->life->is_settled;
}

/* The version keeps a late request from overwriting the status of a job that has resumed. */
static void write_generation(struct turn *t)
{
    struct op_job *job = t->job;
    DL_AUTO_FREE char *text =
        op_status_patch_generation(&job->status->conditions, job->life->ended_generation, job->resource_version);
    op_request(t->c, job, OP_PATCH_STATUS, &op_res_jobs, job->name, text, (struct op_pending){0});
}

/* The spec is written only after the status. A new operator would take two unreported generations for an edit. */
void op_unchanged_keep(struct turn *t)
{
    struct op_job *job = t->job;
    if (job->unchanged->observed_generation < job->life->ended_generation) {
        if (op_retry_take(t->c, job, OP_RETRY_GENERATION, OP_ASK_AGAIN_NS)) {
            write_generation(t);
        }
    } else if (job->record.job.setup.stage == OP_SETUP_DONE) {
        (void)op_shape_publish(t->c, job);
    }
}
