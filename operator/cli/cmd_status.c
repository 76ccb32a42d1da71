/* status, top, scale, kill, stop, generate: what can be done with a run that is there. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "common/clock.h"
#include "common/exit_codes.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/text/quantity.h"
#include "operator/cli/cli.h"
#include "operator/cli/cluster.h"
#include "operator/cli/follow.h"
#include "operator/cli/options.h"
#include "operator/cli/phase.h"
#include "operator/run/control.h"
#include "operator/run/poller.h"
#include "operator/run/preflight.h"
#include "operator/run/trainer.h"
#include "operator/view/terminal.h"

#define STATUS_BYTES_MAX DL_JSON_BYTES_MAX
#define URL_WAIT_NS (3 * DL_NS_PER_SECOND)

/* --- where the view comes from --- */

struct wanted { /* What the command line asks for. */
    const char *what;
    const char *ca;                /* Certificate authority for an https URL; NULL: the system's. */
    const char *token_file;        /* For a URL: whom to show oneself as; NULL: nobody. */
    struct op_cluster_place place; /* For a job in a cluster. */
    bool is_json;
};

struct source {
    struct op_rundir dir;
    bool is_url;
    const char *url, *ca, *token_file;
    struct op_cluster *cluster; /* NULL: not in a cluster. */
};

static bool starts_with(const char *text, const char *start)
{
    return strncmp(text, start, strlen(start)) == 0;
}

static enum dl_rc source_open(const struct wanted *wanted, struct source *out, struct dl_err *err)
{
    const char *what = wanted->what, *job = op_cli_job(what);
    *out = (struct source){.url = what, .ca = wanted->ca, .token_file = wanted->token_file};
    out->is_url = what != NULL && (starts_with(what, "http://") || starts_with(what, "https://"));
    if (op_cli_is_kubectl && what == NULL) {
        return dl_err_set(err, DL_EINVAL, "name a job: kubectl diloco status JOB [-n NAMESPACE] (kubectl get ddj)");
    }
    if (!out->is_url && (wanted->ca != NULL || wanted->token_file != NULL)) {
        return dl_err_set(err, DL_EINVAL, "%s is for the address of a syncer, such as https://HOST:PORT",
                          wanted->ca != NULL ? "--tls-ca" : "--token-file");
    }
    enum dl_rc rc = op_cluster_place_check(&wanted->place, out->is_url ? NULL : job, err);
    if (rc != DL_OK || out->is_url) {
        return rc;
    }
    return job != NULL ? op_cluster_open_at(&wanted->place, job, &out->cluster, err)
                       : op_rundir_open(what, &out->dir, err);
}

static void source_close(struct source *source)
{
    op_cluster_close(source->cluster);
}

/* Reads the arguments of `status` and `top`. */
static int parse(const char *command, const char *help, int argc, char **argv, struct wanted *out)
{
    const struct dl_option options[] = {
        {"tls-ca", .text = &out->ca},
        {"token-file", .text = &out->token_file},
        {"json", .flag = &out->is_json},
        {0},
    };
    const struct op_syntax syntax = {.command = command,
                                     .help = help,
                                     .options = options,
                                     .place = &out->place,
                                     .operands_max = 1,
                                     .usage = "one run or job at a time"};
    struct op_parsed parsed;
    if (!op_cli_parse(&syntax, argc, argv, &parsed)) {
        return parsed.code;
    }
    out->what = parsed.first;
    return OP_CLI_RUN;
}

/* Reads the view from the run itself, or from what it left behind. A run that was killed in its work does not do now
 * what it wrote last. */
static enum dl_rc view_from_run(const struct source *source, struct op_view *view, struct dl_err *err)
{
    DL_AUTO_FREE char *text = NULL;
    enum dl_rc asked = op_control_ask(&source->dir, "status", &text, err);
    if (asked == DL_OK && text[0] == '{') {
        return op_view_from_json(view, text, strlen(text), err);
    }
    char path[OP_PATH_MAX];
    size_t size = 0;
    free(dl_take(text));
    op_rundir_path(&source->dir, "status.json", path);
    enum dl_rc rc = dl_file_read(path, STATUS_BYTES_MAX, &text, &size, err);
    if (rc == DL_ENOTFOUND) {
        return dl_err_set(err, rc, "%s holds no run (status.json is not there): name a run folder", source->dir.path);
    }
    rc = rc == DL_OK ? op_view_from_json(view, text, size, err) : rc;
    if (rc == DL_OK && asked == DL_ENOTFOUND && !view->is_over) {
        op_view_interrupt(view);
    }
    return rc;
}

static enum dl_rc view_from_poller(struct op_poller *poller, uint32_t count, struct op_view *view, struct dl_err *err)
{
    int64_t until_ns = dl_now_ns() + URL_WAIT_NS;
    for (uint32_t heard = 0; heard < count && dl_now_ns() < until_ns;) {
        op_poller_turn(poller, dl_now_ns());
        heard = 0;
        for (uint32_t i = 0; i < count; i++) {
            bool is_done = op_poller_view(poller, i, dl_now_ns(), false) != NULL || op_poller_error(poller, i)[0] != 0;
            heard += is_done ? 1 : 0;
        }
        if (heard < count) {
            op_poller_wait(poller, NULL, 0, 50);
        }
    }
    const struct dl_job_status *shards[DL_SPEC_SHARDS_MAX];
    for (uint32_t i = 0; i < count; i++) {
        shards[i] = op_poller_view(poller, i, dl_now_ns(), false);
    }
    struct dl_job_status combined;
    dl_status_init(&combined);
    enum dl_rc rc = dl_status_combine(shards, count, &combined, err);
    if (rc == DL_OK && combined.shards_heard == 0) {
        rc = dl_err_set(err, DL_ENET, "no syncer answers: %s", op_poller_error(poller, 0));
    }
    rc = rc == DL_OK ? op_view_from_status(view, &combined, err) : rc;
    dl_status_release(&combined);
    return rc;
}

/* `urls` has one URL for each shard, separated by commas. */
static enum dl_rc identify(struct op_poller *poller, const char *token_file, struct dl_err *err)
{
    char token[DL_SECRET_BYTES_MAX];
    enum dl_rc rc = dl_secret_read(token_file, token, err);
    return rc == DL_OK ? op_poller_identify(poller, token, err) : rc;
}

static enum dl_rc view_from_url(const struct source *source, struct op_view *view, struct dl_err *err)
{
    DL_AUTO_FREE char *copy = strdup(source->url);
    char *parts[DL_SPEC_SHARDS_MAX];
    uint32_t count = 0;
    for (char *part = copy, *next; part != NULL && count < DL_SPEC_SHARDS_MAX; part = next) {
        next = strchr(part, ',');
        if (next != NULL) {
            *next++ = 0;
        }
        char *status = strstr(part, "/status");
        if (status != NULL) {
            *status = 0;
        }
        parts[count++] = part;
    }
    struct op_poller *poller = NULL;
    enum dl_rc rc = op_poller_new(count, &poller, err);
    rc = rc == DL_OK && source->ca != NULL ? op_poller_set_ca(poller, source->ca, err) : rc;
    rc = rc == DL_OK && source->token_file != NULL ? identify(poller, source->token_file, err) : rc;
    for (uint32_t i = 0; rc == DL_OK && i < count; i++) {
        rc = op_poller_set_address(poller, i, parts[i], err);
    }
    rc = rc == DL_OK ? view_from_poller(poller, count, view, err) : rc;
    op_poller_free(poller);
    return rc;
}

static enum dl_rc source_read(const struct source *source, struct op_view *view, struct dl_err *err)
{
    if (source->cluster != NULL) {
        return op_cluster_read(source->cluster, view, err);
    }
    if (source->is_url) {
        return view_from_url(source, view, err);
    }
    return view_from_run(source, view, err);
}

/* --- status --- */

static void print_frame(const struct op_view *view)
{
    struct op_frame *frame = malloc(sizeof *frame);
    struct op_render_options options = {.width = 160, .height = OP_FRAME_LINES_MAX};
    if (frame != NULL) {
        op_render_frame(view, &options, frame);
        for (uint32_t i = 0; i < frame->line_count; i++) {
            puts(frame->text + frame->lines[i]);
        }
    }
    free(frame);
    dl_audit_print(&view->status.audit, "", stdout);
}

static bool wants_help(int argc, char **argv, const char *text)
{
    for (int i = 1; i < argc; i++) {
        if (strcmp(argv[i], "--help") == 0 || strcmp(argv[i], "-h") == 0) {
            puts(text);
            return true;
        }
    }
    return false;
}

static const char status_help[] =
    "usage: diloco status [RUN|URL|ddj/JOB] [options]\n"
    "\n"
    "Show a job's progress and learners. RUN is a run folder (default: the newest one in ./runs). URL is a\n"
    "syncer's http:// or https:// address; separate several shards with commas. For a job in a cluster, you need\n"
    "permission to get decoupleddilocojobs, and pods/proxy or pods/portforward.\n"
    "\n"
    "  --json              print JSON\n"
    "  --token-file FILE   any token of the job, which also verifies an https:// syncer\n"
    "  --tls-ca FILE       verify the syncer with this CA instead of the system's\n"
    "\n" OP_CLUSTER_HELP;

int op_cmd_status(int argc, char **argv)
{
    struct wanted wanted = {0};
    int code = parse("status", status_help, argc, argv, &wanted);
    if (code != OP_CLI_RUN) {
        return code;
    }
    struct dl_err err = {.text = ""};
    struct source source;
    struct op_view *view = NULL;
    enum dl_rc rc = source_open(&wanted, &source, &err);
    rc = rc == DL_OK ? op_view_new(&view, &err) : rc;
    rc = rc == DL_OK ? source_read(&source, view, &err) : rc;
    if (rc == DL_OK && wanted.is_json) {
        DL_AUTO_FREE char *text = op_view_to_json(view);
        puts(text != NULL ? text : "{}");
    } else if (rc == DL_OK) {
        DL_AUTO_JSON cJSON *job = NULL;
        if (!view->status.audit.known && source.cluster != NULL &&
            op_cluster_job(source.cluster, &job, &err) == DL_OK) {
            op_follow_read_audit(dl_json_member(dl_json_member(job, "status"), "syncer"), &view->status.audit);
        }
        print_frame(view);
    }
    op_view_free(view);
    source_close(&source);
    return rc == DL_OK ? DL_EXIT_OK : op_cli_fail("status", &err);
}

/* --- top --- */

static const char top_help[] =
    "usage: diloco top [RUN|URL|ddj/JOB] [options]\n"
    "\n"
    "Watch a job's status until it ends. Ctrl-C leaves the job running. See `diloco status --help` for options.";

int op_cmd_top(int argc, char **argv)
{
    struct wanted wanted = {0};
    int code = parse("top", top_help, argc, argv, &wanted);
    if (code != OP_CLI_RUN) {
        return code;
    }
    struct dl_err err = {.text = ""};
    struct source source;
    struct op_view *view = NULL;
    struct op_terminal terminal = {.fd = -1};
    enum dl_rc rc = source_open(&wanted, &source, &err);
    rc = rc == DL_OK ? op_view_new(&view, &err) : rc;
    rc = rc == DL_OK ? op_terminal_init(&terminal, STDOUT_FILENO, true, &err) : rc;
    DL_AUTO_FD int signals = op_follow_open_signals();
    while (rc == DL_OK && (rc = source_read(&source, view, &err)) == DL_OK) {
        if (terminal.is_terminal) {
            op_terminal_draw(&terminal, view);
        } else {
            char line[512];
            op_render_line(view, line, sizeof line);
            puts(line);
            fflush(stdout);
        }
        if (view->is_over || op_follow_wait(signals, &terminal)) {
            break;
        }
    }
    op_terminal_release(&terminal);
    op_view_free(view);
    source_close(&source);
    return rc == DL_OK ? DL_EXIT_OK : op_cli_fail("top", &err);
}

/* --- commands to a run --- */

static int tell(const char *command, const char *run, const char *line)
{
    struct op_rundir dir;
    struct dl_err err = {.text = ""};
    DL_AUTO_FREE char *answer = NULL;
    enum dl_rc rc = op_rundir_open(run, &dir, &err);
    rc = rc == DL_OK ? op_control_ask(&dir, line, &answer, &err) : rc;
    if (rc != DL_OK) {
        return op_cli_fail(command, &err);
    }
    bool is_error = strncmp(answer, "error: ", 7) == 0;
    fprintf(is_error ? stderr : stdout, "diloco %s: %s", command, is_error ? answer + 7 : answer);
    return is_error ? DL_EXIT_USAGE : DL_EXIT_OK;
}

static const char scale_help[] =
    "usage: diloco scale RUN|ddj/JOB N\n"
    "       diloco scale RUN --learner ID --nproc N\n"
    "\n"
    "Change the number of learners to N, between 0 and the job's learners.max.\n"
    "\n"
    "Or give one learner room for N ranks. Further ranks are killed at once, as by a preemption. The learner\n"
    "continues with the largest size that the run's --nproc allows, or waits, and grows when N is raised.\n"
    "\n" OP_CLUSTER_HELP;

static int scale_job(const struct op_cluster_place *place, const char *name, const char *count)
{
    uint64_t replicas = 0;
    if (count == NULL || !dl_whole_parse(count, DL_SPEC_LEARNERS_MAX, &replicas)) {
        return op_cli_usage("scale", "for a job in a cluster, give only its number of learners, up to %d",
                            DL_SPEC_LEARNERS_MAX);
    }
    char patch[64];
    struct op_cluster *cluster = NULL;
    struct dl_err err = {.text = ""};
    DL_AUTO_JSON cJSON *job = NULL;
    snprintf(patch, sizeof patch, "{\"spec\":{\"learners\":{\"replicas\":%u}}}", (unsigned)replicas);
    enum dl_rc rc = op_cluster_open_at(place, name, &cluster, &err);
    rc = rc == DL_OK ? op_cluster_job(cluster, &job, &err) : rc;
    if (rc == DL_OK && op_cluster_is_over(op_phase_of(job))) { /* Any edit would restart a Failed job. */
        rc = dl_err_set(&err, DL_EINVAL, "job %s is %s: first use `diloco submit --resume %s %s`", name,
                        op_phase_of(job), name, op_phase_resume_options(job));
    }
    rc = rc == DL_OK ? op_cluster_patch_job(cluster, patch, &err) : rc;
    op_cluster_close(cluster);
    if (rc != DL_OK) {
        return op_cli_fail("scale", &err);
    }
    printf("job %s is scaled to %u%s\n", name, (unsigned)replicas,
           op_phase_is_at_rest(job) ? ", and stays suspended" : "");
    return DL_EXIT_OK;
}

int op_cmd_scale(int argc, char **argv)
{
    char line[128];
    if (argc == 3 && argv[1][0] != '-' && op_cli_job(argv[1]) == NULL && strncmp(argv[2], "--", 2) != 0 &&
        strcmp(argv[2], "-h") != 0) {
        snprintf(line, sizeof line, "scale %s", argv[2]);
        return tell("scale", argv[1], line);
    }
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
    struct op_parsed parsed;
    if (!op_cli_parse(&syntax, argc, argv, &parsed)) {
        return parsed.code;
    }
    struct dl_err err;
    const char *job = op_cli_job(parsed.first), *count = parsed.operands.count == 2 ? parsed.operands.items[1] : NULL;
    if (job != NULL) {
        return scale_job(&place, job, learner == NULL && ranks == NULL ? count : NULL);
    }
    if (op_cluster_place_check(&place, NULL, &err) != DL_OK) {
        return op_cli_fail("scale", &err);
    }
    if (learner == NULL || ranks == NULL || count != NULL) {
        return op_cli_usage("scale", "%s", syntax.usage);
    }
    snprintf(line, sizeof line, "nproc %.32s %.32s", learner, ranks);
    return tell("scale", parsed.first, line);
}

static const char kill_help[] =
    "usage: diloco kill RUN learner ID [SIGNAL]\n"
    "       diloco kill RUN syncer SHARD [SIGNAL]\n"
    "\n"
    "Send a signal to a process, to test how the run recovers. SIGNAL is a name or a number (default: KILL).";

int op_cmd_kill(int argc, char **argv)
{
    if (wants_help(argc, argv, kill_help)) {
        return DL_EXIT_OK;
    }
    if (argc != 4 && argc != 5) {
        return op_cli_usage("kill", "name a run, what (learner or syncer), and which");
    }
    char line[256];
    snprintf(line, sizeof line, "kill %s %s %s", argv[2], argv[3], argc == 5 ? argv[4] : "KILL");
    return tell("kill", argv[1], line);
}

static const char stop_help[] =
    "usage: diloco stop RUN|ddj/JOB\n"
    "\n"
    "Stop a run gracefully: merge once more, upload a checkpoint if it has a bucket, and export the weights. It can\n"
    "be resumed. For a job in a cluster, you need permission to get its Secret, and pods/proxy or\n"
    "pods/portforward.\n"
    "\n" OP_CLUSTER_HELP;

static void warn_of_state_loss(struct op_cluster *cluster)
{
    DL_AUTO_FREE char *text = NULL;
    struct dl_job_status status;
    struct dl_err ignored; /* The command itself reports a syncer that does not answer. */
    dl_status_init(&status);
    if (op_cluster_ask(cluster, "status", &text, &ignored) == DL_OK &&
        dl_status_parse(text, strlen(text), &status, &ignored) == DL_OK && status.connected > status.remote &&
        status.keeping.phase < DL_KEEPING_READY) {
        fprintf(stderr, "warning: the job will not keep the optimizer state, because %s\n",
                status.keeping.phase == DL_KEEPING_NO_ROOM ? DL_NO_ROOM_FOR_STATE : DL_NO_KEEPER);
    }
    dl_status_release(&status);
}

static int stop_job(const struct op_cluster_place *place, const char *job)
{
    struct op_cluster *cluster = NULL;
    struct dl_err err = {.text = ""};
    cJSON *object = NULL;
    enum dl_rc rc = op_cluster_open_at(place, job, &cluster, &err);
    rc = rc == DL_OK ? op_cluster_job(cluster, &object, &err) : rc;
    if (rc == DL_OK && op_phase_has_scripts(object) && op_phase_is(object, "Running")) {
        warn_of_state_loss(cluster);
    }
    for (uint32_t shard = 0; rc == DL_OK && shard < op_cluster_shards(object); shard++) {
        DL_AUTO_FREE char *response = NULL;
        rc = op_cluster_command(cluster, shard, (struct dl_command){.verb = "stop"}, &response, &err);
    }
    cJSON_Delete(object);
    op_cluster_close(cluster);
    if (rc != DL_OK) {
        return op_cli_fail("stop", &err);
    }
    printf("job %s is stopping; its weights are safe once its phase is Stopped\n", job);
    return DL_EXIT_OK;
}

int op_cmd_stop(int argc, char **argv)
{
    struct op_cluster_place place = {0};
    struct dl_err err;
    const struct op_syntax syntax = {.command = "stop",
                                     .help = stop_help,
                                     .place = &place,
                                     .operands_min = 1,
                                     .operands_max = 1,
                                     .usage = "name a run"};
    struct op_parsed parsed;
    if (!op_cli_parse(&syntax, argc, argv, &parsed)) {
        return parsed.code;
    }
    const char *job = op_cli_job(parsed.first);
    if (op_cluster_place_check(&place, job, &err) != DL_OK) {
        return op_cli_fail("stop", &err);
    }
    return job != NULL ? stop_job(&place, job) : tell("stop", parsed.first, "stop");
}

/* --- generate --- */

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
    "written by `diloco export`. The options are those of this command:\n";

int op_cmd_generate(int argc, char **argv)
{
    struct dl_err err = {.text = ""};
    static struct op_programs programs;
    if (op_programs_find(NULL, &programs, &err) != DL_OK) {
        return op_cli_fail("generate", &err);
    }
    bool has_weights = false;
    for (int i = 1; i < argc; i++) {
        has_weights = has_weights || strncmp(argv[i], "--weights", 9) == 0;
    }
    if (wants_help(argc, argv, generate_help)) {
        fflush(stdout);
        has_weights = true;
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
