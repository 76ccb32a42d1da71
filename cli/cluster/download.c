/* Finds or starts a pod that serves each shard, and exports from them (see download.h). */
#include "cli/cluster/download.h"

#include <inttypes.h>
#include <string.h>
#include <sys/random.h>

#include "common/clock.h"
#include "common/env.h"
#include "common/exit_codes.h"
#include "common/mem.h"
#include "common/os/folder.h"
#include "common/os/stop_signals.h"
#include "operator/reconcile/admission.h"
#include "operator/render/architecture.h"
#include "operator/render/export_pod.h"

#define ATTEMPTS 3                         /* The job may change its phase, and with it its pods, during a download. */
#define PROGRESS_BYTES (UINT64_C(1) << 30) /* An attempt that gets this far counts only toward ATTEMPTS_MAX. */
#define ATTEMPTS_MAX 100
#define START_NS (600 * DL_NS_PER_SECOND)
#define POLL_US 500000

struct download {
    struct op_cluster *cluster;
    const char *job;
    uint32_t shards;
    bool needs_bucket;                         /* The operator's readers have no credentials for it. */
    uint64_t run;                              /* Names the export to copy from the output claim. */
    const char *architecture;                  /* The only one of that image, or NULL. */
    uint64_t received_bytes;                   /* Each attempt counts from 0. */
    const char *image, *pull_secrets, *secret; /* Set if the job is gone, for the reader of its output claim. */
    struct source {
        char pod[OP_CHILD_NAME_MAX];
        bool is_ours;
        bool is_unreachable; /* The last request failed, as it does for a pinned image without an export server. */
    } sources[DL_SPEC_SHARDS_MAX];
};

struct sighting {
    bool exists, serves;
    struct op_pod pod;
};

static enum dl_rc look_at(struct op_cluster *cluster, const char *name, struct sighting *out, struct dl_err *err)
{
    DL_AUTO_FREE char *text = NULL;
    cJSON *tree = NULL;
    *out = (struct sighting){.exists = false};
    enum dl_rc rc = op_cluster_get_text(cluster, &op_res_pods, name, &text, err);
    rc = rc == DL_OK ? dl_json_parse(text, strlen(text), &tree, err) : rc;
    if (rc == DL_OK) {
        op_pod_read_state(tree, &out->pod);
        out->exists = true;
        out->serves = out->pod.is_up && out->pod.is_ready && !out->pod.is_leaving;
    }
    cJSON_Delete(tree);
    return rc == DL_ENOTFOUND ? DL_OK : rc;
}

/* The pod owns its Secret, which therefore goes with it. */
static enum dl_rc create_output_reader(const struct download *download, const struct op_download_pod *pod,
                                       struct dl_err *err)
{
    DL_AUTO_FREE char *text = NULL, *secret = NULL;
    char uid[OP_POD_UID_MAX] = "";
    DL_AUTO_FREE struct dl_spec *spec = calloc(1, sizeof *spec);
    if (spec == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory");
    }
    snprintf(spec->name, sizeof spec->name, "%s", download->job);
    enum dl_rc rc = op_render_output_reader(pod, download->image, &text, err);
    rc = rc == DL_OK ? op_cluster_create(download->cluster, &op_res_pods, pod->name, text, uid, err) : rc;
    const struct op_render render = {.spec = spec, .job_uid = ""};
    rc = rc == DL_OK ? op_render_credential(&render, pod->name, uid, download->secret, &secret, err) : rc;
    return rc == DL_OK ? op_cluster_create(download->cluster, &op_res_secrets, pod->name, secret, NULL, err) : rc;
}

static enum dl_rc create_pod(const struct download *download, const struct op_download_pod *pod, const char *set,
                             struct dl_err *err)
{
    if (download->image != NULL) {
        return create_output_reader(download, pod, err);
    }
    DL_AUTO_FREE char *text = NULL;
    enum dl_rc rc = op_render_download_pod(pod, set, &text, err);
    return rc == DL_OK ? op_cluster_create(download->cluster, &op_res_pods, pod->name, text, NULL, err) : rc;
}

static enum dl_rc create_reader(const struct download *download, uint32_t shard, const char *node, struct dl_err *err)
{
    char name[OP_CHILD_NAME_MAX];
    DL_AUTO_FREE char *set = NULL;
    struct op_download_pod pod = {.job = download->job,
                                  .name = download->sources[shard].pod,
                                  .node = node,
                                  .shard = shard,
                                  .shards = download->shards,
                                  .architecture = download->architecture,
                                  .pull_secrets = download->pull_secrets};
    op_owned_name(OP_OWNED_SET, download->job, "", name);
    enum dl_rc rc = download->image == NULL
                        ? op_cluster_get_text(download->cluster, &op_res_stateful_sets, name, &set, err)
                        : DL_OK;
    if (rc == DL_ENOTFOUND) {
        return dl_err_set(err, rc, "job %s has no state yet: it has never run", download->job);
    }
    rc = rc == DL_OK ? create_pod(download, &pod, set, err) : rc;
    if (rc == DL_EDENIED && op_range_violations(err->text) != 0) {
        pod.keeps_resources = true;
        rc = create_pod(download, &pod, set, err);
    }
    if (rc == DL_OK) {
        fprintf(stderr, "started pod %s to read the volume\n", pod.name);
    }
    return rc;
}

static enum dl_rc explain_end(const struct download *download, const char *name, const struct op_pod *pod,
                              struct dl_err *err)
{
    if (pod->code != DL_EXIT_USAGE || download->image != NULL) {
        return dl_err_set(err, DL_EIO, "pod %s ended: %s", name, pod->message);
    }
    return dl_err_set(err, DL_EIO,
                      "pod %s ended: %.100s. If an earlier version ran this job, name a current syncer image: kubectl "
                      "annotate statefulset %s-syncer " OP_ANNOTATION_EXPORT_IMAGE "=IMAGE",
                      name, pod->message, download->job);
}

/* Only a kubelet completes an ordinary deletion. This pod has never run, so it cannot have the volume open. */
static enum dl_rc remove_from_dead_node(const struct download *download, const char *name, struct dl_err *err)
{
    enum dl_rc rc = op_cluster_delete_at_once(download->cluster, name, err);
    return rc == DL_ENOTFOUND ? DL_OK : rc;
}

/* Starts our own reader, or takes over one that an earlier command left, and waits until it runs. */
static enum dl_rc start_reader(struct download *download, uint32_t shard, const char *node, struct dl_err *err)
{
    struct source *source = &download->sources[shard];
    char told[OP_POD_MESSAGE_MAX] = "", placed[OP_NODE_NAME_MAX] = "";
    bool is_created = false;
    source->is_ours = true;
    for (int64_t until_ns = dl_now_ns() + START_NS; dl_now_ns() < until_ns; usleep(POLL_US)) {
        struct sighting seen;
        enum dl_rc rc = dl_stop_signal_is_pending() ? dl_err_set(err, DL_EGONE, "interrupted")
                                                    : look_at(download->cluster, source->pod, &seen, err);
        if (rc != DL_OK || (seen.pod.is_up && !seen.pod.is_leaving)) {
            return rc;
        }
        memcpy(placed, seen.pod.node, sizeof placed);
        if (!seen.exists) {
            rc = create_reader(download, shard, node, err);
            is_created = true;
        } else if (seen.pod.is_leaving && seen.pod.phase == OP_POD_PENDING) {
            rc = remove_from_dead_node(download, source->pod, err);
        } else if (seen.pod.phase == OP_POD_FAILED || seen.pod.phase == OP_POD_SUCCEEDED) {
            rc = is_created ? explain_end(download, source->pod, &seen.pod, err)
                            : op_cluster_delete(download->cluster, &op_res_pods, source->pod, err);
            rc = rc == DL_ENOTFOUND ? DL_OK : rc; /* The previous command has just deleted it. */
        } else if (seen.pod.message[0] != 0 && strcmp(told, seen.pod.message) != 0) {
            memcpy(told, seen.pod.message, sizeof told);
            fprintf(stderr, "pod %s is waiting: %s\n", source->pod, told);
        }
        if (rc != DL_OK) {
            return rc;
        }
    }
    return dl_err_set(err, DL_ETIMEOUT, "pod %s did not start%s%.100s: %s", source->pod,
                      placed[0] != 0 ? " on node " : "", placed,
                      told[0] != 0 ? told : "no kubelet has reported on it; check that the node is ready");
}

static enum dl_rc find_source(struct download *download, uint32_t shard, struct dl_err *err)
{
    struct source *source = &download->sources[shard];
    struct sighting syncer, reader;
    op_pod_name(download->job, &(struct op_pod_id){.kind = OP_SYNCER, .id = shard}, source->pod);
    enum dl_rc rc = look_at(download->cluster, source->pod, &syncer, err);
    if (rc != DL_OK || (syncer.serves && !source->is_unreachable)) {
        return rc;
    }
    op_export_pod_name(download->job, shard, download->shards, source->pod);
    rc = look_at(download->cluster, source->pod, &reader, err);
    if (rc != DL_OK || (reader.serves && !download->needs_bucket)) {
        return rc;
    }
    snprintf(source->pod, sizeof source->pod, "%s-download-%u", download->job, shard);
    return start_reader(download, shard, syncer.exists ? syncer.pod.node : reader.pod.node, err);
}

static void delete_readers(struct download *download)
{
    for (struct source *source = download->sources; source < download->sources + download->shards; source++) {
        struct dl_err err;
        enum dl_rc rc = source->is_ours ? op_cluster_delete(download->cluster, &op_res_pods, source->pod, &err) : DL_OK;
        if (rc != DL_OK && rc != DL_ENOTFOUND) {
            fprintf(stderr, "pod %s was not deleted: %s\n", source->pod, err.text);
        }
        source->is_ours = false;
    }
}

static enum dl_rc get(void *context, uint32_t shard, const char *const *pages, struct dl_buf *bodies, uint32_t count,
                      struct dl_err *err)
{
    struct download *download = context;
    enum dl_rc rc = op_cluster_download(download->cluster, download->sources[shard].pod, pages, bodies, count, err);
    for (uint32_t i = 0; rc == DL_OK && i < count; i++) {
        download->received_bytes += bodies[i].size;
    }
    download->sources[shard].is_unreachable = rc == DL_ENET;
    if (rc == DL_ENOTFOUND || rc == DL_EINVAL) { /* The pod is gone, or has no address any more. */
        rc = err->rc = DL_EGONE;
    }
    return rc;
}

static enum dl_rc export_shards(struct download *download, const struct sy_fetch_options *fetch, struct dl_err *err)
{
    struct sy_exported made = {0};
    enum dl_rc rc = DL_OK;
    for (uint32_t s = 0; rc == DL_OK && s < download->shards; s++) {
        rc = find_source(download, s, err);
    }
    rc = rc == DL_OK ? sy_fetch_weights(fetch, &made, err) : rc;
    if (rc == DL_OK) {
        sy_exported_print(&made, made.folder);
    }
    free(made.clock);
    return rc;
}

/* Each attempt has a pod of its own, because the Secret of the same name outlives the last one for a moment. */
static enum dl_rc copy_output(struct download *download, const struct sy_fetch_options *fetch, struct dl_err *err)
{
    uint32_t random = 0;
    if (getrandom(&random, sizeof random, 0) != (ssize_t)sizeof random) {
        return dl_err_set(err, DL_EIO, "no random numbers for the name of a pod");
    }
    snprintf(download->sources[0].pod, sizeof download->sources[0].pod, "%s-download-%06" PRIx32, download->job,
             random & 0xffffff);
    enum dl_rc rc = start_reader(download, 0, "", err);
    rc = rc == DL_OK ? sy_fetch_export(fetch, download->job, download->run, err) : rc;
    if (rc == DL_OK) {
        printf("weights: %s\n", fetch->out);
    }
    return rc;
}

static enum dl_rc run_attempts(struct download *download, const struct sy_fetch_options *fetch, struct dl_err *err)
{
    for (int attempts = 1, fruitless = 0;; attempts++) {
        download->received_bytes = 0;
        enum dl_rc rc =
            download->image != NULL ? copy_output(download, fetch, err) : export_shards(download, fetch, err);
        delete_readers(download);
        fruitless = download->received_bytes < PROGRESS_BYTES ? fruitless + 1 : 0;
        bool may_pass = rc == DL_EGONE || rc == DL_ENET || (rc == DL_ETIMEOUT && download->received_bytes > 0);
        if (!may_pass || fruitless == ATTEMPTS || attempts == ATTEMPTS_MAX || dl_stop_signal_is_pending()) {
            return rc;
        }
        fprintf(stderr, "%s; trying again\n", err->text);
    }
}

/* Finds the image that can read the job's output claim. Leaves `err` as it is if there is no such claim. */
static enum dl_rc find_output(struct op_cluster *cluster, const char *job, cJSON **claim, struct download *download,
                              struct dl_err *err)
{
    char name[OP_CHILD_NAME_MAX];
    struct dl_err own;
    op_owned_name(OP_OWNED_OUTPUT, job, "", name);
    enum dl_rc rc = op_cluster_get(cluster, &op_res_claims, name, claim, &own);
    if (rc != DL_OK) {
        *err = rc == DL_ENOTFOUND && err->rc == DL_ENOTFOUND ? *err : own;
        return rc;
    }
    const cJSON *metadata = cJSON_GetObjectItemCaseSensitive(*claim, "metadata");
    const cJSON *annotations = cJSON_GetObjectItemCaseSensitive(metadata, "annotations");
    download->image = dl_json_text(annotations, OP_ANNOTATION_EXPORT_IMAGE, NULL);
    download->architecture = dl_json_text(annotations, OP_ANNOTATION_ARCHITECTURE, NULL);
    download->pull_secrets = dl_json_text(annotations, OP_ANNOTATION_PULL_SECRETS, NULL);
    return download->image != NULL
               ? DL_OK
               : dl_err_set(err, DL_EINVAL,
                            "an earlier version made the claim %s, so name a current syncer image to read "
                            "it: kubectl annotate pvc %s " OP_ANNOTATION_EXPORT_IMAGE "=IMAGE",
                            name, name);
}

static enum dl_rc download_output(struct op_cluster *cluster, const struct op_download_options *options,
                                  struct dl_err *err)
{
    uint64_t random[3];
    char secret[DL_SECRET_BYTES_MAX];
    cJSON *claim = NULL;
    struct download download = {
        .cluster = cluster, .job = options->job, .shards = 1, .run = options->run, .secret = secret};
    if (getrandom(random, sizeof random, 0) != (ssize_t)sizeof random) {
        return dl_err_set(err, DL_EIO, "no random numbers for a secret");
    }
    snprintf(secret, sizeof secret, "%016" PRIx64 "%016" PRIx64 "%016" PRIx64, random[0], random[1], random[2]);
    const struct sy_fetch_options fetch = {
        .shards = 1, .secret = secret, .out = options->folder, .resumes = true, .get = get, .context = &download};
    dl_stop_signals_block();
    enum dl_rc rc = find_output(cluster, options->job, &claim, &download, err);
    rc = rc == DL_OK ? run_attempts(&download, &fetch, err) : rc;
    cJSON_Delete(claim);
    explicit_bzero(secret, sizeof secret);
    return rc;
}

/* A reader would wait in vain for the volume of a syncer that has never started. */
static enum dl_rc require_state(const struct op_job_object *job, struct dl_err *err)
{
    if (!dl_json_bool(dl_json_member(job->status, "syncer"), "started", true)) {
        return dl_err_set(err, DL_EINVAL,
                          "the job is %s and has no state yet: its syncers have never run (see `kubectl describe ddj`)",
                          job->phase_name);
    }
    return op_job_require_home(job, err);
}

bool op_job_has_bucket(const struct op_job_object *job)
{
    return dl_json_text(dl_json_member(job->spec, "bucket"), "url", "")[0] != 0;
}

enum dl_rc op_download_scratch(char out[PATH_MAX], struct dl_err *err)
{
    const char *temporary = getenv("TMPDIR");
    return dl_folder_temporary(temporary != NULL && temporary[0] == '/' ? temporary : "/tmp", out, err);
}

static enum dl_rc download_metadata(struct op_cluster *cluster, uint32_t shards, const char *checkpoint,
                                    struct sy_fetch_metadata *metadata, struct dl_err *err)
{
    OP_AUTO_JOB job = {0};
    char secret[DL_SECRET_BYTES_MAX], folder[PATH_MAX];
    enum dl_rc rc = op_cluster_job(cluster, &job, err);
    rc = rc == DL_OK ? require_state(&job, err) : rc;
    rc = rc == DL_OK ? op_cluster_secret(cluster, secret, err) : rc;
    rc = rc == DL_OK ? op_download_scratch(folder, err) : rc;
    if (rc != DL_OK) {
        return err->rc = rc == DL_ENOTFOUND ? DL_EINVAL : rc;
    }
    struct download download = {.cluster = cluster, .job = job.name, .shards = job.shards};
    const struct sy_fetch_options fetch = {
        .shards = shards, .secret = secret, .checkpoint = checkpoint, .out = folder, .get = get, .context = &download};
    const sigset_t signals = dl_stop_signals_block();
    rc = DL_EGONE; /* The pod that served the final export may be about to leave. */
    for (int i = 0; i < ATTEMPTS && (rc == DL_EGONE || rc == DL_ENET) && (i == 0 || !dl_stop_signal_is_pending());
         i++) {
        rc = DL_OK;
        for (uint32_t s = 0; rc == DL_OK && s < shards; s++) {
            rc = find_source(&download, s, err);
        }
        rc = rc == DL_OK ? sy_fetch_metadata(&fetch, metadata, err) : rc;
        delete_readers(&download);
    }
    dl_folder_remove(folder);
    explicit_bzero(secret, sizeof secret);
    pthread_sigmask(SIG_UNBLOCK, &signals, NULL);
    return rc;
}

enum dl_rc op_download_metadata(struct op_cluster *cluster, const char *checkpoint, struct sy_fetch_metadata *metadata,
                                struct dl_err *err)
{
    return download_metadata(cluster, 1, checkpoint, metadata, err);
}

enum dl_rc op_download_list(struct op_cluster *cluster, uint32_t shards, struct sy_fetch_metadata *metadata,
                            struct dl_err *err)
{
    *metadata = (struct sy_fetch_metadata){.wants_list = true};
    return download_metadata(cluster, shards, NULL, metadata, err);
}

enum dl_rc op_download(struct op_cluster *cluster, const struct op_download_options *options, struct dl_err *err)
{
    OP_AUTO_JOB job = {0};
    char secret[DL_SECRET_BYTES_MAX];
    enum dl_rc rc = op_cluster_job(cluster, &job, err);
    struct download download = {.cluster = cluster, .job = options->job, .shards = job.shards};
    download.needs_bucket = options->checkpoint != NULL && op_job_has_bucket(&job);
    rc = rc == DL_OK && !options->is_from_claim ? require_state(&job, err) : rc;
    if ((rc == DL_ENOTFOUND && options->checkpoint == NULL) || (rc == DL_OK && options->is_from_claim)) {
        return download_output(cluster, options, err);
    }
    if (rc == DL_OK && job.rollback[0] != 0 && options->checkpoint == NULL) {
        return dl_err_set(err, DL_EINVAL, "a rollback of job %s is unfinished: repeat it, or name a --checkpoint",
                          job.name);
    }
    rc = rc == DL_OK ? op_cluster_secret(cluster, secret, err) : rc;
    if (rc != DL_OK) {
        return rc;
    }
    const struct sy_fetch_options fetch = {.shards = download.shards,
                                           .secret = secret,
                                           .checkpoint = options->checkpoint,
                                           .out = options->folder,
                                           .policy = options->policy,
                                           .has_succeeded = job.phase == OP_JOB_SUCCEEDED,
                                           .resumes = true,
                                           .get = get,
                                           .context = &download};
    dl_stop_signals_block();
    rc = run_attempts(&download, &fetch, err);
    explicit_bzero(secret, sizeof secret);
    return rc;
}
