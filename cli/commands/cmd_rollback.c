/* diloco rollback: takes a local run or a job in a cluster back to a checkpoint. */
#include <stdio.h>
#include <string.h>

#include "cli/cluster/rollback.h"
#include "cli/commands/options.h"
#include "cli/run_folder/exporter.h"
#include "cli/run_folder/resume.h"
#include "cli/view/view.h"
#include "common/clock.h"
#include "common/mem.h"
#include "common/text/quote.h"

static const char rollback_help[] =
    "usage: diloco rollback RUN|ddj/JOB [--checkpoint ID | --list]\n"
    "\n"
    "Suspend a job in a cluster, roll it back to a checkpoint, and resume it. If the command is interrupted, run\n"
    "it again. You need permission to patch the job, to get its StatefulSet and pods/log, and to get, create and\n"
    "delete pods. A local run must be stopped first, and stays stopped.";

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

/* The run no longer has the weights with which it has succeeded. */
static enum dl_rc withdraw_success(const struct op_rundir *dir, struct op_view *view, struct dl_err *err)
{
    snprintf(view->phase, sizeof view->phase, "%s", op_job_phase_name(OP_JOB_STOPPED));
    snprintf(view->message, sizeof view->message, "rolled back to a checkpoint");
    op_outcome_set_phase(&view->outcome, OP_JOB_STOPPED);
    snprintf(view->outcome.reason, sizeof view->outcome.reason, "RolledBack");
    snprintf(view->outcome.message, sizeof view->outcome.message, "%s", view->message);
    DL_AUTO_FREE char *text = op_view_to_json(view);
    return text != NULL ? op_rundir_write(dir, "status.json", text, 0666, err)
                        : dl_err_set(err, DL_ENOMEM, "no memory for the run's status");
}

static enum dl_rc roll_back_run(struct op_target *target, const char *checkpoint, struct dl_err *err)
{
    const struct op_rundir *dir = &target->dir;
    struct op_view *view = NULL;
    DL_AUTO_FD int lock = -1;
    char to[OP_CHECKPOINT_BYTES_MAX];
    enum dl_rc rc = op_rundir_lock(dir, &lock, err);
    rc = rc == DL_OK ? op_export_roll_back(dir, checkpoint, to, err) : rc;
    if (rc == DL_OK && op_resume_is_complete(dir)) {
        rc = op_view_new(&view, err);
        rc = rc == DL_OK ? target->ops->view(target, view, err) : rc;
        rc = rc == DL_OK ? withdraw_success(dir, view, err) : rc;
        op_view_free(view);
    }
    if (rc == DL_OK) {
        printf("resume with: diloco run --resume %s\n", DL_SHELL_WORD(dir->path));
    }
    return rc;
}

int op_cmd_rollback(int argc, char **argv)
{
    struct op_cluster_place place = {0};
    const char *checkpoint = NULL;
    bool is_list = false;
    const struct dl_option options[] = {
        {"checkpoint", "ID",
         "id or name (default: `good`, the newest checkpoint after which the training loss stayed normal, and the "
         "validation loss within 5% of the lowest)",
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
                                     .usage = "name a run or a job, and --checkpoint ID or --list"};
    struct op_parsed parsed;
    if (!op_cli_parse(&syntax, argc, argv, &parsed)) {
        return parsed.code;
    }
    if (is_list && checkpoint != NULL) {
        return op_cli_usage("rollback", "%s", syntax.usage);
    }
    struct dl_err err = {.text = ""};
    OP_AUTO_TARGET target = {0};
    struct op_rollback rollback = {.checkpoint = checkpoint != NULL ? checkpoint : "good",
                                   .wait_ns = OP_ROLLBACK_WAIT_NS};
    enum dl_rc rc = op_target_open(parsed.first, &place, &target, &err);
    if (rc == DL_OK && is_list) {
        rc = target.ops->print_checkpoints(&target, &parsed.code, &err);
    } else if (rc == DL_OK) {
        rc = target.ops->is_local ? roll_back_run(&target, rollback.checkpoint, &err)
                                  : op_rollback_run(target.cluster, &rollback, &err);
    }
    if (rc == DL_OK) {
        return parsed.code;
    }
    int code = op_cli_fail("rollback", &err);
    advise(target.name, &place, &rollback);
    return code;
}
