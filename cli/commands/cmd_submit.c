/* The command `diloco submit`: ships the working folder with a job, follows the job, and downloads its weights. */
#include <math.h>
#include <string.h>

#include "cli/cluster/download.h"
#include "cli/cluster/follow.h"
#include "cli/cluster/saved_logs.h"
#include "cli/commands/options.h"
#include "cli/run_folder/trainer.h"
#include "cli/submit/change.h"
#include "cli/submit/cluster.h"
#include "cli/submit/code.h"
#include "cli/submit/manifests.h"
#include "cli/submit/start.h"
#include "common/mem.h"
#include "common/spec/document.h"
#include "common/text/json.h"
#include "common/text/quantity.h"
#include "common/text/quote.h"
#include "common/text/utf8.h"

#define GPUS_MAX 64

_Static_assert(OP_CODE_MIB_MAX == 8, "the help names this limit");
static const char help[] =
    "usage: diloco submit JOB.yaml [options] -- PROGRAM ARGS...\n"
    "       diloco submit [JOB.yaml] --resume JOB [options] [-- PROGRAM ARGS...]\n"
    "       diloco submit [JOB.yaml] --join CONTEXT/JOB [options] -- PROGRAM ARGS...\n"
    "\n"
    "Train on Kubernetes with the code in the working folder. Creates the next free job <name>-<n>, shows its\n"
    "progress, and saves the learners' output and the weights in runs/<name>-<n>. The folder may pack to 8 MiB,\n"
    "not counting what .gitignore lists. Likely credentials are left out. The options apply to all pools.";

struct arguments {
    const char *manifest, *evaluator;
    struct op_submission submission;
    struct op_cluster_place place;
    struct op_submit_join join;
    struct op_resume_options resume;
    bool is_dry_run, is_plain;
};

static bool is_utf8(const char *text)
{
    for (size_t left = strlen(text), bytes; left > 0; text += bytes, left -= bytes) {
        bytes = dl_utf8_bytes((const uint8_t *)text, left);
        if (bytes == 0) {
            return false;
        }
    }
    return true;
}

static bool is_object_name(const char *name)
{
    return strlen(name) <= OP_NAME_MAX && name[strspn(name, "abcdefghijklmnopqrstuvwxyz0123456789.-")] == 0;
}

/* `here` is where the learners will run. */
static int parse_join(struct op_submit_join *join, const struct op_cluster_place *here)
{
    if (join->target == NULL) {
        bool has_others = join->namespace != NULL || join->site != NULL || join->learners != NULL ||
                          join->url != NULL || join->ca != NULL;
        return has_others ? op_cli_usage("submit", "--join-namespace, --site, --ca, --learners and --url need --join")
                          : OP_CLI_RUN;
    }
    const char *slash = strrchr(join->target, '/'); /* The names of EKS's contexts have one, too. */
    if (slash == NULL || slash == join->target || slash[1] == 0 || strlen(slash + 1) >= DL_SPEC_NAME_MAX ||
        (size_t)(slash - join->target) >= sizeof join->context) {
        return op_cli_usage("submit", "--join '%s': name a kubeconfig context and a job in it, as in west/mine-1",
                            join->target);
    }
    snprintf(join->context, sizeof join->context, "%.*s", (int)(slash - join->target), join->target);
    snprintf(join->job, sizeof join->job, "ddj/%s", slash + 1);
    join->site = join->site != NULL ? join->site : here->context;
    if (join->site == NULL || !dl_site_name_is_valid(join->site)) {
        return op_cli_usage("submit",
                            "name this cluster with --site: up to %d lowercase letters, digits and inner hyphens, "
                            "starting with a letter",
                            DL_SITE_NAME_MAX - 1);
    }
    const uint32_t most = DL_GRANT_IDS_MAX - DL_GRANT_IDS_FIRST;
    if (join->learners != NULL && !op_cli_count(join->learners, most, &join->count)) {
        return op_cli_usage("submit", "--learners %s: give a number from 1 to %u", join->learners, most);
    }
    return OP_CLI_RUN;
}

static int parse_resume(const char *budget, struct arguments *out)
{
    struct op_resume_options *resume = &out->resume;
    const char *job = op_cluster_job_name(resume->job);
    double count = 0;
    resume->job = job != NULL ? job : resume->job;
    resume->manifest = out->manifest;
    resume->is_dry_run = out->is_dry_run;
    out->submission.namespace = out->place.namespace;
    if (!is_object_name(resume->job) || strlen(resume->job) >= DL_SPEC_NAME_MAX) {
        return op_cli_usage("submit", "--resume %s: name a job, as in mine-1 (see kubectl get ddj)", resume->job);
    }
    if (out->join.target != NULL) {
        return op_cli_usage("submit", "a site's job keeps its invitation, so use --resume without --join");
    }
    if (out->is_dry_run && (resume->checkpoint != NULL || resume->continues)) {
        return op_cli_usage("submit", "--dry-run goes with neither --checkpoint nor --continue");
    }
    if (budget != NULL && !dl_whole_parse(budget, INT64_MAX, &resume->budget)) {
        resume->budget = dl_count_parse(budget, &count) && count < 0x1p63 ? (uint64_t)round(count) : 0;
    }
    if (budget != NULL && resume->budget == 0) {
        return op_cli_usage("submit", "--budget %s: give the run's total, such as 500M", budget);
    }
    return parse_join(&out->join, &out->place);
}

static int parse(int argc, char **argv, struct arguments *out)
{
    struct op_submission *submission = &out->submission;
    const char *gpus = NULL, *budget = NULL;
    for (int i = 1; i < argc; i++) {
        if (!is_utf8(argv[i])) {
            return op_cli_usage("submit", "argument %d is not UTF-8, which Kubernetes requires", i);
        }
    }
    const struct dl_option options[] = {
        {"image", "IMAGE", "with PyTorch or JAX (default: the template's, or " OP_DEFAULT_IMAGE ")",
         .text = &submission->image, .is_single = true},
        {"gpus", "N", "NVIDIA GPUs for each learner's pod; `torchrun` starts one process for each", .text = &gpus},
        {"requirements", "FILE", "install these with pip for the job's pods", .text = &submission->requirements,
         .is_single = true},
        {"data", "CLAIM", "mount this PersistentVolumeClaim read-only at /data", .text = &submission->data_claim,
         .is_single = true},
        {"env-from", "SECRET", "set environment variables from this Secret", .text = &submission->secret,
         .is_single = true},
        {"evaluator", "COMMAND",
         "report the merged model's validation loss with this script, in one more pod; with --resume, an empty COMMAND "
         "removes it",
         .text = &out->evaluator},
        {"dry-run", NULL, "print the manifests, under the job's own name; only --resume reads the cluster",
         .flag = &out->is_dry_run},
        {"no-tty", NULL, "print plain lines instead of the live view", .flag = &out->is_plain},
        {"resume", "JOB", "that job; JOB.yaml may change its mutable fields", .text = &out->resume.job,
         .is_single = true,
         .before = "To attach to a job, or to change it in any phase. It gets this folder's code if its script is "
                   "here, and keeps\n"
                   "the command and options that you omit. Running learners are replaced a few at a time.\n"
                   "Changed files are listed first. A folder that has little in common with the job's code needs the "
                   "command."},
        {"budget", "N", "its new total training.tokenBudget, such as 20B", .text = &budget},
        {"checkpoint", "ID", "first roll back to this checkpoint, or to `good`", .text = &out->resume.checkpoint},
        {"keep-code", NULL, "do not ship this folder; without other options, only attach",
         .flag = &out->resume.keeps_code},
        {"continue", NULL, "continue a suspended, stopped or failed job even if nothing has changed",
         .flag = &out->resume.continues},
        {"join", "CONTEXT/JOB", "that job, by its kubeconfig context and its name", .text = &out->join.target,
         .is_single = true,
         .before = "To add learners to a job in another cluster, which needs syncer.expose. You need permission to get "
                   "its Secret."},
        {"join-namespace", "NAME", "its namespace (default: -n, or its context's)", .text = &out->join.namespace},
        {"site", "NAME", "this cluster's name in that job (default: --context)", .text = &out->join.site},
        {"learners", "N", "how many are invited, and started without a manifest (default: 1, or the manifest's)",
         .text = &out->join.learners},
        {"url", "URL", "its address as seen from here (default: its own)", .text = &out->join.url},
        {"ca", "FILE", "the private CA of its Ingress or Gateway", .text = &out->join.ca},
        {.before = "Ctrl-C detaches with exit status 5, and the job keeps running."},
    };
    const struct op_syntax syntax = {.command = "submit",
                                     .help = help,
                                     .options = options,
                                     .place = &out->place,
                                     .program = &submission->command,
                                     .operands_max = 1,
                                     .usage = "name a manifest and a command, as in: job.yaml -- python3 train.py"};
    struct op_parsed parsed;
    if (!op_cli_parse(&syntax, argc, argv, &parsed)) {
        return parsed.code;
    }
    if (submission->data_claim != NULL && !is_object_name(submission->data_claim)) {
        return op_cli_usage("submit", "--data %s: name a PersistentVolumeClaim in the job's namespace, not a path",
                            submission->data_claim);
    }
    if (submission->secret != NULL && !is_object_name(submission->secret)) {
        return op_cli_usage("submit", "--env-from %s: name a Secret in the job's namespace, not a path",
                            submission->secret);
    }
    if (gpus != NULL && !op_cli_count(gpus, GPUS_MAX, &submission->gpus)) {
        return op_cli_usage("submit", "--gpus %s: give a number from 1 to %d", gpus, GPUS_MAX);
    }
    if (out->evaluator != NULL && out->join.target != NULL) {
        return op_cli_usage("submit", "a site's job cannot have an evaluator; give --evaluator to the inviting job");
    }
    out->manifest = parsed.first;
    if (out->resume.job != NULL) {
        return parse_resume(budget, out);
    }
    if (budget != NULL || out->resume.checkpoint != NULL || out->resume.keeps_code || out->resume.continues) {
        return op_cli_usage("submit", "--budget, --checkpoint, --keep-code and --continue need --resume");
    }
    if (submission->command == NULL || (out->manifest == NULL && out->join.target == NULL)) {
        return op_cli_usage("submit", "%s", syntax.usage);
    }
    if (out->is_dry_run && out->join.target != NULL) {
        return op_cli_usage("submit", "--join needs both clusters: for manifests, use `diloco invite` and name its "
                                      "Secret in spec.invitation");
    }
    return parse_join(&out->join, &out->place);
}

static enum dl_rc dry_run(const struct op_submission *submission, struct dl_err *err)
{
    if (submission->spec->bucket.url[0] != 0) {
        fprintf(stderr, "warning: when applied, this job resumes any run named %s in %s\n", submission->name,
                submission->spec->bucket.url);
    }
    DL_AUTO_JSON cJSON *job = NULL;
    enum dl_rc rc = op_manifests_job(submission, &job, err);
    op_manifests_warn(job, stderr);
    return rc == DL_OK ? op_manifests_print(submission, job, stdout, err) : rc;
}

/* --- the cluster --- */

static void print_next_steps(const struct op_cluster_place *place, const struct op_submitted *run, bool has_ended,
                             bool has_weights)
{
    static const char *const commands[] = {"diloco top", "diloco logs", "diloco submit --resume", "diloco export",
                                           "kubectl delete"};
    char final[sizeof run->folder + 8];
    snprintf(final, sizeof final, "%s/final", run->folder);
    printf("job %s stays in the cluster:\n", run->job);
    for (size_t i = has_ended ? 2 : 0; i < DL_COUNT_OF(commands); i++) { /* The first two need pods. */
        printf("  %s ddj/%s", commands[i], run->job);
        if (strstr(commands[i], "export") != NULL) { /* With --run, it resumes our own download. */
            printf("%s --out %s", has_weights ? " --run first" : "", DL_SHELL_WORD(final));
        }
        fputs(strstr(commands[i], "submit") != NULL ? " --keep-code" : "", stdout); /* Attaching must ship nothing. */
        op_cluster_place_print(place, stdout);
        putchar('\n');
    }
    if (has_weights) {
        puts("With --run first, the export is copied from the top folder of the job's output volume.");
    } else if (has_ended) {
        puts("To ship a fix from this folder and train on, leave out --keep-code.");
    }
}

static enum dl_rc follow_and_download(struct op_cluster *cluster, const struct arguments *arguments,
                                      const struct op_submitted *run, int *code, struct dl_err *err)
{
    bool is_new = arguments->resume.job == NULL;
    enum op_follow_end end = OP_FOLLOW_DETACHED;
    printf("%s job %s in namespace %s; its output is saved in %s/logs until Ctrl-C detaches\n",
           is_new ? "created" : "attached to", run->job, op_cluster_namespace(cluster), run->folder);
    fflush(stdout);
    enum dl_rc rc = op_follow_job(cluster, run->folder, arguments->is_plain, &end, err);
    bool is_deleted = end == OP_FOLLOW_DELETED;
    if (is_deleted) {
        printf("job %s was deleted\n", run->job);
        /* A short TTL can delete it between two polls. Its weights were then exported, but the outcome is lost. */
        end = run->expires ? OP_FOLLOW_STOPPED : end;
    }
    *code = end == OP_FOLLOW_SUCCEEDED                              ? DL_EXIT_OK
            : end == OP_FOLLOW_STOPPED || end == OP_FOLLOW_DETACHED ? DL_EXIT_SAVED
                                                                    : DL_EXIT_FAILED;
    bool has_weights = end == OP_FOLLOW_SUCCEEDED || end == OP_FOLLOW_STOPPED || end == OP_FOLLOW_SCRIPT_FAILED;
    if (rc == DL_OK && has_weights && !run->is_site) {
        char final[sizeof run->folder + 8];
        snprintf(final, sizeof final, "%s/final", run->folder);
        op_saved_logs_mark(cluster, run->folder);
        puts("downloading the weights");
        fflush(stdout);
        /* Only a new job is sure to have the top folder of its output claim to itself. */
        rc = op_download(
            cluster,
            &(struct op_download_options){
                .job = run->job, .folder = final, .policy = DL_EXPORT_OWNED, .is_from_claim = is_new || run->expires},
            err);
    }
    if (!is_deleted && (rc != DL_OK || !has_weights || end == OP_FOLLOW_SCRIPT_FAILED)) {
        print_next_steps(&arguments->place, run, end != OP_FOLLOW_DETACHED, has_weights && (is_new || run->expires));
    }
    rmdir(run->folder); /* This fails, as it should, if the folder holds anything. */
    return rc;
}

static enum dl_rc submit(struct arguments *arguments, int *code, struct dl_err *err)
{
    struct op_cluster *cluster = NULL;
    struct op_submitted run;
    enum dl_rc rc = op_cluster_open_at(&arguments->place, arguments->submission.name, &cluster, err);
    rc = rc == DL_OK ? op_submit_start(cluster, arguments->submission, &arguments->join, &arguments->place, &run, err)
                     : rc;
    rc = rc == DL_OK ? follow_and_download(cluster, arguments, &run, code, err) : rc;
    op_cluster_close(cluster);
    return rc;
}

static int resume(const struct arguments *arguments)
{
    struct op_cluster *cluster = NULL;
    struct op_submitted run;
    struct dl_err err = {.text = ""};
    int code = DL_EXIT_OK;
    enum dl_rc rc = op_cluster_open_at(&arguments->place, arguments->resume.job, &cluster, &err);
    rc = rc == DL_OK ? op_submit_resume(cluster, &arguments->resume, &arguments->submission, &run, &err) : rc;
    rc = rc == DL_OK && !arguments->is_dry_run ? follow_and_download(cluster, arguments, &run, &code, &err) : rc;
    op_cluster_close(cluster);
    return rc == DL_OK ? code : op_cli_fail("submit", &err);
}

/* As in kubectl, the manifest's namespace and -n must agree. */
static enum dl_rc choose_namespace(struct arguments *arguments, struct dl_err *err)
{
    const char *parsed = arguments->submission.spec->namespace_name, *given = arguments->place.namespace;
    cJSON *written = cJSON_Parse(arguments->submission.document);
    bool is_written = dl_json_text(cJSON_GetObjectItemCaseSensitive(written, "metadata"), "namespace", NULL) != NULL;
    cJSON_Delete(written);
    if (is_written && given != NULL && strcmp(given, parsed) != 0) {
        return dl_err_set(err, DL_EINVAL, "%s names the namespace %s, and -n names %s", arguments->manifest, parsed,
                          given);
    }
    arguments->submission.namespace = arguments->place.namespace = is_written ? parsed : given;
    return DL_OK;
}

/* The caller frees `*document` and `*spec`. */
static enum dl_rc load(const struct arguments *arguments, char **document, struct dl_spec **spec,
                       struct dl_spec_warnings *warnings, struct dl_err *err)
{
    if (arguments->join.target != NULL) {
        return op_submit_join_load(&arguments->join, arguments->manifest, document, spec, warnings, err);
    }
    struct dl_buf text;
    dl_buf_init(&text, DL_JSON_BYTES_MAX);
    enum dl_rc rc = dl_spec_load_document(arguments->manifest, &text, spec, warnings, err);
    *document = dl_buf_take(&text);
    return rc == DL_OK && *document == NULL ? dl_err_set(err, DL_ENOMEM, "no memory for the job") : rc;
}

static int start(struct arguments *arguments)
{
    int code = DL_EXIT_OK;
    static struct dl_spec_warnings warnings;
    struct dl_err err = {.text = ""};
    struct dl_spec *spec = NULL;
    DL_AUTO_FREE char *document = NULL;
    struct op_submission *submission = &arguments->submission;
    enum dl_rc rc = load(arguments, &document, &spec, &warnings, &err);
    if (rc == DL_OK) {
        op_submit_print_warnings(&warnings);
        submission->document = document;
        submission->spec = spec;
        submission->name = spec->name;
        rc = choose_namespace(arguments, &err);
    }
    rc = rc == DL_OK ? op_submit_code_pack(submission, submission->command, &err) : rc;
    if (rc == DL_OK) {
        rc = arguments->is_dry_run ? dry_run(submission, &err) : submit(arguments, &code, &err);
    }
    free(submission->code.data);
    op_submit_join_release(&arguments->join);
    dl_spec_free(spec);
    return rc == DL_OK ? code : op_cli_fail("submit", &err);
}

int op_cmd_submit(int argc, char **argv)
{
    static char *const no_words[] = {NULL};
    struct arguments arguments = {0};
    struct op_trainer scripts = {0};
    struct dl_err err;
    int code = parse(argc, argv, &arguments);
    if (code != OP_CLI_RUN) {
        return code;
    }
    if (arguments.evaluator != NULL) {
        if (arguments.evaluator[0] != 0 && op_trainer_split(arguments.evaluator, &scripts.evaluator, &err) != DL_OK) {
            return op_cli_fail("submit", &err);
        }
        arguments.submission.evaluator = scripts.evaluator != NULL ? scripts.evaluator : no_words;
    }
    code = arguments.resume.job != NULL ? resume(&arguments) : start(&arguments);
    op_trainer_release(&scripts);
    return code;
}
