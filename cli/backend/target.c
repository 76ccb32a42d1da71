/* Decides which backend a name means, and opens it (see target.h). */
#include "cli/backend/target.h"

#include <stdlib.h>
#include <string.h>

const char *op_target_job_name(const char *text, const struct op_cluster_place *place)
{
    const char *job = op_cluster_job_name(text);
    return job == NULL && place->is_implied ? text : job;
}

enum dl_rc op_target_refuse_place(const struct op_cluster_place *place, struct dl_err *err)
{
    const char *option = place->namespace != NULL ? "--namespace"
                         : place->context != NULL ? "--context"
                                                  : "--kubeconfig";
    bool is_said = place->namespace != NULL || place->context != NULL || place->kubeconfig != NULL;
    return is_said ? dl_err_set(err, DL_EINVAL, "%s is for a job in a cluster: name it as ddj/JOB, or leave that out",
                                option)
                   : DL_OK;
}

enum dl_rc op_target_open(const char *text, const struct op_cluster_place *place, struct op_target *out,
                          struct dl_err *err)
{
    const char *job = op_target_job_name(text, place);
    *out = (struct op_target){.ops = job != NULL ? &op_target_job : &op_target_run};
    enum dl_rc rc =
        job != NULL ? op_cluster_open_at(place, job, &out->cluster, err) : op_target_refuse_place(place, err);
    rc = rc == DL_OK && job == NULL ? op_rundir_open(text, &out->dir, err) : rc;
    snprintf(out->name, sizeof out->name, "%.255s", job != NULL ? job : text != NULL ? text : basename(out->dir.path));
    return rc;
}

void op_target_close(struct op_target *target)
{
    op_cluster_close(target->cluster);
    free(target->history);
    free(target->starting.pods);
}
