/* diloco-replay: the program that executes a recorded run again and says where it first differs. It reads the arguments
 * and chooses the same matrix kernels that the learners used; all else is sim_replay. */
#include <cblas.h>
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "common/buf.h"
#include "common/clock.h"
#include "common/exit_codes.h"
#include "common/mem.h"
#include "common/os/machine.h"
#include "common/text/options.h"
#include "common/text/quantity.h"
#include "common/version.h"
#include "sim/replay/folders.h"
#include "sim/replay/replay.h"
#include "sim/replay/report.h"
#include "worker/model/blas.h"
#include "worker/train/trainer.h"

/* Set in a process that was restarted with other kernels, so that it does not restart again. */
#define AGAIN_ENV "DILOCO_REPLAY_KERNELS"
#define REPORT_BYTES_MAX 65536
#define PROGRESS_NS (2 * DL_NS_PER_SECOND)

static const char help[] =
    "diloco replay: replays a run of the built-in trainer in one process, and compares every version with the tape\n"
    "\n"
    "  diloco replay RUN [options]           RUN: a run folder, or the state folder of every shard";

struct arguments {
    struct sim_replay_options options;
    bool json, quiet, help, version;
    const char *from;
    char **folders;
    uint32_t folder_count;
};

/* Returns false after it has said what is wrong. */
static bool parse(int argc, char **argv, struct arguments *out)
{
    const char *until = NULL, *threads_text = NULL;
    *out = (struct arguments){.options = {.until = UINT64_MAX}};
    const struct dl_option options[] = {
        {"until", "ROUND", "end after this round", .text = &until},
        {"from", "CHECKPOINT",
         "begin with the versions of a checkpoint (its name or id). Learners that lived across it are not executed: "
         "their pushes must have been kept (syncer.keepPushes)",
         .text = &out->from},
        {"verify-only", NULL, "check the merges only, with the pushes that the syncer kept (syncer.keepPushes)",
         .flag = &out->options.verify_only},
        {"threads", "N", "compute threads (default: one per core); the result does not depend on it",
         .text = &threads_text},
        {"json", NULL, "the result as JSON", .flag = &out->json},
        {"quiet", NULL, "no progress", .flag = &out->quiet},
        {"version", .flag = &out->version},
        {.before =
             "Exit codes: 0 all versions are bit-identical, 1 a difference was found, 2 the run cannot be replayed."},
    };
    struct dl_operands operands;
    struct dl_err err;
    if (dl_options_parse(options, argc, argv, &operands, &err) != DL_OK) {
        fprintf(stderr, "diloco replay: %s; see diloco replay --help\n", err.text);
        return false;
    }
    uint64_t threads = DL_MIN(dl_machine_processors(), 64u);
    bool is_until_valid = until == NULL || dl_whole_parse(until, UINT64_MAX, &out->options.until);
    if (!is_until_valid || (threads_text != NULL && (!dl_whole_parse(threads_text, 64, &threads) || threads == 0))) {
        fprintf(stderr, "diloco replay: '%s' is no number, or out of range\n", is_until_valid ? threads_text : until);
        return false;
    }
    out->help = operands.wants_help;
    if (out->help) {
        dl_options_help(help, options);
    }
    out->options.threads = (uint32_t)threads;
    out->folders = operands.items;
    out->folder_count = (uint32_t)operands.count;
    if (out->folder_count == 0 && !out->help && !out->version) {
        fprintf(stderr, "diloco replay: give a run folder; see diloco replay --help\n");
        return false;
    }
    return true;
}

/* --- the matrix kernels ------------------------------------------------------------------------------------------- */

static const char *trainer_of(const struct sim_record *record)
{
    for (uint32_t i = 0; i < record->incarnation_count; i++) {
        if (record->incarnations[i].trainer[0] != 0) {
            return record->incarnations[i].trainer;
        }
    }
    return "";
}

/* Makes sure that matrix products are computed by the kernels that the learners used, since others round
 * differently. OpenBLAS chooses its kernels when a program starts, so this program may have to start again. Returns
 * only if it does not. */
static void use_kernels_of(const struct sim_record *record, char **argv)
{
    char core[32] = "", wanted[DL_WIRE_TRAINER_MAX];
    snprintf(wanted, sizeof wanted, "%s", trainer_of(record));
    /* The name looks like this: "builtin 1, OpenBLAS 0.3.21 SkylakeX, avx512". */
    char *end = strrchr(wanted, ',');
    if (end != NULL) {
        *end = 0;
        const char *begin = strrchr(wanted, ' ');
        snprintf(core, sizeof core, "%s", begin == NULL ? "" : begin + 1);
    }
    if (core[0] == 0 || strcmp(core, openblas_get_corename()) == 0 || getenv(AGAIN_ENV) != NULL) {
        return;
    }
    setenv("OPENBLAS_CORETYPE", core, 1);
    setenv(AGAIN_ENV, core, 1);
    execv("/proc/self/exe", argv);
}

static void warn_of_trainers(const struct sim_record *record)
{
    char ours[WK_TRAINER_NAME_MAX];
    wk_trainer_name(ours);
    for (uint32_t i = 0; i < record->incarnation_count; i++) {
        const struct sim_incarnation_record *who = &record->incarnations[i];
        if (who->trainer[0] != 0 && strcmp(who->trainer, ours) != 0) {
            fprintf(stderr,
                    "diloco replay: learner %" PRId64 " computed with \"%s\", this machine with \"%s\": "
                    "this alone may change bits\n",
                    who->learner, who->trainer, ours);
            return;
        }
    }
}

/* --- running ------------------------------------------------------------------------------------------------------ */

struct progress {
    int64_t said_ns;
};

static void say_progress(void *context, uint64_t done, uint64_t of)
{
    struct progress *progress = context;
    int64_t now_ns = dl_now_ns();
    if (now_ns - progress->said_ns >= PROGRESS_NS) {
        fprintf(stderr, "%" PRIu64 " of %" PRIu64 " versions\n", done, of);
        progress->said_ns = now_ns;
    }
}

static int replay(struct sim_record *record, struct arguments *arguments)
{
    struct progress progress = {.said_ns = dl_now_ns()};
    struct dl_err err;
    struct sim_replay_result result;
    if (!arguments->quiet) {
        arguments->options.progress = say_progress;
        arguments->options.context = &progress;
    }
    int64_t start_ns = dl_now_ns();
    enum dl_rc rc = sim_replay_run(record, &arguments->options, &result, &err);
    struct dl_buf text;
    dl_buf_init(&text, REPORT_BYTES_MAX);
    double seconds = (double)(dl_now_ns() - start_ns) / 1e9;
    if (arguments->json) {
        sim_report_json(&text, record, &result, seconds, rc == DL_OK ? NULL : err.text);
    } else if (rc == DL_OK) {
        sim_report_text(&text, record, &result, seconds);
    }
    DL_AUTO_FREE char *report = dl_buf_take(&text);
    fputs(report == NULL ? "" : report, stdout);
    dl_buf_release(&text);
    if (rc != DL_OK) {
        fprintf(stderr, "diloco replay: after %" PRIu64 " rounds that agree: %s\n", result.rounds, err.text);
        return DL_EXIT_USAGE;
    }
    bool lacks_pushes = arguments->options.verify_only && !record->specs[0].spec->syncer.keep_pushes;
    bool has_limit = arguments->options.until != UINT64_MAX;
    if (result.rounds == 0 && !result.difference.found && (arguments->options.verify_only || has_limit)) {
        fprintf(stderr, "diloco replay: nothing was compared, since %s\n",
                has_limit && !lacks_pushes ? "no round up to that of --until has merged: raise --until"
                                           : "no pushes were kept: set syncer.keepPushes, or leave out --verify-only");
        return DL_EXIT_USAGE;
    }
    return result.difference.found ? DL_EXIT_FAILED : DL_EXIT_OK;
}

int main(int argc, char **argv)
{
    struct arguments arguments;
    struct sim_folders folders;
    struct dl_err err;
    if (!parse(argc, argv, &arguments)) {
        return DL_EXIT_USAGE;
    }
    if (arguments.help || arguments.version) {
        fputs(arguments.help ? "" : "diloco-replay " DL_VERSION "\n", stdout);
        return DL_EXIT_OK;
    }
    enum dl_rc rc = sim_folders_find(arguments.folders, arguments.folder_count, &folders, &err);
    const char *paths[DL_SPEC_SHARDS_MAX];
    for (uint32_t i = 0; rc == DL_OK && i < folders.count; i++) {
        paths[i] = folders.paths[i];
    }
    struct sim_record *record = NULL;
    if (rc == DL_OK) {
        rc = sim_record_open(paths, folders.count, &record, &err);
    }
    static uint64_t from[DL_SPEC_FRAGMENTS_MAX];
    if (rc == DL_OK && arguments.from != NULL) {
        rc = sim_record_checkpoint(record, arguments.from, from, &err);
        arguments.options.from = from;
    }
    if (rc != DL_OK) {
        fprintf(stderr, "diloco replay: %s\n", err.text);
        sim_record_free(record);
        return DL_EXIT_USAGE;
    }
    int code = DL_EXIT_USAGE;
    if (!arguments.options.verify_only) {
        use_kernels_of(record, argv);
        setenv(WK_BLAS_KEEP_ENV, "1", 1);
        struct wk_blas_report blas;
        rc = wk_blas_init(argc, argv, &blas, &err);
        warn_of_trainers(record);
    }
    if (rc == DL_OK) {
        code = replay(record, &arguments);
    } else {
        fprintf(stderr, "diloco replay: %s\n", err.text);
    }
    sim_record_free(record);
    return code;
}
