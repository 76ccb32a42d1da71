/* Explains why a command cannot work in a job's phase (see phase.h). */
#include "operator/cli/phase.h"

#include <string.h>

#include "operator/cli/cluster.h"
#include "operator/render/objects.h"

static const char *name_of(const cJSON *job)
{
    return dl_json_text(dl_json_member(job, "metadata"), "name", "");
}

const char *op_phase_of(const cJSON *job)
{
    return dl_json_text(dl_json_member(job, "status"), "phase", "Pending");
}

bool op_phase_is(const cJSON *job, const char *phase)
{
    return strcmp(op_phase_of(job), phase) == 0;
}

bool op_phase_is_at_rest(const cJSON *job)
{
    return op_cluster_is_over(op_phase_of(job)) || op_phase_is(job, "Suspended");
}

bool op_phase_is_current(const cJSON *job)
{
    return dl_json_u64(dl_json_member(job, "status"), "observedGeneration", 0) >=
           dl_json_u64(dl_json_member(job, "metadata"), "generation", 0);
}

static bool is_site(const cJSON *job)
{
    return dl_json_text(dl_json_member(job, "spec"), "invitation", "")[0] != 0;
}

bool op_phase_has_scripts(const cJSON *job)
{
    const cJSON *pool;
    bool has = false;
    cJSON_ArrayForEach(pool, dl_json_member(dl_json_member(dl_json_member(job, "spec"), "learners"), "pools"))
    {
        has = has || op_template_has_command(dl_json_member(pool, "template"));
    }
    return has && !is_site(job);
}

enum dl_rc op_phase_require_home(const cJSON *job, struct dl_err *err)
{
    return is_site(job) ? dl_err_set(err, DL_EINVAL,
                                     "job %s only adds learners to a job elsewhere: use this command on that job. To "
                                     "pause these learners, set spec.suspend",
                                     name_of(job))
                        : DL_OK;
}

const char *op_phase_resume_options(const cJSON *job)
{
    return op_phase_is(job, "Succeeded") && !is_site(job) ? "--budget N" : "--continue";
}

enum dl_rc op_phase_require_syncers(const cJSON *job, struct dl_err *err)
{
    if (is_site(job) || !op_phase_is_at_rest(job)) {
        return op_phase_require_home(job, err);
    }
    return dl_err_set(err, DL_EINVAL,
                      "job %s is %s, so its syncers are not running. Use `diloco export` for its weights, or `diloco "
                      "submit --resume %s %s` to train on",
                      name_of(job), op_phase_of(job), name_of(job), op_phase_resume_options(job));
}
