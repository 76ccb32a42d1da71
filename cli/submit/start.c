/* Creates a new job under the next free name, with its code and its invitation (see start.h). */
#include "cli/submit/start.h"

#include <errno.h>
#include <sys/stat.h>

#include "cli/run_folder/preflight.h"
#include "cli/submit/code.h"
#include "cli/submit/readiness.h"
#include "cli/submit/resume.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/os/stop_signals.h"
#include "operator/controller/options.h"

/* DL_EEXISTS: a job has this name, or a deleted one has left its weights or its state under it. */
static enum dl_rc check_name_is_free(struct op_cluster *cluster, const char *name, uint32_t shards, struct dl_err *err)
{
    char claim[OP_CHILD_NAME_MAX];
    cJSON *object = NULL;
    OP_AUTO_JOB job = {0};
    enum dl_rc rc = op_cluster_job(cluster, &job, err);
    if (rc == DL_OK && !job.is_over) {
        fprintf(stderr,
                "note: job %s is still %s (`diloco submit --resume %s --keep-code` attaches to it, and `diloco stop "
                "ddj/%s` ends it)\n",
                name, job.phase_name, name, name);
    }
    if (rc == DL_ENOTFOUND) {
        op_owned_name(OP_OWNED_OUTPUT, name, "", claim);
        rc = op_cluster_get(cluster, &op_res_claims, claim, &object, err);
    }
    for (uint32_t shard = 0; rc == DL_ENOTFOUND && shard < shards; shard++) {
        op_state_claim_name(name, shard, 0, claim);
        rc = op_cluster_get(cluster, &op_res_claims, claim, &object, err);
    }
    cJSON_Delete(object);
    return rc == DL_OK ? DL_EEXISTS : rc == DL_ENOTFOUND ? DL_OK : rc;
}

/* The job comes first so that it owns its code and its invitation. Its pods wait for those. */
static enum dl_rc create_objects(struct op_cluster *cluster, const struct op_submission *submission, const char *folder,
                                 struct dl_err *err)
{
    char uid[OP_POD_UID_MAX] = "";
    DL_AUTO_JSON cJSON *job = NULL;
    enum dl_rc rc = op_manifests_job(submission, &job, err);
    dl_stop_signals_block(); /* Ctrl-C must not leave a job without its code. */
    rc = rc == DL_OK ? op_submit_create(cluster, &op_res_jobs, job, uid, err) : rc;
    if (rc != DL_OK) {
        return rc == DL_ENOTFOUND ? dl_err_wrap(err, "the operator is not installed, or the namespace does not exist")
                                  : rc;
    }
    rc = op_submit_code_store(cluster, submission, uid, err);
    if (rc == DL_OK && submission->invitation != NULL) {
        DL_AUTO_JSON cJSON *secret = op_manifests_invitation(submission, uid);
        rc = op_submit_create(cluster, &op_res_secrets, secret, NULL, err);
    }
    if (rc == DL_OK) {
        op_manifests_warn(job, stderr);
        op_submit_save_manifests(folder, submission, job);
    }
    struct dl_err undone;
    if (rc != DL_OK && op_cluster_delete_job(cluster, uid, &undone) != DL_OK) {
        fprintf(stderr, "job %s is incomplete, and could not be deleted: %s\n", submission->name, undone.text);
        return err->rc = DL_EIO;
    }
    return rc;
}

/* Takes the first number that is free both in the cluster and in ./runs. Creating the folder reserves it here. */
static enum dl_rc start_job(struct op_cluster *cluster, struct op_submission submission, struct op_submitted *run,
                            struct dl_err *err)
{
    char bucket_url[DL_SPEC_WEIGHTS_MAX];
    submission.name = run->job;
    if (submission.spec->bucket.url[0] != 0) {
        if (op_submit_bucket_url(submission.spec->bucket.url, bucket_url, err) != DL_OK) {
            return err->rc;
        }
        submission.bucket_url = bucket_url;
    }
    for (uint32_t number = 1; number <= OP_RUNDIR_NUMBER_MAX && !dl_stop_signal_is_pending(); number++) {
        snprintf(run->job, sizeof run->job, "%s-%u", submission.spec->name, number);
        snprintf(run->folder, sizeof run->folder, OP_RUNS_FOLDER "/%s", run->job);
        op_cluster_select(cluster, run->job);
        enum dl_rc rc = check_name_is_free(cluster, run->job, submission.spec->syncer.shards, err);
        if (rc == DL_OK && (dl_make_folders(OP_RUNS_FOLDER, 0777) != 0 || mkdir(run->folder, 0777) != 0)) {
            rc = dl_err_errno(err, dl_file_rc(errno), errno, "create %s for the weights", run->folder);
        } else if (rc == DL_OK && (rc = create_objects(cluster, &submission, run->folder, err)) != DL_OK) {
            rmdir(run->folder);
        }
        if (rc != DL_EEXISTS) {
            return rc;
        }
    }
    return dl_err_set(err, DL_EEXISTS, "no job was created; the last name tried was %s", run->job);
}

static enum dl_rc check_readiness(struct op_cluster *cluster, struct op_submission submission, struct dl_err *err)
{
    DL_AUTO_JSON cJSON *job = NULL;
    submission.name = submission.spec->name;
    enum dl_rc rc = op_manifests_job(&submission, &job, err);
    const struct op_readiness wanted = {.job = job, .code_parts = op_manifests_part_count(&submission)};
    return rc == DL_OK ? op_readiness_check(cluster, &wanted, err) : rc;
}

enum dl_rc op_submit_start(struct op_cluster *cluster, struct op_submission submission, struct op_submit_join *join,
                           const struct op_cluster_place *place, struct op_submitted *out, struct dl_err *err)
{
    *out = (struct op_submitted){.expires = submission.spec->ttl_seconds_after_finished >= 0,
                                 .is_site = submission.spec->invitation[0] != 0};
    enum dl_rc rc = op_submit_check_options(cluster, &submission, err);
    if (rc == DL_OK) {
        op_submit_fit(cluster, &submission);
    }
    DL_AUTO_FREE char *record = op_resume_first_record(&submission);
    rc = rc == DL_OK ? check_readiness(cluster, submission, err) : rc;
    rc = rc == DL_OK && join->target != NULL ? op_submit_join_invite(join, place, submission.spec, err) : rc;
    if (rc != DL_OK) {
        return rc;
    }
    submission.record = record;
    submission.invitation = join->invitation.text;
    rc = start_job(cluster, submission, out, err);
    if (rc != DL_OK && join->target != NULL) {
        op_submit_join_revoke(join);
    }
    return rc;
}
