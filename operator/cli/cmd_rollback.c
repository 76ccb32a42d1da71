/* diloco rollback: takes a job in a cluster back to a checkpoint. Runs on this machine have `diloco run --resume`. */
#include <stdio.h>
#include <string.h>

#include "common/clock.h"
#include "common/text/quote.h"
#include "operator/cli/options.h"
#include "operator/client/checkpoints.h"
#include "operator/client/rollback.h"

static const char rollback_help[] =
    "usage: diloco rollback ddj/JOB [--checkpoint ID | --list]\n"
    "\n"
    "Suspend a job in a cluster, roll it back to a checkpoint, and resume it. If the command is interrupted, run\n"
    "it again. You need permission to patch the job, to get its StatefulSet and pods/log, and to get, create and\n"
    "delete pods. For a local run, use: diloco run --resume RUN --checkpoint ID";

/* Says what a failure has left behind, and what to type next. */
static void advise(const char *job, const struct op_cluster_place *place, const struct op_rollback *rollback)
{
    if (rollback->is_suspended) {
        fprintf(stderr, "Job %s stays suspended. %s\n", job,
                rollback->is_begun ? "Repeat the command to complete it, and do not resume the job before that."
                                   : "Fix that and repeat the command, or resume the job as it was:");
    }
    if (rollback->is_suspended && !rollback->is_begun) {
        fprintf(stderr, "  kubectl patch ddj/%s", job);
        op_cluster_place_print(place, stderr);
        fprintf(stderr, " --type=merge -p %s\n", DL_SHELL_WORD(OP_ROLLBACK_RESUME));
    }
}

int op_cmd_rollback(int argc, char **argv)
{
    struct op_cluster_place place = {0};
    const char *checkpoint = NULL;
    bool is_list = false;
    const struct dl_option options[] = {
        {"checkpoint", "ID",
         "id or name (default: `good`, the newest checkpoint with a low validation loss, or without evaluations the "
         "last one after which the training loss stayed normal)",
         .text = &checkpoint},
        {"list", NULL, "list the checkpoints", .flag = &is_list},
        {0},
    };
    const struct op_syntax syntax = {.command = "rollback",
                                     .help = rollback_help,
                                     .options = options,
                                     .place = &place,
                                     .operands_min = 1,
                                     .operands_max = 1,
                                     .usage = "name a job in a cluster, ddj/JOB, and --checkpoint ID or --list"};
    struct op_parsed parsed;
    if (!op_cli_parse(&syntax, argc, argv, &parsed)) {
        return parsed.code;
    }
    if (is_list && checkpoint != NULL) {
        return op_cli_usage("rollback", "%s", syntax.usage);
    }
    struct dl_err err = {.text = ""};
    const char *job = op_target_job_name(parsed.first, &place);
    if (job == NULL) {
        return op_cli_usage("rollback",
                            "%s is no job in a cluster (ddj/JOB); for a run on this machine: diloco run "
                            "--resume %s --checkpoint good",
                            parsed.first, DL_SHELL_WORD(parsed.first));
    }
    struct op_cluster *cluster = NULL;
    struct op_rollback rollback = {.checkpoint = checkpoint != NULL ? checkpoint : "good",
                                   .wait_ns = OP_ROLLBACK_WAIT_NS};
    enum dl_rc rc = op_cluster_open_at(&place, job, &cluster, &err);
    if (rc == DL_OK) {
        rc = is_list ? op_cluster_checkpoints_print(cluster, &err) : op_rollback_run(cluster, &rollback, &err);
    }
    op_cluster_close(cluster);
    if (rc == DL_OK) {
        return DL_EXIT_OK;
    }
    int code = op_cli_fail("rollback", &err);
    advise(job, &place, &rollback);
    return code;
}
