/* diloco join: checks an invitation and this machine, and hands over to the supervisor. */
#include <errno.h>
#include <string.h>

#include "cli/commands/options.h"
#include "cli/supervisor/supervisor.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/slurm.h"
#include "common/spec/recorded.h"
#include "common/text/quantity.h"

#define PATHS_MAX 256
#define GRACE_SECONDS_MAX 86400
#define SLURM_GRACE_SECONDS 30 /* The default of its KillWait. */
#define SLURM_FIRST_WAIT_SECONDS                                                                                       \
    180 /* A queued task may start after the job has ended, and holds its GPUs meanwhile. */

static const char help[] =
    "usage: diloco join FILE [options] [-- PROGRAM ARGS...]\n"
    "\n"
    "Add learners on this machine to a remote job, and restart those that fail. FILE comes from `diloco invite`;\n"
    "several machines can share it. Only outbound connections are needed, and https_proxy is honored.";

struct arguments {
    const char *file, *url;
    char *const *program;
    struct op_sizes ranks;
    struct dl_path_list data, validation;
    char *data_items[PATHS_MAX], *validation_items[PATHS_MAX];
    struct op_join join;
    struct op_run_options run;
};

static int parse_times(const char *wait, const char *grace, struct op_join *join)
{
    if (!dl_seconds_parse(wait != NULL ? wait : "1h", &join->wait_seconds)) {
        return op_cli_usage("join", "--wait '%s': use a time such as 90s or 2h", wait);
    }
    join->first_wait_seconds = wait == NULL && dl_is_under_slurm() ? SLURM_FIRST_WAIT_SECONDS : join->wait_seconds;
    join->grace_seconds = dl_is_under_slurm() ? SLURM_GRACE_SECONDS : 0;
    if (grace != NULL && (!dl_seconds_parse(grace, &join->grace_seconds) || join->grace_seconds < 1 ||
                          join->grace_seconds > GRACE_SECONDS_MAX)) {
        return op_cli_usage("join", "--grace '%s': use a time from 1s to 24h", grace);
    }
    return OP_CLI_RUN;
}

static int parse(int argc, char **argv, struct arguments *out)
{
    const char *learners = "1", *ranks = NULL, *wait = NULL, *grace = NULL;
    out->data.items = out->data_items;
    out->validation.items = out->validation_items;
    const struct dl_option options[] = {
        {"learners", "N", "learners on this machine (default: 1)", .text = &learners},
        {"nproc", "N, MIN:MAX", "processes per learner, with the environment variables that torchrun sets",
         .text = &ranks},
        {"dir", "RUN", "folder for logs (default: the next free runs/<job>-<n>); may be used again",
         .text = &out->run.dir},
        {"url", "URL", "the job's address, if it differs from the invitation's", .text = &out->url},
        {"wait", "TIME",
         "give up when the job is unreachable or stopped for this long (default: 1h; under Slurm, 3m until the job "
         "first answers)",
         .text = &wait},
        {"grace", "TIME", "time for a learner to push and save when it is stopped (default: 5s; under Slurm, 30s)",
         .text = &grace},
        {"no-tty", NULL, "print plain lines instead of the live view", .flag = &out->run.plain},
        {"data", "PATH", "this machine's copy of training.data.paths (default: the same paths)",
         .text = (const char **)out->data_items, .count = &out->data.count, .count_max = PATHS_MAX,
         .before = "With the built-in trainer (each may be repeated):"},
        {"validation-data", "PATH", "the same for training.data.validationPaths",
         .text = (const char **)out->validation_items, .count = &out->validation.count, .count_max = PATHS_MAX},
        {"learner-arg", "ARG", "append an argument to each learner's command line", .text = out->run.learner_arguments,
         .count = &out->run.learner_argument_count, .count_max = OP_LEARNER_ARGUMENTS_MAX},
        {.before = "Ctrl-C or SIGTERM leaves the job, which continues without this machine.\n"
                   "Exit status: 0 job finished, 1 failed, 2 invalid input, 3 refused, 4 unreachable, 5 left or job "
                   "stopped."},
    };
    const struct op_syntax syntax = {.command = "join",
                                     .help = help,
                                     .options = options,
                                     .program = &out->program,
                                     .operands_min = 1,
                                     .operands_max = 1,
                                     .usage = "name one invitation file; your program goes after --"};
    struct op_parsed parsed;
    if (!op_cli_parse(&syntax, argc, argv, &parsed)) {
        return parsed.code;
    }
    struct dl_err err;
    if (!op_cli_count(learners, DL_SPEC_LEARNERS_MAX, &out->join.learners)) {
        return op_cli_usage("join", "--learners '%s': use a number from 1 to %d", learners, DL_SPEC_LEARNERS_MAX);
    }
    if (ranks != NULL && op_trainer_parse_ranks(ranks, &out->ranks, &err) != DL_OK) {
        return op_cli_usage("join", "%s", err.text);
    }
    if (out->program == NULL && out->ranks.max > 0) {
        return op_cli_usage("join", "--nproc needs your own program, after --");
    }
    if (out->program != NULL && out->data.count + out->validation.count + out->run.learner_argument_count > 0) {
        return op_cli_usage("join", "--data, --validation-data and --learner-arg are for the built-in trainer");
    }
    out->file = parsed.first;
    return parse_times(wait, grace, &out->join);
}

static enum dl_rc read_invitation(struct arguments *arguments, struct dl_spec **spec, struct dl_err *err)
{
    struct dl_invitation *invitation = &arguments->join.invitation;
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    enum dl_rc rc = dl_file_read(arguments->file, DL_INVITATION_BYTES_MAX, &text, &size, err);
    rc = rc == DL_OK ? dl_invitation_parse(text, size, invitation, err) : rc;
    rc = rc == DL_OK && arguments->url != NULL ? dl_invitation_url(arguments->url, invitation->url, err) : rc;
    if (rc == DL_OK) {
        rc = dl_spec_parse_recorded(invitation->manifest, strlen(invitation->manifest), arguments->file, spec, err);
    }
    if (rc != DL_OK) {
        return rc;
    }
    (*spec)->syncer.shards = invitation->shards;
    (*spec)->learners.max =
        DL_MAX((*spec)->learners.max, arguments->join.learners); /* It may have been raised since. */
    return DL_OK;
}

static enum dl_rc replace_paths(const struct dl_path_list *given, struct dl_path_list *paths, struct dl_err *err)
{
    char folder[PATH_MAX];
    if (given->count == 0) {
        return DL_OK;
    }
    if (getcwd(folder, sizeof folder) == NULL) {
        return dl_err_errno(err, DL_EIO, errno, "find the working directory");
    }
    free(dl_take(paths->items));
    return dl_path_list_copy(given, folder, "--data", paths, err);
}

static enum dl_rc prepare_builtin(struct arguments *arguments, struct dl_spec *spec, struct dl_err *err)
{
    struct dl_data_spec *data = &spec->training.data;
    struct op_data found;
    if (data->paths.count == 0) {
        return dl_err_set(err, DL_EINVAL,
                          "job %s does not use the built-in trainer: ask its owner for the training "
                          "script, and name it after --",
                          spec->name);
    }
    /* The model comes from the syncers, so this machine does not need the initial weights. */
    arguments->join.needs_model = spec->training.initial_weights[0] != 0;
    spec->training.initial_weights[0] = 0;
    enum dl_rc rc = replace_paths(&arguments->data, &data->paths, err);
    rc = rc == DL_OK ? replace_paths(&arguments->validation, &data->validation_paths, err) : rc;
    rc = rc == DL_OK ? op_data_check(arguments->run.programs->worker, spec, &found, err) : rc;
    return rc == DL_OK ? DL_OK : dl_err_wrap(err, "this machine needs a copy of the job's data (see --data)");
}

int op_cmd_join(int argc, char **argv)
{
    struct arguments arguments = {.run = {.log_level = "info"}};
    int code = parse(argc, argv, &arguments);
    if (code != OP_CLI_RUN) {
        return code;
    }
    struct dl_err err = {.text = ""};
    struct dl_spec *spec = NULL;
    struct op_programs programs;
    struct op_trainer trainer = {0};
    enum dl_rc rc = read_invitation(&arguments, &spec, &err);
    rc = rc == DL_OK ? op_programs_find(NULL, &programs, &err) : rc;
    arguments.run.spec = arguments.join.spec = spec;
    arguments.run.programs = &programs;
    arguments.run.join = &arguments.join;
    if (rc == DL_OK && arguments.program != NULL) {
        rc = op_trainer_make(arguments.program, NULL, &trainer, &err);
        trainer.ranks = arguments.ranks;
        arguments.run.trainer = &trainer;
    } else if (rc == DL_OK) {
        rc = prepare_builtin(&arguments, spec, &err);
    }
    rc = rc == DL_OK ? op_supervise(&arguments.run, &code, &err) : rc;
    op_trainer_release(&trainer);
    dl_spec_free(spec);
    dl_invitation_release(&arguments.join.invitation);
    code = rc == DL_OK ? code : op_cli_fail("join", &err);
    return rc == DL_EGONE ? DL_EXIT_REFUSED : code;
}
