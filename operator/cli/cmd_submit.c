/* The command `diloco submit`: ships the working folder with a job, follows the job, and downloads its weights. */
#include <errno.h>
#include <fnmatch.h>
#include <inttypes.h>
#include <string.h>
#include <sys/random.h>
#include <sys/stat.h>
#include <time.h>

#include "common/exit_codes.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/os/stop_signals.h"
#include "common/spec/document.h"
#include "common/text/json.h"
#include "common/text/quote.h"
#include "common/text/utf8.h"
#include "operator/cli/cli.h"
#include "operator/cli/download.h"
#include "operator/cli/follow.h"
#include "operator/cli/options.h"
#include "operator/cli/submit_join.h"
#include "operator/controller/controller.h"
#include "operator/run/preflight.h"
#include "operator/submit/manifests.h"
#include "operator/submit/yaml_tree.h"

#define GPUS_MAX 64
#define TEXT_OF(number) #number
#define NUMBER(macro) TEXT_OF(macro)

#define JOIN_HELP                                                                                                      \
    "To add learners to a job in another cluster, which needs syncer.expose. You need permission to get its Secret.\n" \
    "  --join CONTEXT/JOB     that job, by its kubeconfig context and its name\n"                                      \
    "  --join-namespace NAME  its namespace (default: -n, or its context's)\n"                                         \
    "  --site NAME            this cluster's name in that job (default: --context)\n"                                  \
    "  --learners N           how many are invited, and started without a manifest (default: 1, or the manifest's)\n"  \
    "  --url URL              its address as seen from here (default: its own)\n"

static const char help[] =
    "usage: diloco submit JOB.yaml [options] -- PROGRAM ARGS...\n"
    "       diloco submit [JOB.yaml] --join CONTEXT/JOB [options] -- PROGRAM ARGS...\n"
    "\n"
    "Train on Kubernetes with the code in the working folder. Creates the next free job <name>-<n>, shows its\n"
    "progress, and saves the learners' output and the weights in runs/<name>-<n>. The folder may hold " NUMBER(
        OP_CODE_MIB_MAX) " MiB,\n"
                         "not counting what .gitignore lists. Likely credentials are left out. The options apply to "
                         "all pools.\n"
                         "\n"
                         "  --image IMAGE        with PyTorch or JAX (default: the template's, or " OP_DEFAULT_IMAGE
                         ")\n"
                         "  --gpus N             NVIDIA GPUs for each learner's pod; `torchrun` starts one process for "
                         "each\n"
                         "  --requirements FILE  install these with pip whenever a pod starts\n"
                         "  --data CLAIM         mount this PersistentVolumeClaim read-only at /data\n"
                         "  --env-from SECRET    set environment variables from this Secret\n"
                         "  --dry-run            print the manifests, under the job's own name, without contacting the "
                         "cluster\n"
                         "  --no-tty             print plain lines instead of the live view\n"
                         "\n" JOIN_HELP "\n" OP_CLUSTER_HELP "\n"
                         "\n"
                         "Ctrl-C detaches with exit status 5, and the job keeps running.\n";

struct arguments {
    const char *manifest;
    struct op_submission submission;
    struct op_cluster_place place;
    struct op_submit_join join;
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

static int parse(int argc, char **argv, struct arguments *out)
{
    struct op_submission *submission = &out->submission;
    const char *gpus = NULL;
    for (int i = 1; i < argc; i++) {
        if (!is_utf8(argv[i])) {
            return op_cli_usage("submit", "argument %d is not UTF-8, which Kubernetes requires", i);
        }
    }
    const struct dl_option options[] = {
        {"image", .text = &submission->image, .is_single = true},
        {"requirements", .text = &submission->requirements, .is_single = true},
        {"data", .text = &submission->data_claim, .is_single = true},
        {"env-from", .text = &submission->secret, .is_single = true},
        {"gpus", .text = &gpus},
        {"join", .text = &out->join.target, .is_single = true},
        {"join-namespace", .text = &out->join.namespace},
        {"site", .text = &out->join.site},
        {"learners", .text = &out->join.learners},
        {"url", .text = &out->join.url},
        {"dry-run", .flag = &out->is_dry_run},
        {"no-tty", .flag = &out->is_plain},
        {0},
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
    out->manifest = parsed.first;
    if (submission->command == NULL || (out->manifest == NULL && out->join.target == NULL)) {
        return op_cli_usage("submit", "%s", syntax.usage);
    }
    if (out->is_dry_run && out->join.target != NULL) {
        return op_cli_usage("submit", "--join needs both clusters: for manifests, use `diloco invite` and name its "
                                      "Secret in spec.invitation");
    }
    return op_submit_join_parse(&out->join, &out->place);
}

/* --- the code --- */

static enum dl_rc require_shipped(const struct op_listing *listing, const char *path, struct dl_err *err)
{
    if (op_listing_has(listing, path)) {
        return DL_OK;
    }
    return dl_err_set(
        err, DL_EINVAL,
        access(path, F_OK) != 0
            ? "%s does not exist in the working folder"
            : "%s would not be shipped: see any notice above, and name it by its path within the working folder",
        path);
}

/* The first script in the command must be shipped. Any other argument might only look like a path. An absolute one
 * may be in the image, unless it lies in the working folder. */
static enum dl_rc check_command(const struct op_listing *listing, char *const *command, struct dl_err *err)
{
    DL_AUTO_FREE char *here = getcwd(NULL, 0);
    bool may_be_script = true;
    for (char *const *at = command; *at != NULL; at++) {
        const char *word = *at;
        struct stat info;
        bool is_script = may_be_script && word[0] != '-' && strchr(word, ' ') == NULL &&
                         (fnmatch("*.py", word, 0) == 0 || fnmatch("*.sh", word, 0) == 0);
        bool is_local =
            word[0] != '/' || (here != NULL && strncmp(word, here, strlen(here)) == 0 && word[strlen(here)] == '/');
        may_be_script = may_be_script && !is_script && strcmp(word, "-m") != 0;
        if (is_script && is_local && require_shipped(listing, word, err) != DL_OK) {
            return err->rc;
        }
        if (is_local && stat(word, &info) == 0 && S_ISREG(info.st_mode) && !op_listing_has(listing, word)) {
            fprintf(stderr, "warning: the command names %s, which the learners will not have\n", word);
        }
    }
    return DL_OK;
}

static enum dl_rc pack(struct op_submission *submission, struct dl_err *err)
{
    struct op_listing listing;
    enum dl_rc rc = op_listing_make(stderr, &listing, err);
    rc = rc == DL_OK ? check_command(&listing, submission->command, err) : rc;
    rc =
        rc == DL_OK && submission->requirements != NULL ? require_shipped(&listing, submission->requirements, err) : rc;
    rc = rc == DL_OK ? op_archive_make(&listing, &submission->code, err) : rc;
    if (rc == DL_OK) {
        fprintf(stderr, "packed %zu file%s into %zu KiB\n", listing.count, listing.count == 1 ? "" : "s",
                submission->code.size / 1024 + 1);
    }
    op_listing_release(&listing);
    return rc;
}

static enum dl_rc print_manifests(const struct op_submission *submission, FILE *file, struct dl_err *err)
{
    cJSON *job = NULL;
    enum dl_rc rc = op_manifests_job(submission, &job, err);
    rc = rc == DL_OK ? op_yaml_tree_print(job, file, err) : rc;
    for (uint32_t i = 0; rc == DL_OK && i < op_manifests_part_count(submission); i++) {
        cJSON *part = op_manifests_part(submission, i, NULL);
        rc = op_yaml_tree_print(part, file, err);
        cJSON_Delete(part);
    }
    cJSON_Delete(job);
    return rc;
}

static enum dl_rc dry_run(const struct op_submission *submission, struct dl_err *err)
{
    if (submission->spec->bucket.url[0] != 0) {
        fprintf(stderr, "warning: when applied, this job resumes any run named %s in %s\n", submission->name,
                submission->spec->bucket.url);
    }
    return print_manifests(submission, stdout, err);
}

/* --- the bucket --- */

/* A job restores what it finds under its name in the bucket, which other namespaces and clusters may share. Often only
 * the cluster can read the bucket, and two submissions could check it at once. So each gets a folder of its own. */
static enum dl_rc choose_bucket_url(const char *shared, char out[DL_SPEC_WEIGHTS_MAX], struct dl_err *err)
{
    int length = (int)strlen(shared);
    while (shared[length - 1] == '/') {
        length--;
    }
    /* The first folder of a remote has to exist already. */
    if (fnmatch("rclone://*", shared, 0) == 0 &&
        (int)(strlen("rclone://") + strcspn(shared + strlen("rclone://"), "/")) == length) {
        return dl_err_set(err, DL_EINVAL, "spec.bucket.url: name an existing folder of the remote, as in %.*s/runs",
                          length, shared);
    }
    char started[24];
    struct tm parts;
    uint32_t random = 0;
    if (getrandom(&random, sizeof random, 0) != (ssize_t)sizeof random) {
        return dl_err_errno(err, DL_EIO, errno, "name a folder in the bucket");
    }
    strftime(started, sizeof started, "%Y%m%d-%H%M%S", gmtime_r(&(time_t){time(NULL)}, &parts));
    return snprintf(out, DL_SPEC_WEIGHTS_MAX, "%.*s/%s-%08" PRIx32, length, shared, started, random) <
                   DL_SPEC_WEIGHTS_MAX
               ? DL_OK
               : dl_err_set(err, DL_EINVAL, "spec.bucket.url is too long to add a folder for this submission");
}

/* Only these manifests lead back to the run's folder in the bucket once the cluster is lost. */
static void save_manifests(const struct op_submission *submission, const char *folder)
{
    char path[PATH_MAX];
    struct dl_err err;
    snprintf(path, sizeof path, "%s/manifests.yaml", folder);
    printf("checkpoints go to %s/%s; to restore the job from there, apply %s\n", submission->bucket_url,
           submission->name, path);
    DL_AUTO_FILE FILE *file = fopen(path, "wxe");
    if (file == NULL || print_manifests(submission, file, &err) != DL_OK || fflush(file) != 0) {
        fprintf(stderr, "warning: %s could not be written\n", path);
    }
}

/* --- the cluster --- */

/* A user who may not read the object may still use it. */
static enum dl_rc require_object(struct op_cluster *cluster, const struct op_resource *resource, const char *name,
                                 struct dl_err *err)
{
    cJSON *object = NULL;
    enum dl_rc rc = name != NULL ? op_cluster_get(cluster, resource, name, &object, err) : DL_OK;
    cJSON_Delete(object);
    if (rc == DL_ENOTFOUND) {
        return dl_err_set(err, rc, "there is no %s %s in namespace %s", resource->kind, name,
                          op_cluster_namespace(cluster));
    }
    return rc == DL_EDENIED ? DL_OK : rc;
}

/* DL_EEXISTS: a job has this name, or a deleted one has left its weights or its state under it. */
static enum dl_rc check_name_is_free(struct op_cluster *cluster, const char *name, uint32_t shards, struct dl_err *err)
{
    char claim[OP_CHILD_NAME_MAX];
    cJSON *object = NULL;
    enum dl_rc rc = op_cluster_get(cluster, &op_res_jobs, name, &object, err);
    const char *phase = dl_json_text(cJSON_GetObjectItemCaseSensitive(object, "status"), "phase", "Pending");
    if (rc == DL_OK && !op_cluster_is_over(phase)) {
        fprintf(stderr, "note: job %s is still %s (to end it: kubectl delete ddj %s -n %s)\n", name, phase, name,
                op_cluster_namespace(cluster));
    }
    if (rc == DL_ENOTFOUND) {
        op_owned_name(OP_OWNED_OUTPUT, name, "", claim);
        rc = op_cluster_get(cluster, &op_res_claims, claim, &object, err);
    }
    for (uint32_t shard = 0; rc == DL_ENOTFOUND && shard < shards; shard++) {
        op_state_claim_name(name, shard, 0, claim);
        rc = op_cluster_get(cluster, &op_res_claims, claim, &object, err);
    }
    cJSON_Delete(object);
    return rc == DL_OK ? DL_EEXISTS : rc == DL_ENOTFOUND ? DL_OK : rc;
}

/* Frees `object`. `uid` may be NULL. */
static enum dl_rc create(struct op_cluster *cluster, const struct op_resource *resource, cJSON *object,
                         char uid[OP_POD_UID_MAX], struct dl_err *err)
{
    DL_AUTO_FREE char *text = cJSON_PrintUnformatted(object), *created = NULL;
    const char *name = dl_json_text(cJSON_GetObjectItemCaseSensitive(object, "metadata"), "name", "");
    enum dl_rc rc = text != NULL ? op_cluster_create(cluster, resource, name, text, &created, err)
                                 : dl_err_set(err, DL_ENOMEM, "no memory for a %s", resource->kind);
    cJSON_Delete(object);
    if (rc == DL_OK && uid != NULL) {
        cJSON *stored = cJSON_Parse(created);
        snprintf(uid, OP_POD_UID_MAX, "%s",
                 dl_json_text(cJSON_GetObjectItemCaseSensitive(stored, "metadata"), "uid", ""));
        cJSON_Delete(stored);
    }
    return rc;
}

/* The job comes first so that it owns its code and its invitation. Its pods wait for those. */
static enum dl_rc create_objects(struct op_cluster *cluster, const struct op_submission *submission, struct dl_err *err)
{
    char uid[OP_POD_UID_MAX] = "";
    cJSON *job = NULL;
    enum dl_rc rc = op_manifests_job(submission, &job, err);
    dl_stop_signals_block(); /* Ctrl-C must not leave a job without its code. */
    rc = rc == DL_OK ? create(cluster, &op_res_jobs, job, uid, err) : rc;
    if (rc != DL_OK) {
        return rc == DL_ENOTFOUND ? dl_err_wrap(err, "the operator is not installed, or the namespace does not exist")
                                  : rc;
    }
    for (uint32_t i = 0; rc == DL_OK && i < op_manifests_part_count(submission); i++) {
        rc = create(cluster, &op_res_config_maps, op_manifests_part(submission, i, uid), NULL, err);
    }
    if (rc == DL_OK && submission->invitation != NULL) {
        rc = create(cluster, &op_res_secrets, op_manifests_invitation(submission, uid), NULL, err);
    }
    struct dl_err undone;
    if (rc != DL_OK && op_cluster_delete_job(cluster, uid, &undone) != DL_OK) {
        fprintf(stderr, "job %s is incomplete, and could not be deleted: %s\n", submission->name, undone.text);
        return err->rc = DL_EIO;
    }
    return rc;
}

struct run {
    char job[DL_SPEC_NAME_MAX + 16], folder[DL_SPEC_NAME_MAX + 32];
};

/* Takes the first number that is free both in the cluster and in ./runs. Creating the folder reserves it here. */
static enum dl_rc start_job(struct op_cluster *cluster, struct op_submission submission, struct run *run,
                            struct dl_err *err)
{
    char bucket_url[DL_SPEC_WEIGHTS_MAX];
    submission.name = run->job;
    if (submission.spec->bucket.url[0] != 0) {
        if (choose_bucket_url(submission.spec->bucket.url, bucket_url, err) != DL_OK) {
            return err->rc;
        }
        submission.bucket_url = bucket_url;
    }
    for (uint32_t number = 1; number <= OP_RUNDIR_NUMBER_MAX && !dl_stop_signal_is_pending(); number++) {
        snprintf(run->job, sizeof run->job, "%s-%u", submission.spec->name, number);
        snprintf(run->folder, sizeof run->folder, OP_RUNS_FOLDER "/%s", run->job);
        op_cluster_select(cluster, run->job);
        enum dl_rc rc = check_name_is_free(cluster, run->job, submission.spec->syncer.shards, err);
        if (rc == DL_OK && (dl_make_folders(OP_RUNS_FOLDER, 0777) != 0 || mkdir(run->folder, 0777) != 0)) {
            rc = dl_err_errno(err, dl_file_rc(errno), errno, "create %s for the weights", run->folder);
        } else if (rc == DL_OK && (rc = create_objects(cluster, &submission, err)) != DL_OK) {
            rmdir(run->folder);
        }
        if (rc == DL_OK && submission.bucket_url != NULL) {
            save_manifests(&submission, run->folder);
        }
        if (rc != DL_EEXISTS) {
            return rc;
        }
    }
    return dl_err_set(err, DL_EEXISTS, "no job was created; the last name tried was %s", run->job);
}

static void print_next_steps(const struct op_cluster_place *place, const struct run *run, bool has_ended,
                             bool has_weights)
{
    static const char *const commands[] = {"diloco top", "diloco logs", "diloco export", "kubectl delete"};
    char final[sizeof run->folder + 8];
    snprintf(final, sizeof final, "%s/final", run->folder);
    printf("job %s stays in the cluster:\n", run->job);
    for (size_t i = has_ended ? 2 : 0; i < DL_COUNT_OF(commands); i++) { /* The first two need pods. */
        printf("  %s ddj/%s", commands[i], run->job);
        if (strstr(commands[i], "export") != NULL) { /* With --run, it resumes our own download. */
            printf("%s --out %s", has_weights ? " --run first" : "", DL_SHELL_WORD(final));
        }
        op_cluster_place_print(place, stdout);
        putchar('\n');
    }
}

static enum dl_rc follow_and_download(struct op_cluster *cluster, const struct arguments *arguments,
                                      const struct run *run, int *code, struct dl_err *err)
{
    const struct dl_spec *spec = arguments->submission.spec;
    enum op_follow_end end = OP_FOLLOW_DETACHED;
    printf("created job %s in namespace %s; its output is saved in %s/logs until Ctrl-C detaches\n", run->job,
           op_cluster_namespace(cluster), run->folder);
    fflush(stdout);
    enum dl_rc rc = op_follow_job(cluster, run->folder, arguments->is_plain, &end, err);
    bool is_deleted = end == OP_FOLLOW_DELETED;
    if (is_deleted) {
        printf("job %s was deleted\n", run->job);
        /* A short TTL can delete it between two polls. Its weights were then exported, but the outcome is lost. */
        end = spec->ttl_seconds_after_finished >= 0 ? OP_FOLLOW_STOPPED : end;
    }
    *code = end == OP_FOLLOW_SUCCEEDED                              ? DL_EXIT_OK
            : end == OP_FOLLOW_STOPPED || end == OP_FOLLOW_DETACHED ? DL_EXIT_SAVED
                                                                    : DL_EXIT_FAILED;
    bool has_weights = end == OP_FOLLOW_SUCCEEDED || end == OP_FOLLOW_STOPPED;
    if (rc == DL_OK && has_weights && spec->invitation[0] == 0) {
        char final[sizeof run->folder + 8];
        snprintf(final, sizeof final, "%s/final", run->folder);
        puts("downloading the weights");
        fflush(stdout);
        rc = op_download(cluster,
                         &(struct op_download_options){.job = run->job, .folder = final, .is_from_claim = true}, err);
    }
    if (!is_deleted && (rc != DL_OK || !has_weights)) {
        print_next_steps(&arguments->place, run, end != OP_FOLLOW_DETACHED, has_weights);
    }
    rmdir(run->folder); /* This fails, as it should, if the folder holds anything. */
    return rc;
}

static enum dl_rc start_guest(struct op_cluster *cluster, struct arguments *arguments, struct run *run,
                              struct dl_err *err)
{
    struct op_submission submission = arguments->submission;
    if (op_submit_join_invite(&arguments->join, &arguments->place, submission.spec, err) != DL_OK) {
        return err->rc;
    }
    submission.invitation = arguments->join.invitation.text;
    enum dl_rc rc = start_job(cluster, submission, run, err);
    if (rc != DL_OK) {
        op_submit_join_revoke(&arguments->join);
    }
    return rc;
}

static enum dl_rc submit(struct arguments *arguments, int *code, struct dl_err *err)
{
    const struct op_submission *submission = &arguments->submission;
    struct op_cluster *cluster = NULL;
    struct run run;
    enum dl_rc rc = op_cluster_open_at(&arguments->place, submission->name, &cluster, err);
    rc = rc == DL_OK ? require_object(cluster, &op_res_claims, submission->data_claim, err) : rc;
    rc = rc == DL_OK ? require_object(cluster, &op_res_secrets, submission->secret, err) : rc;
    if (rc == DL_OK) {
        rc = arguments->join.target != NULL ? start_guest(cluster, arguments, &run, err)
                                            : start_job(cluster, *submission, &run, err);
    }
    rc = rc == DL_OK ? follow_and_download(cluster, arguments, &run, code, err) : rc;
    op_cluster_close(cluster);
    return rc;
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

int op_cmd_submit(int argc, char **argv)
{
    struct arguments arguments = {0};
    int code = parse(argc, argv, &arguments);
    if (code != OP_CLI_RUN) {
        return code;
    }
    code = DL_EXIT_OK;
    static struct dl_spec_warnings warnings;
    struct dl_err err = {.text = ""};
    struct dl_spec *spec = NULL;
    DL_AUTO_FREE char *document = NULL;
    struct op_submission *submission = &arguments.submission;
    enum dl_rc rc = load(&arguments, &document, &spec, &warnings, &err);
    if (rc == DL_OK) {
        op_cli_print_warnings(&warnings);
        submission->document = document;
        submission->spec = spec;
        submission->name = spec->name;
        rc = choose_namespace(&arguments, &err);
    }
    rc = rc == DL_OK ? pack(submission, &err) : rc;
    if (rc == DL_OK) {
        rc = arguments.is_dry_run ? dry_run(submission, &err) : submit(&arguments, &code, &err);
    }
    free(submission->code.data);
    op_submit_join_release(&arguments.join);
    dl_spec_free(spec);
    return rc == DL_OK ? code : op_cli_fail("submit", &err);
}
