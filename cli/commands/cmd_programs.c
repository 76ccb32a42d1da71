/* diloco replay, sim and generate: hand over to other programs beside this one. */
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "cli/commands/cli.h"
#include "cli/run_folder/preflight.h"
#include "cli/run_folder/rundir.h"
#include "cli/run_folder/trainer.h"

/* Whether a run is named among the options of diloco-replay, or its help is asked for. */
static bool names_a_run(int argc, char **argv)
{
    for (int i = 1; i < argc; i++) {
        if (strcmp(argv[i], "--until") == 0 || strcmp(argv[i], "--from") == 0 || strcmp(argv[i], "--threads") == 0) {
            i++; /* Its value. */
        } else if (argv[i][0] != '-' || strcmp(argv[i], "--help") == 0 || strcmp(argv[i], "-h") == 0) {
            return true;
        }
    }
    return false;
}

/* Becomes the program, with `first` (NULL: nothing) before the other arguments. Returns only when that fails. */
static int hand_over(const char *program_name, int argc, char **argv, const char *first)
{
    struct dl_err err = {.text = ""};
    char program[OP_PATH_MAX];
    enum dl_rc rc = op_program_find(program_name, program, &err);
    const char **out = calloc((size_t)argc + 3, sizeof *out);
    if (out == NULL) {
        return DL_EXIT_FAILED;
    }
    int used = 0;
    out[used++] = program;
    if (first != NULL) {
        out[used++] = first;
    }
    for (int i = 1; i < argc; i++) {
        out[used++] = argv[i];
    }
    if (rc == DL_OK) {
        execv(program, (char *const *)out);
        dl_err_set(&err, DL_EIO, "cannot execute %s", program);
    }
    free(out);
    return op_cli_fail(argv[0], &err);
}

int op_cmd_replay(int argc, char **argv)
{
    struct dl_err err = {.text = ""};
    struct op_rundir dir;
    bool is_named = names_a_run(argc, argv);
    if (!is_named && op_rundir_open(NULL, &dir, &err) != DL_OK) {
        return op_cli_fail("replay", &err);
    }
    return hand_over("diloco-replay", argc, argv, is_named ? NULL : dir.path);
}

int op_cmd_sim(int argc, char **argv)
{
    return hand_over("diloco-sim", argc, argv, NULL);
}

/* Finds the weights that a run has exported. `text` may also name a folder with weights. */
static enum dl_rc find_weights(const struct op_rundir *dir, char out[OP_PATH_MAX], struct dl_err *err)
{
    char path[OP_PATH_MAX];
    op_rundir_path(dir, "config.json", path);
    if (access(path, R_OK) == 0) {
        snprintf(out, OP_PATH_MAX, "%s", dir->path);
        return DL_OK;
    }
    op_rundir_path(dir, "final", out);
    op_rundir_path(dir, OP_TRAINER_FILE, path);
    if (access(path, F_OK) == 0) {
        return dl_err_set(
            err, DL_EUNSUPPORTED,
            "%s: the model is that of a program of your own, which has to make the text itself; its weights "
            "are in %s when the run has ended",
            dir->path, out);
    }
    op_rundir_path(dir, "final/config.json", path);
    return access(path, R_OK) == 0
               ? DL_OK
               : dl_err_set(err, DL_ENOTFOUND,
                            "%s is not there: the run has not exported its weights yet; it does so when it ends "
                            "(before: `diloco export RUN --out DIR`, then `diloco generate DIR`)",
                            path);
}

static const char generate_help[] =
    "usage: diloco generate [RUN|DIR] [options]\n"
    "\n"
    "Generate text with the built-in model of a finished run (default: the newest one in ./runs), or of a folder\n"
    "written by `diloco export`.\n"
    "\n"
    "  --prompt TEXT      text to continue, or token IDs unless the vocabulary is bytes (default: a line break)\n"
    "  --tokens N         tokens to generate (default: 400)\n"
    "  --temperature T    0 always takes the likeliest token (default: 0.8)\n"
    "  --top-k K          sample from the K likeliest tokens; 0 for all (default: 40)\n"
    "  --top-p P          cumulative probability for nucleus sampling (default: 1)\n"
    "  --seed S           the same seed gives the same text (default: 1)\n"
    "  --threads N        compute threads (default: 1)\n"
    "  --weights DIR      the same as naming DIR\n"
    "  --log-level LEVEL  debug, info (default), warn or error\n"
    "  --help, --version";

int op_cmd_generate(int argc, char **argv)
{
    struct dl_err err = {.text = ""};
    static struct op_programs programs;
    if (op_cli_wants_help(argc, argv, generate_help)) {
        return DL_EXIT_OK;
    }
    if (op_programs_find(NULL, &programs, &err) != DL_OK) {
        return op_cli_fail("generate", &err);
    }
    bool has_weights = false;
    for (int i = 1; i < argc; i++) {
        has_weights = has_weights || strncmp(argv[i], "--weights", 9) == 0;
    }
    const char **out = calloc((size_t)argc + 4, sizeof *out);
    char weights[OP_PATH_MAX];
    int used = 0, from = 1;
    if (out == NULL) {
        return DL_EXIT_FAILED;
    }
    out[used++] = programs.worker;
    out[used++] = "generate";
    if (!has_weights) {
        /* A run folder stands for the weights in it. */
        const char *run = argc > 1 && argv[1][0] != '-' ? argv[1] : NULL;
        struct op_rundir dir;
        from += run != NULL ? 1 : 0;
        if (op_rundir_open(run, &dir, &err) != DL_OK) {
            free(out);
            return op_cli_fail("generate", &err);
        }
        if (find_weights(&dir, weights, &err) != DL_OK) {
            free(out);
            return op_cli_fail("generate", &err);
        }
        out[used++] = "--weights";
        out[used++] = weights;
    }
    for (int i = from; i < argc; i++) {
        out[used++] = argv[i];
    }
    execv(programs.worker, (char *const *)out);
    free(out);
    dl_err_set(&err, DL_EIO, "cannot execute %s", programs.worker);
    return op_cli_fail("generate", &err);
}
