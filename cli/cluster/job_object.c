/* Reads a job's object, and explains why a command cannot work in its phase (see job_object.h). */
#include "cli/cluster/job_object.h"

#include <string.h>

#include "common/mem.h"
#include "common/spec/job_names.h"
#include "operator/render/objects.h"
#include "operator/render/rollback_pod.h"

enum dl_rc op_job_object_parse(char *text, struct op_job_object *out, struct dl_err *err)
{
    *out = (struct op_job_object){.text = text};
    enum dl_rc rc = text != NULL ? dl_json_parse(text, strlen(text), &out->tree, err) : DL_OK;
    const cJSON *metadata = out->metadata = dl_json_member(out->tree, "metadata"), *pool;
    const cJSON *spec = out->spec = dl_json_member(out->tree, "spec");
    const cJSON *status = out->status = dl_json_member(out->tree, "status");
    out->name = dl_json_text(metadata, "name", "");
    out->uid = dl_json_text(metadata, "uid", "");
    out->phase_name = dl_json_text(status, "phase", dl_job_phase_names[OP_JOB_PENDING]);
    out->completion_time = dl_json_text(status, "completionTime", "");
    out->invitation = dl_json_text(spec, "invitation", "");
    out->rollback = dl_json_text(dl_json_member(metadata, "annotations"), OP_ANNOTATION_ROLLBACK, "");
    for (int i = 0; i < DL_JOB_PHASE_COUNT; i++) {
        out->phase = strcmp(out->phase_name, dl_job_phase_names[i]) == 0 ? (enum op_job_phase)i : out->phase;
    }
    /* `kubectl replace` removes the operator's choice from the spec for a moment. */
    uint32_t chosen = dl_json_u32(dl_json_member(status, "syncer"), "chosenShards", 1);
    uint32_t shards = dl_json_u32(dl_json_member(spec, "syncer"), "shards", chosen);
    out->shards = DL_MIN(DL_MAX(shards, 1u), (uint32_t)DL_SPEC_SHARDS_MAX);
    out->generation = dl_json_u64(metadata, "generation", 0);
    out->is_current = dl_json_u64(status, "observedGeneration", 0) >= out->generation;
    out->is_suspended = dl_json_bool(spec, "suspend", false);
    out->is_deleted = dl_json_member(metadata, "deletionTimestamp") != NULL;
    out->is_site = out->invitation[0] != 0;
    out->is_over = op_job_is_over(out->phase);
    out->is_at_rest = out->is_over || out->phase == OP_JOB_SUSPENDED;
    cJSON_ArrayForEach(pool, dl_json_member(dl_json_member(spec, "learners"), "pools"))
    {
        out->has_scripts |= !out->is_site && op_template_has_command(dl_json_member(pool, "template"));
    }
    return rc;
}

void op_job_object_release(struct op_job_object *job)
{
    free(job->text);
    cJSON_Delete(job->tree);
}

enum dl_rc op_job_require_home(const struct op_job_object *job, struct dl_err *err)
{
    return job->is_site ? dl_err_set(err, DL_EINVAL,
                                     "job %s only adds learners to a job elsewhere: use this command on that job. To "
                                     "pause these learners, set spec.suspend",
                                     job->name)
                        : DL_OK;
}

const char *op_job_resume_options(const struct op_job_object *job)
{
    return job->phase == OP_JOB_SUCCEEDED && !job->is_site ? "--budget N --keep-code" : "--continue --keep-code";
}

enum dl_rc op_job_require_syncers(const struct op_job_object *job, struct dl_err *err)
{
    if (job->is_site || !job->is_at_rest) {
        return op_job_require_home(job, err);
    }
    return dl_err_set(err, DL_EINVAL,
                      "job %s is %s, so its syncers are not running. Use `diloco export` for its weights, or `diloco "
                      "submit --resume %s %s` to train on",
                      job->name, job->phase_name, job->name, op_job_resume_options(job));
}
