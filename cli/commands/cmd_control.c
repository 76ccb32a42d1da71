/* diloco scale, kill and stop: change what a running job does. */
#include <ctype.h>

#include "cli/commands/options.h"
#include "cli/run_folder/control.h"
#include "common/mem.h"

static const char scale_help[] =
    "usage: diloco scale RUN|ddj/JOB N\n"
    "       diloco scale RUN --learner ID --nproc N\n"
    "\n"
    "Change the number of learners to N, between 0 and the job's learners.max.\n"
    "\n"
    "Or give one learner room for N ranks. Further ranks are killed at once, as by a preemption. The learner\n"
    "continues with the largest size that the run's --nproc allows, or waits, and grows when N is raised.";

int op_cmd_scale(int argc, char **argv)
{
    struct op_cluster_place place = {0};
    const char *learner = NULL, *ranks = NULL;
    const struct dl_option options[] = {
        {"learner", .text = &learner},
        {"nproc", .text = &ranks},
        {0},
    };
    const struct op_syntax syntax = {.command = "scale",
                                     .help = scale_help,
                                     .options = options,
                                     .place = &place,
                                     .operands_min = 1,
                                     .operands_max = 2,
                                     .usage = "name a run and a number of learners, or a run, --learner and --nproc"};
    /* A negative number is no option, and gets the target's own error. */
    bool is_negative = argc == 3 && argv[1][0] != '-' && argv[2][0] == '-' && isdigit((unsigned char)argv[2][1]);
    struct op_parsed parsed;
    if (!op_cli_parse(&syntax, is_negative ? 2 : argc, argv, &parsed)) {
        return parsed.code;
    }
    const char *count = is_negative ? argv[2] : parsed.operands.count == 2 ? parsed.operands.items[1] : NULL;
    if (count != NULL ? learner != NULL || ranks != NULL : learner == NULL || ranks == NULL) {
        return op_cli_usage("scale", "%s", syntax.usage);
    }
    OP_AUTO_TARGET target = {0};
    struct dl_err err = {.text = ""};
    enum dl_rc rc = op_target_open(parsed.first, &place, &target, &err);
    return op_cli_end(
        "scale", rc == DL_OK ? target.ops->scale(&target, learner, count != NULL ? count : ranks, &err) : rc, &err);
}

static const char kill_help[] =
    "usage: diloco kill RUN learner ID [SIGNAL]\n"
    "       diloco kill RUN syncer SHARD [SIGNAL]\n"
    "\n"
    "Send a signal to a process, to test how the run recovers. SIGNAL is a name or a number (default: KILL).";

int op_cmd_kill(int argc, char **argv)
{
    if (op_cli_wants_help(argc, argv, kill_help)) {
        return DL_EXIT_OK;
    }
    if (argc != 4 && argc != 5) {
        return op_cli_usage("kill", "name a run, what (learner or syncer), and which");
    }
    char line[256];
    snprintf(line, sizeof line, "kill %s %s %s", argv[2], argv[3], argc == 5 ? argv[4] : "KILL");
    struct op_rundir dir;
    struct dl_err err = {.text = ""};
    DL_AUTO_FREE char *answer = NULL;
    if (op_rundir_open(argv[1], &dir, &err) != DL_OK || op_control_tell(&dir, line, &answer, &err) != DL_OK) {
        return op_cli_fail("kill", &err);
    }
    printf("diloco kill: %s", answer);
    return DL_EXIT_OK;
}

static const char stop_help[] =
    "usage: diloco stop RUN|ddj/JOB [--finish]\n"
    "\n"
    "Stop a run gracefully: merge once more, upload a checkpoint if it has a bucket, and export the weights. It can\n"
    "be resumed. For a job in a cluster, you need permission to get its Secret, and pods/proxy or\n"
    "pods/portforward. While one of its syncers is away, the command fails and changes nothing.";

/* Once the first shard has succeeded, the planner tells any shard that this command could not reach. */
static enum dl_rc finish(struct op_target *target, struct dl_err *err)
{
    uint32_t shards = 0;
    enum dl_rc rc = target->ops->shards(target, &shards, err);
    for (uint32_t shard = 0; rc == DL_OK && shard < DL_MAX(shards, 1u); shard++) {
        DL_AUTO_FREE char *response = NULL;
        enum dl_rc told = target->ops->command(target, shard, "finish", "", "", &response, err);
        rc = shard == 0 ? told : DL_OK;
    }
    if (rc == DL_OK) {
        printf("%s is finishing; its result is complete once its phase is Succeeded\n", target->name);
    }
    return rc;
}

int op_cmd_stop(int argc, char **argv)
{
    bool finishes = false;
    const struct dl_option options[] = {
        {"finish", NULL,
         "end the job as a success, as if its budget were used: scripts run their last lines, and the export is "
         "labeled finished",
         .flag = &finishes},
        {0},
    };
    struct op_cluster_place place = {0};
    struct dl_err err;
    const struct op_syntax syntax = {.command = "stop",
                                     .help = stop_help,
                                     .options = options,
                                     .place = &place,
                                     .operands_min = 1,
                                     .operands_max = 1,
                                     .usage = "name a run"};
    struct op_parsed parsed;
    if (!op_cli_parse(&syntax, argc, argv, &parsed)) {
        return parsed.code;
    }
    OP_AUTO_TARGET target = {0};
    enum dl_rc rc = op_target_open(parsed.first, &place, &target, &err);
    if (rc == DL_OK) {
        rc = finishes ? finish(&target, &err) : target.ops->stop(&target, &err);
    }
    return op_cli_end("stop", rc, &err);
}
