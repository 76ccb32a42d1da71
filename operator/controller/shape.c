/* Applies the chosen shards and fragments to a job's spec, and writes them into it (see shape.h). */
#include "operator/controller/shape.h"

#include "common/mem.h"
#include "operator/controller/request.h"

void op_shape_on_spec(struct op_job *job, const cJSON *object)
{
    const cJSON *spec = dl_json_member(object, "spec");
    job->shape->lacks_shards = dl_json_member(dl_json_member(spec, "syncer"), "shards") == NULL;
    job->shape->lacks_fragments = dl_json_member(dl_json_member(spec, "sync"), "fragments") == NULL;
    /* Without a status, the operator cannot have written them yet. */
    job->record.job.chooses_shards =
        job->record.job.chooses_shards && (job->shape->lacks_shards || dl_json_member(object, "status") != NULL);
    op_retry_reset(&job->retries[OP_RETRY_SHAPE]);
}

static bool misses_shards(const struct op_job *job)
{
    return job->record.job.shards != 0 && job->shape->lacks_shards;
}

static bool misses_fragments(const struct op_job *job)
{
    return job->record.job.fragments != 0 && job->shape->lacks_fragments;
}

enum dl_rc op_shape_parse(const struct op_job *job, struct dl_spec **out, struct dl_err *err)
{
    enum dl_rc rc = dl_spec_parse_stored(job->manifest, job->manifest_size, "the job", out, err);
    if (rc == DL_OK && (misses_shards(job) || misses_fragments(job))) {
        struct dl_spec *spec = *out;
        spec->syncer.shards = misses_shards(job) ? job->record.job.shards : spec->syncer.shards;
        spec->sync.fragments = misses_fragments(job) ? job->record.job.fragments : spec->sync.fragments;
        spec->sync.tuned.fragments = false; /* As if the manifest had named either value. */
    }
    if (rc == DL_OK && !(*out)->learners.has_max) { /* Lowering it would restart the syncers in vain. */
        (*out)->learners.max = DL_MAX((*out)->learners.max, job->record.job.learners_max);
    }
    return rc;
}

static void after_publish(struct op_controller *c, struct op_job *job, const struct op_pending *action,
                          const struct op_result *result)
{
    (void)c;
    if (result->rc != DL_OK && action->generation == job->generation) {
        op_request_problem(result, "spec.syncer.shards", &job->retries[OP_RETRY_SHAPE].problem);
    }
}

static void put_number(struct dl_json_out *out, const char *section, const char *key, uint32_t value)
{
    dl_json_object_begin(out, section);
    dl_json_put_u64(out, key, value);
    dl_json_object_end(out);
}

static char *write_patch(const struct op_job *job)
{
    struct dl_json_out out;
    dl_json_out_init(&out);
    dl_json_object_begin(&out, NULL);
    dl_json_object_begin(&out, "metadata");
    dl_json_put_text(&out, "uid", job->uid);
    dl_json_object_end(&out);
    dl_json_object_begin(&out, "spec");
    if (misses_shards(job)) {
        put_number(&out, "syncer", "shards", job->record.job.shards);
    }
    if (misses_fragments(job)) {
        put_number(&out, "sync", "fragments", job->record.job.fragments);
    }
    dl_json_object_end(&out);
    dl_json_object_end(&out);
    return dl_json_finish(&out);
}

bool op_shape_publish(struct op_controller *c, struct op_job *job)
{
    if (!misses_shards(job) && !misses_fragments(job)) {
        return true;
    }
    if (op_retry_take(c, job, OP_RETRY_SHAPE, OP_ASK_AGAIN_NS)) {
        DL_AUTO_FREE char *text = write_patch(job);
        op_request(c, job, OP_PATCH, &op_res_jobs, job->name, text,
                   (struct op_pending){.done = after_publish, .retry = OP_RETRY_SHAPE});
    }
    return false;
}
