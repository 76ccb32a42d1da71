/* A job in a cluster as a target. Everything goes through the API server, by way of cli/cluster. */
#include <string.h>

#include "cli/backend/target.h"
#include "cli/cluster/chaos.h"
#include "cli/cluster/checkpoints.h"
#include "cli/cluster/logs.h"
#include "cli/cluster/rollback.h"
#include "common/clock.h"
#include "common/mem.h"
#include "common/text/quantity.h"

#define POD_WAIT_NS (600 * DL_NS_PER_SECOND) /* A volume may have to be attached, or a node be started. */

static enum dl_rc count_shards(struct op_target *target, uint32_t *count, struct dl_err *err)
{
    OP_AUTO_JOB job = {0};
    enum dl_rc rc = op_cluster_job(target->cluster, &job, err);
    *count = job.shards;
    return rc;
}

static enum dl_rc read_secret(struct op_target *target, char out[DL_SECRET_BYTES_MAX], struct dl_err *err)
{
    return op_cluster_secret(target->cluster, out, err);
}

static enum dl_rc read_view(struct op_target *target, struct op_view *view, struct dl_err *err)
{
    enum dl_rc rc = op_cluster_read(target->cluster, view, err);
    if (rc == DL_OK) {
        op_starting_add(&target->starting, target->cluster, view);
    }
    return rc;
}

static enum dl_rc read_outcome(struct op_target *target, struct op_outcome *outcome, struct dl_err *err)
{
    OP_AUTO_JOB job = {0};
    enum dl_rc rc = op_cluster_job(target->cluster, &job, err);
    op_outcome_of_status(job.status, outcome);
    return rc;
}

static enum dl_rc ask(struct op_target *target, uint32_t shard, const char *page, bool waits, char **text,
                      struct dl_err *err)
{
    return (waits ? op_cluster_await_shard : op_cluster_ask)(target->cluster, shard, page, text, err);
}

static enum dl_rc command(struct op_target *target, uint32_t shard, const char *verb, const char *id, const char *name,
                          char **response, struct dl_err *err)
{
    struct dl_command wanted = {0};
    snprintf(wanted.verb, sizeof wanted.verb, "%s", verb);
    snprintf(wanted.id, sizeof wanted.id, "%.47s", id);
    if (snprintf(wanted.name, sizeof wanted.name, "%s", name) >= (int)sizeof wanted.name) {
        return dl_err_set(err, DL_EINVAL, "--name '%.40s...' is too long", name);
    }
    if (strcmp(verb, "checkpoint") == 0) {
        op_cluster_checkpoint_warn(target->cluster, target->name, shard);
    }
    return op_cluster_command(target->cluster, shard, wanted, response, err);
}

/* Reading the volume takes a pod, so it is tried once for each generation of the job. */
static enum dl_rc stored_history(struct op_target *target, char **text, struct dl_err *err)
{
    OP_AUTO_JOB job = {0};
    if (op_cluster_job(target->cluster, &job, err) != DL_OK || op_job_require_home(&job, err) != DL_OK) {
        return err->rc;
    }
    if (!job.is_at_rest) {
        return DL_AGAIN;
    }
    uint64_t generation = dl_json_u64(job.status, "observedGeneration", 1);
    if (generation != target->history_generation) {
        struct sy_fetch_metadata found = {.wants_history = true};
        (void)!op_download_metadata(target->cluster, NULL, &found, &target->history_err);
        free(target->history);
        target->history = found.history;
        target->history_generation = generation;
    }
    if (target->history == NULL) {
        *err = target->history_err;
        return err->rc;
    }
    *text = strdup(target->history);
    return *text != NULL ? DL_OK : dl_err_set(err, DL_ENOMEM, "no memory for the history");
}

static enum dl_rc public_url(struct op_target *target, const char *given, char out[DL_INVITATION_URL_MAX],
                             struct dl_err *err)
{
    OP_AUTO_JOB job = {0};
    if (given == NULL && op_cluster_job(target->cluster, &job, err) != DL_OK) {
        return err->rc;
    }
    const char *url = dl_json_text(dl_json_member(job.status, "syncer"), "url", "");
    return given != NULL || url[0] != 0
               ? dl_invitation_url(given != NULL ? given : url, out, err)
               : dl_err_set(err, DL_EINVAL,
                            "the job has no public address: set spec.syncer.expose and wait for "
                            "status.syncer.url, or pass --url");
}

static enum dl_rc ban(struct op_target *target, bool is_evaluator, uint32_t id, struct dl_err *err)
{
    return op_cluster_ban(target->cluster, is_evaluator, id, err);
}

static enum dl_rc disturb(struct op_target *target, const char *plan, int signals, cJSON **record, struct dl_err *err)
{
    return op_chaos_cluster(target->cluster, plan, signals, record, err);
}

static void warn_of_state_loss(struct op_cluster *cluster)
{
    DL_AUTO_FREE char *text = NULL;
    struct dl_job_status status;
    struct dl_err ignored; /* The command itself reports a syncer that does not answer. */
    dl_status_init(&status);
    if (op_cluster_ask(cluster, 0, "status", &text, &ignored) == DL_OK &&
        dl_status_parse(text, strlen(text), &status, &ignored) == DL_OK && status.connected > status.remote &&
        status.keeping.phase < DL_KEEPING_READY) {
        fprintf(stderr, "warning: the job will not keep the optimizer state, because %s\n",
                status.keeping.phase == DL_KEEPING_NO_ROOM ? DL_NO_ROOM_FOR_STATE : DL_NO_KEEPER);
    }
    dl_status_release(&status);
}

static enum dl_rc require_all_shards(struct op_target *target, uint32_t shards, struct dl_err *err)
{
    for (uint32_t shard = 0; shard < shards; shard++) {
        DL_AUTO_FREE char *text = NULL;
        struct dl_err cause;
        if (op_cluster_ask(target->cluster, shard, "status", &text, &cause) != DL_OK) {
            return dl_err_set(err, cause.rc,
                              "%.300s. The job was not stopped, since a stop needs every syncer; to free its nodes "
                              "without one, set spec.suspend",
                              cause.text);
        }
    }
    return DL_OK;
}

/* The first shard's answer decides: that shard stores the order, and the operator passes it on to any shard that this
 * command cannot reach afterwards. */
static enum dl_rc stop(struct op_target *target, struct dl_err *err)
{
    OP_AUTO_JOB job = {0};
    DL_AUTO_FREE char *first = NULL;
    enum dl_rc rc = op_cluster_job(target->cluster, &job, err);
    if (rc == DL_OK && job.shards > 1 && !job.is_at_rest) {
        rc = require_all_shards(target, job.shards, err);
    }
    if (rc == DL_OK && job.has_scripts && job.phase == OP_JOB_RUNNING) {
        warn_of_state_loss(target->cluster);
    }
    rc = rc == DL_OK ? command(target, 0, "stop", "", "", &first, err) : rc;
    if (rc != DL_OK) {
        return rc;
    }
    if (strstr(first, DL_COMMAND_TOO_LATE_TO_STOP) != NULL) {
        printf("job %s has used its budget and is finishing, so there is nothing to stop\n", target->name);
        return DL_OK;
    }
    for (uint32_t shard = 1; shard < job.shards; shard++) {
        DL_AUTO_FREE char *response = NULL;
        struct dl_err ignored;
        (void)command(target, shard, "stop", "", "", &response, &ignored);
    }
    printf("job %s is stopping; its weights are safe once its phase is Stopped\n", target->name);
    return DL_OK;
}

static enum dl_rc scale(struct op_target *target, const char *learner, const char *count, struct dl_err *err)
{
    uint64_t replicas = 0;
    if (learner != NULL || !dl_whole_parse(count, DL_SPEC_LEARNERS_MAX, &replicas)) {
        return dl_err_set(
            err, DL_EINVAL,
            "for a job in a cluster, give only its number of learners, up to %d; see `diloco scale --help`",
            DL_SPEC_LEARNERS_MAX);
    }
    char patch[64];
    OP_AUTO_JOB job = {0};
    snprintf(patch, sizeof patch, "{\"spec\":{\"learners\":{\"replicas\":%u}}}", (unsigned)replicas);
    enum dl_rc rc = op_cluster_job(target->cluster, &job, err);
    if (job.is_over) { /* Any edit would restart a Failed job. */
        rc = dl_err_set(err, DL_EINVAL, "job %s is %s: first use `diloco submit --resume %s %s`", job.name,
                        job.phase_name, job.name, op_job_resume_options(&job));
    }
    rc = rc == DL_OK ? op_cluster_patch_job(target->cluster, patch, err) : rc;
    if (rc == DL_OK) {
        printf("job %s is scaled to %u%s\n", job.name, (unsigned)replicas,
               job.is_at_rest ? ", and stays suspended" : "");
    }
    return rc;
}

static enum dl_rc print_logs(struct op_target *target, const struct op_logs_query *query, struct dl_err *err)
{
    return op_logs_of_job(target->cluster, query, err);
}

static enum dl_rc print_checkpoints(struct op_target *target, int *code, struct dl_err *err)
{
    *code = 0;
    return op_cluster_checkpoints_print(target->cluster, err);
}

static enum dl_rc export_weights(struct op_target *target, struct op_download_options options, int *code,
                                 struct dl_err *err)
{
    *code = 0;
    options.job = target->name;
    return op_download(target->cluster, &options, err);
}

static enum dl_rc edit_checkpoints_at_rest(struct op_target *target, const char *name, const char *removed, int *code,
                                           struct dl_err *err)
{
    *code = 0;
    return op_rollback_edit_checkpoints(target->cluster, name, removed, POD_WAIT_NS, err);
}

static enum dl_rc revoke_at_rest(struct op_target *target, const char *name, struct dl_err *err)
{
    return op_rollback_revoke(target->cluster, name, POD_WAIT_NS, err);
}

const struct op_target_ops op_target_job = {
    .shards = count_shards,
    .secret = read_secret,
    .view = read_view,
    .outcome = read_outcome,
    .ask = ask,
    .command = command,
    .stored_history = stored_history,
    .public_url = public_url,
    .ban = ban,
    .disturb = disturb,
    .stop = stop,
    .scale = scale,
    .print_logs = print_logs,
    .print_checkpoints = print_checkpoints,
    .export_weights = export_weights,
    .edit_checkpoints_at_rest = edit_checkpoints_at_rest,
    .revoke_at_rest = revoke_at_rest,
};
