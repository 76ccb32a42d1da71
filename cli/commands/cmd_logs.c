/* The command `diloco logs`: follows one learner's output through its restarts, locally or in a cluster. */
#include <string.h>

#include "cli/commands/options.h"

static const char help[] =
    "usage: diloco logs [RUN|ddj/JOB] [options]\n"
    "\n"
    "Print a learner's output, and follow it through restarts until the job ends. RUN is a run folder (default:\n"
    "the newest one in ./runs). In a cluster, a job stores the end of each script's output, which is printed\n"
    "once its pods are gone. That needs the permissions of `diloco export`.";

static bool parse_index(const char *text, uint32_t count, uint32_t *out)
{
    *out = 0;
    return strcmp(text, "0") == 0 || op_cli_count(text, count - 1, out);
}

int op_cmd_logs(int argc, char **argv)
{
    struct op_cluster_place place = {0};
    struct op_logs_query wanted = {.follows = true};
    const char *learner = NULL, *rank = "0";
    const struct dl_option options[] = {
        {"learner", "N", "the learner's ID (default: 0, or in a cluster the lowest one that has a pod)",
         .text = &learner},
        {"rank", "N", "one of its processes, or in a cluster one of its pods (default: 0)", .text = &rank},
        {"no-follow", NULL, "print what is there, and exit", .flag = &wanted.follows, .clears = true},
        {"previous", NULL,
         "in a cluster, print the stored ends of all its starts (default: the learner that failed last)",
         .flag = &wanted.is_previous},
        {0},
    };
    const struct op_syntax syntax = {.command = "logs",
                                     .help = help,
                                     .options = options,
                                     .place = &place,
                                     .operands_min = op_cli_is_kubectl ? 1 : 0,
                                     .operands_max = 1,
                                     .usage = "name one run or job, and choose the learner with --learner"};
    struct op_parsed parsed;
    if (!op_cli_parse(&syntax, argc, argv, &parsed)) {
        return parsed.code;
    }
    wanted.is_any = learner == NULL;
    wanted.follows = wanted.follows && !wanted.is_previous;
    learner = learner != NULL ? learner : "0";
    const char *wrong = !parse_index(learner, DL_SPEC_LEARNERS_MAX, &wanted.learner) ? learner
                        : !parse_index(rank, DL_SPEC_LEARNERS_MAX, &wanted.rank)     ? rank
                                                                                     : NULL;
    if (wrong != NULL) {
        return op_cli_usage("logs", "'%s' is not a number from 0 to %d", wrong, DL_SPEC_LEARNERS_MAX - 1);
    }
    OP_AUTO_TARGET target = {0};
    struct dl_err err = {.text = ""};
    enum dl_rc rc = op_target_open(parsed.first, &place, &target, &err);
    return op_cli_end("logs", rc == DL_OK ? target.ops->print_logs(&target, &wanted, &err) : rc, &err);
}
