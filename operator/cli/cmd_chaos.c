/* diloco chaos: disturbs a job on purpose for a while, and says how it took that. A run's supervisor does it to its own
 * processes (operator/local/disturb.c); a job in a cluster is disturbed from here (chaos_cluster.c). */
#include <errno.h>
#include <limits.h>
#include <poll.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/signalfd.h>

#include "common/exit_codes.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/os/stop_signals.h"
#include "common/text/json.h"
#include "operator/chaos/chaos_report.h"
#include "operator/cli/chaos_cluster.h"
#include "operator/cli/cli.h"
#include "operator/cli/cluster.h"
#include "operator/cli/options.h"
#include "operator/run/control.h"

#define POLL_MS 500

static const char help[] =
    "usage: diloco chaos [RUN] [options]\n"
    "       diloco chaos ddj/JOB --yes [options]\n"
    "\n"
    "Inject faults into a running job and report their effect. Only this job's processes and pods are affected,\n"
    "and all faults are undone at the end. A local run also gets the report as RUN/chaos.json. To inject faults\n"
    "from the first step, use `diloco run --chaos`.\n"
    "\n"
    "  --mtbi TIME      mean time between faults (default: 30s)\n"
    "  --for TIME       duration (default: 5min); Ctrl-C ends it early\n"
    "  --seed N         random seed of the fault schedule (default: 1)\n"
    "  --kinds LIST     comma-separated kinds of fault (default: all that are available)\n"
    "                     kill         kill a learner, or delete its pod\n"
    "                     kill-syncer  kill a syncer, or delete its pod\n"
    "                     pause        suspend a learner for a while (local only)\n"
    "                     slow         run a learner at half speed (local only)\n"
    "                     cut          close a learner's connections (local only)\n"
    "                     throttle     limit a learner's connections to 256 KiB/s (local only)\n"
    "                     full-disk    make a syncer's writes fail (local only)\n"
    "                     node         delete all of the job's pods on one node (cluster only)\n"
    "  --beside RUN     compare the loss with this fault-free run at the same number of tokens\n"
    "  --results FILE   write the metrics as JSON\n"
    "  --yes            confirm that pods may be deleted\n"
    "\n" OP_CLUSTER_HELP "\n";

struct arguments {
    const char *what, *results;
    struct op_chaos_target target; /* For a job in a cluster. */
    char plan[OP_CHAOS_TEXT_MAX];
    bool is_sure;
};

/* --- arguments --- */

/* The plan as the supervisor reads it: commas between kinds become plus signs, paths become absolute. */
static bool make_plan(const char *mtbi, const char *duration, const char *seed, const char *kinds, const char *beside,
                      char out[OP_CHAOS_TEXT_MAX])
{
    char folder[PATH_MAX] = "";
    if (beside != NULL && realpath(beside, folder) == NULL) {
        op_cli_usage("chaos", "--beside %s: %s", beside, strerror(errno));
        return false;
    }
    int used = snprintf(out, OP_CHAOS_TEXT_MAX, "mtbi=%.40s,for=%.40s,seed=%.40s", mtbi, duration, seed);
    if (kinds != NULL) {
        char *list = out + used;
        used += snprintf(list, OP_CHAOS_TEXT_MAX - (size_t)used, ",kinds=%.200s", kinds);
        for (char *comma = list + 1; (comma = strchr(comma, ',')) != NULL;) {
            *comma = '+';
        }
    }
    if (beside != NULL) {
        snprintf(out + used, OP_CHAOS_TEXT_MAX - (size_t)used, ",beside=%.4000s", folder);
    }
    return true;
}

static int parse(int argc, char **argv, struct arguments *out)
{
    const char *mtbi = "30s", *duration = "5min", *seed = "1", *kinds = NULL, *beside = NULL;
    const struct dl_option options[] = {
        {"mtbi", .text = &mtbi},        {"for", .text = &duration},
        {"seed", .text = &seed},        {"kinds", .text = &kinds},
        {"beside", .text = &beside},    {"results", .text = &out->results},
        {"yes", .flag = &out->is_sure}, {0},
    };
    const struct op_syntax syntax = {.command = "chaos",
                                     .help = help,
                                     .options = options,
                                     .place = &out->target.place,
                                     .operands_max = 1,
                                     .usage = "one run at a time"};
    struct op_parsed parsed;
    if (!op_cli_parse(&syntax, argc, argv, &parsed)) {
        return parsed.code;
    }
    out->what = parsed.first;
    return make_plan(mtbi, duration, seed, kinds, beside, out->plan) ? OP_CLI_RUN : DL_EXIT_USAGE;
}

/* --- a run on this machine --- */

/* True: the user wants to end. */
static bool wait_for_signal(int signals)
{
    struct pollfd fd = {.fd = signals, .events = POLLIN};
    struct signalfd_siginfo info;
    poll(&fd, 1, POLL_MS);
    return read(signals, &info, sizeof info) == (ssize_t)sizeof info;
}

/* The record from the run itself, or the one that it has left. */
static enum dl_rc read_record(const struct op_rundir *dir, cJSON **out, struct dl_err *err)
{
    DL_AUTO_FREE char *text = NULL;
    char path[OP_PATH_MAX];
    size_t size = 0;
    if (op_control_ask(dir, "chaos", &text, err) == DL_OK) {
        return dl_json_parse(text, strlen(text), out, err);
    }
    op_rundir_path(dir, OP_CHAOS_FILE, path);
    enum dl_rc rc = dl_file_read(path, DL_JSON_BYTES_MAX, &text, &size, err);
    return rc == DL_OK ? dl_json_parse(text, size, out, err) : rc;
}

static void show_new(const cJSON *record, int *shown)
{
    const cJSON *list = cJSON_GetObjectItemCaseSensitive(record, "disturbances");
    for (; *shown < cJSON_GetArraySize(list); (*shown)++) {
        const cJSON *one = cJSON_GetArrayItem(list, *shown);
        double lasts = dl_json_double(one, "lastsSeconds", 0);
        printf("%6.1f s  %-12s %s", dl_json_double(one, "seconds", 0), dl_json_text(one, "kind", ""),
               dl_json_text(one, "who", ""));
        if (lasts > 0) {
            printf(", for %.1f s", lasts);
        }
        printf("\n");
    }
    fflush(stdout);
}

static enum dl_rc tell(const struct op_rundir *dir, const char *plan, struct dl_err *err)
{
    char line[OP_CHAOS_TEXT_MAX + 8];
    DL_AUTO_FREE char *answer = NULL;
    snprintf(line, sizeof line, "chaos %s", plan);
    enum dl_rc rc = op_control_ask(dir, line, &answer, err);
    if (rc == DL_OK && strncmp(answer, "error: ", 7) == 0) {
        answer[strcspn(answer, "\n")] = 0;
        return dl_err_set(err, DL_EINVAL, "%s", answer + 7);
    }
    return rc;
}

static enum dl_rc disturb_run(const struct arguments *arguments, int signals, cJSON **record, struct dl_err *err)
{
    struct op_rundir dir;
    enum dl_rc rc = op_cluster_place_check(&arguments->target.place, NULL, err);
    rc = rc == DL_OK ? op_rundir_open(arguments->what, &dir, err) : rc;
    rc = rc == DL_OK ? tell(&dir, arguments->plan, err) : rc;
    int shown = 0;
    while (rc == DL_OK) {
        if (wait_for_signal(signals)) {
            struct dl_err ignored; /* A run that is gone disturbs nobody. */
            (void)!tell(&dir, "end", &ignored);
        }
        cJSON_Delete(*record);
        *record = NULL;
        rc = read_record(&dir, record, err);
        if (rc == DL_OK) {
            show_new(*record, &shown);
            if (dl_json_bool(*record, "over", true)) {
                return DL_OK;
            }
        }
    }
    return rc;
}

/* --- both --- */

static enum dl_rc write_results(const char *path, const cJSON *record, struct dl_err *err)
{
    DL_AUTO_FREE char *text = cJSON_PrintUnformatted(cJSON_GetObjectItemCaseSensitive(record, "measures"));
    DL_AUTO_FILE FILE *file = text != NULL ? fopen(path, "we") : NULL;
    return file != NULL && fprintf(file, "%s\n", text) > 0 && fflush(file) == 0
               ? DL_OK
               : dl_err_errno(err, DL_EIO, errno, "write the results to %s", path);
}

int op_cmd_chaos(int argc, char **argv)
{
    struct arguments arguments = {0};
    int code = parse(argc, argv, &arguments);
    if (code != OP_CLI_RUN) {
        return code;
    }
    arguments.target.job = op_cli_job(arguments.what);
    if (op_cli_is_kubectl && arguments.what == NULL) {
        return op_cli_usage("chaos", "name a job: kubectl diloco chaos JOB --yes (kubectl get ddj)");
    }
    if (arguments.target.job != NULL && !arguments.is_sure) {
        return op_cli_usage("chaos", "this deletes pods of job %s again and again: add --yes if you want that",
                            arguments.target.job);
    }
    sigset_t set = dl_stop_signals_block();
    DL_AUTO_FD int signals = signalfd(-1, &set, SFD_CLOEXEC | SFD_NONBLOCK);
    struct dl_err err = {.text = ""};
    cJSON *record = NULL;
    enum dl_rc rc = arguments.target.job != NULL
                        ? op_chaos_cluster(&arguments.target, arguments.plan, signals, &record, &err)
                        : disturb_run(&arguments, signals, &record, &err);
    if (rc == DL_OK) {
        printf("\n%s", dl_json_text(record, "text", ""));
        rc = arguments.results != NULL ? write_results(arguments.results, record, &err) : DL_OK;
    }
    cJSON_Delete(record);
    return rc == DL_OK ? DL_EXIT_OK : op_cli_fail("chaos", &err);
}
