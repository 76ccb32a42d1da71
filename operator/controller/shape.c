/* Applies the chosen shards and fragments to a job's spec, and writes them into it (see shape.h). */
#include "operator/controller/shape.h"

#include "common/mem.h"
#include "operator/controller/request.h"

void op_shape_init(struct op_job *job, const cJSON *saved, bool is_new)
{
    job->shape->is_ours = dl_json_bool(saved, "choosesShards", is_new);
    op_shape_choose(job, DL_MIN(dl_json_u32(saved, "chosenShards", 0), (uint32_t)DL_SPEC_SHARDS_MAX),
                    DL_MIN(dl_json_u32(saved, "chosenFragments", 0), (uint32_t)DL_SPEC_FRAGMENTS_MAX));
}

void op_shape_on_spec(struct op_job *job, const cJSON *object)
{
    struct op_job_shape *shape = job->shape;
    const cJSON *spec = dl_json_member(object, "spec");
    shape->lacks_shards = dl_json_member(dl_json_member(spec, "syncer"), "shards") == NULL;
    shape->lacks_fragments = dl_json_member(dl_json_member(spec, "sync"), "fragments") == NULL;
    /* Without a status, the operator cannot have written them yet. */
    shape->is_ours = shape->is_ours && (shape->lacks_shards || dl_json_member(object, "status") != NULL);
    op_retry_reset(&job->retries[OP_RETRY_SHAPE]);
}

static bool misses_shards(const struct op_job_shape *shape)
{
    return shape->shards != 0 && shape->lacks_shards;
}

static bool misses_fragments(const struct op_job_shape *shape)
{
    return shape->fragments != 0 && shape->lacks_fragments;
}

enum dl_rc op_shape_parse(const struct op_job *job, struct dl_spec **out, struct dl_err *err)
{
    const struct op_job_shape *shape = job->shape;
    enum dl_rc rc = dl_spec_parse_stored(job->manifest, job->manifest_size, "the job", out, err);
    if (rc == DL_OK && (misses_shards(shape) || misses_fragments(shape))) {
        struct dl_spec *spec = *out;
        spec->syncer.shards = misses_shards(shape) ? shape->shards : spec->syncer.shards;
        spec->sync.fragments = misses_fragments(shape) ? shape->fragments : spec->sync.fragments;
        spec->sync.tuned.fragments = false; /* As if the manifest had named either value. */
    }
    return rc;
}

void op_shape_choose(struct op_job *job, uint32_t shards, uint32_t fragments)
{
    job->shape->shards = shards;
    job->shape->fragments = fragments;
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
    if (misses_shards(job->shape)) {
        put_number(&out, "syncer", "shards", job->shape->shards);
    }
    if (misses_fragments(job->shape)) {
        put_number(&out, "sync", "fragments", job->shape->fragments);
    }
    dl_json_object_end(&out);
    dl_json_object_end(&out);
    return dl_json_finish(&out);
}

bool op_shape_publish(struct op_controller *c, struct op_job *job)
{
    struct op_job_shape *shape = job->shape;
    if (!misses_shards(shape) && !misses_fragments(shape)) {
        return true;
    }
    if (op_retry_take(c, job, OP_RETRY_SHAPE, OP_ASK_AGAIN_NS)) {
        DL_AUTO_FREE char *text = write_patch(job);
        op_request(c, job, OP_PATCH, &op_res_jobs, job->name, text,
                   (struct op_pending){.done = after_publish, .retry = OP_RETRY_SHAPE});
    }
    return false;
}

void op_shape_save(const struct op_job *job, struct dl_json_out *out)
{
    if (job->shape->is_ours) {
        dl_json_put_bool(out, "choosesShards", true);
    }
    if (job->shape->shards != 0 || job->shape->fragments != 0) {
        dl_json_put_u64(out, "chosenShards", job->shape->shards);
        dl_json_put_u64(out, "chosenFragments", job->shape->fragments);
    }
}
