/* diloco checkpoint, diloco export: consistent states of a run, named, listed, removed, written as safetensors. */
#include <cjson/cJSON.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "common/clock.h"
#include "common/exit_codes.h"
#include "common/mem.h"
#include "common/spec/spec.h"
#include "common/text/json.h"
#include "common/text/url.h"
#include "operator/cli/cli.h"
#include "operator/cli/cluster_checkpoints.h"
#include "operator/cli/download.h"
#include "operator/cli/options.h"
#include "operator/run/checkpoints.h"
#include "operator/run/exporter.h"
#include "operator/run/rundir.h"
#include "operator/run/shards.h"

#define WAIT_SECONDS 60 /* For a checkpoint to be durable in every shard. */
#define PATH_BYTES_MAX 768
#define POLL_NS (50 * DL_NS_PER_MS)
#define UPLOAD_SECONDS 3600

static const char checkpoint_help[] =
    "usage: diloco checkpoint [RUN|ddj/JOB] [--name NAME | --list | --remove ID]\n"
    "\n"
    "Create a checkpoint of a run while it trains. It is consistent across shards and is kept until you remove\n"
    "it. The syncers also create checkpoints automatically. For a job in a cluster, the command waits until the\n"
    "checkpoint is in the job's bucket, and you need permission to get its Secret, and pods/proxy or\n"
    "pods/portforward.\n"
    "\n"
    "  --name NAME   name the new checkpoint\n"
    "  --list        list the checkpoints; without running syncers, this needs the permissions of `export`\n"
    "  --remove ID   remove a checkpoint, by id or name, while the run is active\n"
    "\n" OP_CLUSTER_HELP;
static const char export_help[] =
    "usage: diloco export [RUN|ddj/JOB] --out DIR [--checkpoint ID | --run ID]\n"
    "\n"
    "Export the merged weights as safetensors in Hugging Face layout. This works in every phase and does not\n"
    "pause training. For a job in a cluster, you need permission to get its Secret, pods, and pods/proxy or\n"
    "pods/portforward. If its syncers are not running, you must also get its StatefulSet and create and delete\n"
    "pods. After a job is deleted, the command copies the final weights from its output claim; for that you must\n"
    "also get the claim and create a Secret.\n"
    "\n"
    "  --out DIR         output folder; created if missing, and refused if it holds another run's weights\n"
    "  --checkpoint ID   a checkpoint's id, name or vector clock, or `good` (default: the current weights)\n"
    "  --run ID          copy an export from the output claim, even if the job exists: `first` for the one in its\n"
    "                    top folder, or the ID of a subfolder run-ID\n"
    "\n" OP_CLUSTER_HELP;

struct arguments {
    const char *run, *name, *remove, *out, *checkpoint, *run_id;
    struct op_cluster_place place;
    bool is_list;
};

static int export_or_fail(const char *command, const struct op_rundir *dir, const char *const *more)
{
    struct dl_err err = {.text = ""};
    int code = op_export_run(dir, more, &err);
    return code >= 0 ? code : op_cli_fail(command, &err);
}

/* --- making one --------------------------------------------------------------------------------------------------- */

struct target { /* The syncers of a local run, or with `cluster` those of a job. */
    const struct op_rundir *dir;
    struct op_cluster *cluster;
    uint32_t shards;
};

static enum dl_rc list(const struct target *target, uint32_t shard, char **text, struct dl_err *err)
{
    return target->cluster != NULL ? op_cluster_ask_shard(target->cluster, shard, "checkpoints", text, err)
                                   : op_shard_ask(target->dir, shard, false, "/checkpoints", text, err);
}

static enum dl_rc command(const struct target *target, uint32_t shard, const char *verb, const char *id,
                          const char *name, char **answer, struct dl_err *err)
{
    struct dl_command wanted = {0};
    struct dl_buf path;
    dl_buf_init(&path, PATH_BYTES_MAX);
    dl_buf_printf(&path, "/%s?id=%s&name=", verb, id);
    dl_url_encode(&path, name);
    snprintf(wanted.verb, sizeof wanted.verb, "%s", verb);
    snprintf(wanted.id, sizeof wanted.id, "%.47s", id);
    snprintf(wanted.name, sizeof wanted.name, "%s", name);
    enum dl_rc rc;
    if (path.failed || (target->cluster != NULL && strlen(name) >= sizeof wanted.name)) {
        rc = dl_err_set(err, DL_EINVAL, "--name '%.40s...' is too long", name);
    } else if (target->cluster != NULL) {
        rc = op_cluster_command(target->cluster, shard, wanted, answer, err);
    } else {
        rc = op_shard_ask(target->dir, shard, true, path.data, answer, err);
    }
    dl_buf_release(&path);
    return rc;
}

static const cJSON *find(const cJSON *root, const char *id)
{
    const cJSON *one;
    cJSON_ArrayForEach(one, cJSON_GetObjectItem(root, "checkpoints"))
    {
        if (strcmp(dl_json_text(one, "id", ""), id) == 0) {
            return one;
        }
    }
    return NULL;
}

/* Whether the shard has it durable; DL_EINVAL: it has given it up. */
static enum dl_rc look(const struct target *target, uint32_t shard, const char *id, bool *is_saved, bool *is_complete,
                       struct dl_err *err)
{
    DL_AUTO_FREE char *text = NULL;
    enum dl_rc rc = list(target, shard, &text, err);
    if (rc != DL_OK) {
        return rc;
    }
    cJSON *root = cJSON_Parse(text);
    const char *state = dl_json_text(find(root, id), "state", NULL);
    *is_saved = *is_saved && state != NULL && strcmp(state, "saving") != 0;
    *is_complete = *is_complete && state != NULL && strcmp(state, "complete") == 0;
    rc = state != NULL ? DL_OK
                       : dl_err_set(err, DL_EINVAL, "shard %u did not keep checkpoint %s; its log says why", shard, id);
    cJSON_Delete(root);
    return rc;
}

/* Durable everywhere; with its learners when they answer soon. */
static enum dl_rc await(const struct target *target, const char *id, struct dl_err *err)
{
    int64_t begin_ns = dl_now_ns();
    for (;;) {
        bool is_saved = true, is_complete = true;
        enum dl_rc rc = DL_OK;
        for (uint32_t s = 0; rc == DL_OK && s < target->shards; s++) {
            rc = look(target, s, id, &is_saved, &is_complete, err);
        }
        int64_t waited_ns = dl_now_ns() - begin_ns;
        if (rc != DL_OK || is_complete || (is_saved && waited_ns >= WAIT_SECONDS / 6 * DL_NS_PER_SECOND)) {
            return rc;
        }
        if (waited_ns >= WAIT_SECONDS * DL_NS_PER_SECOND) {
            return dl_err_set(err, DL_ETIMEOUT, "checkpoint %s is not durable after %d s: see the syncers' logs", id,
                              WAIT_SECONDS);
        }
        nanosleep(&(struct timespec){.tv_nsec = POLL_NS}, NULL);
    }
}

static void report_upload(const char *id, const char *newest)
{
    if (strcmp(id, newest) == 0) {
        puts("uploaded to the bucket");
    } else {
        printf("the later checkpoint %s was uploaded to the bucket, which may lack %s\n", newest, id);
    }
}

/* Returns at once for a job without a bucket. */
static enum dl_rc await_upload(const struct target *target, const char *id, struct dl_err *err)
{
    enum dl_rc rc = DL_AGAIN;
    for (int seconds = 0; rc == DL_AGAIN && seconds < UPLOAD_SECONDS; seconds++) {
        DL_AUTO_FREE char *text = NULL;
        sleep(seconds > 0 ? 1 : 0);
        rc = list(target, 0, &text, err);
        cJSON *root = rc == DL_OK ? cJSON_Parse(text) : NULL;
        const char *error = dl_json_text(root, "uploadError", NULL);
        if (error != NULL && dl_json_bool(find(root, id), "uploaded", false)) {
            report_upload(id, dl_json_text(root, "newestUploaded", id));
        } else if (error != NULL) {
            rc = error[0] == 0 ? DL_AGAIN : dl_err_set(err, DL_EIO, "the upload failed and is retried: %s", error);
        }
        cJSON_Delete(root);
    }
    return rc == DL_AGAIN ? dl_err_set(err, DL_ETIMEOUT, "the upload is still running after %d s", UPLOAD_SECONDS) : rc;
}

/* Shard 0 assigns the id and checks the name. */
static enum dl_rc make(const struct target *target, const char *name, char id[OP_CHECKPOINT_ID_BYTES],
                       struct dl_err *err)
{
    DL_AUTO_FREE char *answer = NULL;
    enum dl_rc rc = command(target, 0, "checkpoint", "", name, &answer, err);
    if (rc != DL_OK) {
        return rc;
    }
    snprintf(id, OP_CHECKPOINT_ID_BYTES, "%.*s", (int)strcspn(answer, "\r\n"), answer);
    for (uint32_t s = 1; rc == DL_OK && s < target->shards; s++) {
        DL_AUTO_FREE char *ignored = NULL;
        rc = command(target, s, "checkpoint", id, "", &ignored, err); /* It may have heard from a learner already. */
    }
    return rc == DL_OK ? await(target, id, err) : rc;
}

static enum dl_rc drop(const struct target *target, const char *wanted, struct dl_err *err)
{
    char id[OP_CHECKPOINT_ID_BYTES];
    DL_AUTO_FREE char *text = NULL;
    enum dl_rc rc = list(target, 0, &text, err);
    rc = rc == DL_OK ? op_checkpoint_find(text, wanted, id, err) : rc;
    for (uint32_t s = 0; rc == DL_OK && s < target->shards; s++) {
        DL_AUTO_FREE char *ignored = NULL;
        rc = command(target, s, "unpin", id, "", &ignored, err);
    }
    return rc;
}

static enum dl_rc make_or_drop(const struct target *target, const struct arguments *arguments, struct dl_err *err)
{
    char id[OP_CHECKPOINT_ID_BYTES] = "";
    enum dl_rc rc = arguments->remove != NULL ? drop(target, arguments->remove, err)
                                              : make(target, arguments->name == NULL ? "" : arguments->name, id, err);
    if (rc != DL_OK) {
        return rc;
    }
    printf(id[0] != 0 ? "checkpoint %s\n" : "removed%s\n", id);
    fflush(stdout);
    return id[0] != 0 && target->cluster != NULL ? await_upload(target, id, err) : DL_OK;
}

static int checkpoint_in_cluster(const struct arguments *arguments, const char *job)
{
    struct target target = {0};
    struct dl_err err = {.text = ""};
    cJSON *object = NULL;
    enum dl_rc rc = op_cluster_open_at(&arguments->place, job, &target.cluster, &err);
    rc = rc == DL_OK ? op_cluster_job(target.cluster, &object, &err) : rc;
    target.shards = op_cluster_shards(object);
    cJSON_Delete(object);
    if (rc == DL_OK) {
        rc = arguments->is_list ? op_cluster_checkpoints_print(target.cluster, &err)
                                : make_or_drop(&target, arguments, &err);
    }
    op_cluster_close(target.cluster);
    return rc == DL_OK ? DL_EXIT_OK : op_cli_fail("checkpoint", &err);
}

int op_cmd_checkpoint(int argc, char **argv)
{
    struct arguments arguments = {0};
    struct op_rundir dir;
    struct dl_err err = {.text = ""};
    const struct dl_option options[] = {
        {"name", .text = &arguments.name},
        {"list", .flag = &arguments.is_list},
        {"remove", .text = &arguments.remove},
        {0},
    };
    const struct op_syntax syntax = {.command = "checkpoint",
                                     .help = checkpoint_help,
                                     .options = options,
                                     .place = &arguments.place,
                                     .operands_max = 1,
                                     .usage = "name one run, and --name, --list or --remove"};
    struct op_parsed parsed;
    if (!op_cli_parse(&syntax, argc, argv, &parsed)) {
        return parsed.code;
    }
    if ((arguments.name != NULL) + arguments.is_list + (arguments.remove != NULL) > 1) {
        return op_cli_usage("checkpoint", "%s", syntax.usage);
    }
    arguments.run = parsed.first;
    const char *job = op_cli_job(arguments.run);
    if (job != NULL) {
        return checkpoint_in_cluster(&arguments, job);
    }
    if (op_cluster_place_check(&arguments.place, NULL, &err) != DL_OK ||
        op_rundir_open(arguments.run, &dir, &err) != DL_OK) {
        return op_cli_fail("checkpoint", &err);
    }
    if (arguments.is_list) {
        return export_or_fail("checkpoint", &dir, (const char *const[]){"--list", NULL});
    }
    const struct target target = {.dir = &dir, .shards = op_shards_count(&dir)};
    return make_or_drop(&target, &arguments, &err) == DL_OK ? DL_EXIT_OK : op_cli_fail("checkpoint", &err);
}

static int export_from_cluster(const struct arguments *arguments, const char *job)
{
    struct op_cluster *cluster = NULL;
    struct dl_err err = {.text = ""};
    const char *id = arguments->run_id != NULL ? arguments->run_id : "first";
    char *end = NULL;
    const struct op_download_options options = {.job = job,
                                                .checkpoint = arguments->checkpoint,
                                                .folder = arguments->out,
                                                .is_from_claim = arguments->run_id != NULL,
                                                .run = strtoull(id, &end, 10)};
    if (strcmp(id, "first") != 0 && (*end != 0 || options.run == 0)) {
        return op_cli_usage("export", "--run '%s': use `first`, or the number of a subfolder", id);
    }
    enum dl_rc rc = op_cluster_open_at(&arguments->place, job, &cluster, &err);
    rc = rc == DL_OK ? op_download(cluster, &options, &err) : rc;
    op_cluster_close(cluster);
    return rc == DL_OK ? DL_EXIT_OK : op_cli_fail("export", &err);
}

int op_cmd_export(int argc, char **argv)
{
    struct arguments arguments = {0};
    struct op_rundir dir;
    struct dl_err err = {.text = ""};
    const struct dl_option options[] = {
        {"out", .text = &arguments.out},
        {"checkpoint", .text = &arguments.checkpoint},
        {"run", .text = &arguments.run_id},
        {"name", .text = &arguments.name}, /* Only to be refused: it would pass for a short --namespace. */
        {0},
    };
    const struct op_syntax syntax = {.command = "export",
                                     .help = export_help,
                                     .options = options,
                                     .place = &arguments.place,
                                     .operands_max = 1,
                                     .usage =
                                         "name one run, --out, and --checkpoint when it is not to be the newest state"};
    struct op_parsed parsed;
    if (!op_cli_parse(&syntax, argc, argv, &parsed)) {
        return parsed.code;
    }
    if (arguments.out == NULL || arguments.name != NULL) {
        return op_cli_usage("export", "%s", syntax.usage);
    }
    arguments.run = parsed.first;
    const char *job = op_cli_job(arguments.run);
    if (arguments.run_id != NULL && (job == NULL || arguments.checkpoint != NULL)) {
        return op_cli_usage("export", "--run goes with ddj/JOB, and not with --checkpoint");
    }
    if (job != NULL) {
        return export_from_cluster(&arguments, job);
    }
    if (op_cluster_place_check(&arguments.place, NULL, &err) != DL_OK ||
        op_rundir_open(arguments.run, &dir, &err) != DL_OK) {
        return op_cli_fail("export", &err);
    }
    /* While the run goes on, "now" is a cut of its own; at rest, whatever is there is one. */
    char id[OP_CHECKPOINT_ID_BYTES] = "";
    const struct target target = {.dir = &dir, .shards = op_shards_count(&dir)};
    bool is_own = arguments.checkpoint == NULL && make(&target, "", id, &err) == DL_OK;
    const char *checkpoint = is_own ? id : arguments.checkpoint;
    int code = export_or_fail(
        "export", &dir,
        (const char *const[]){"--out", arguments.out, checkpoint != NULL ? "--checkpoint" : NULL, checkpoint, NULL});
    if (is_own && drop(&target, id, &err) != DL_OK) {
        fprintf(stderr, "diloco export: checkpoint %s stays: %s\n", id, err.text);
    }
    return code;
}
