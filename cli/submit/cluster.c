/* Fits a submission to its namespace and its bucket (see cluster.h). */
#include "cli/submit/cluster.h"

#include <errno.h>
#include <fnmatch.h>
#include <inttypes.h>
#include <string.h>
#include <sys/random.h>
#include <time.h>

#include "common/mem.h"
#include "common/os/atomic_file.h"
#include "common/os/folder.h"
#include "common/text/json.h"

static const struct op_resource limit_ranges = {"", "v1", "limitranges", "LimitRange", true};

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

enum dl_rc op_submit_check_options(struct op_cluster *cluster, const struct op_submission *submission,
                                   struct dl_err *err)
{
    enum dl_rc rc = require_object(cluster, &op_res_claims, submission->data_claim, err);
    return rc == DL_OK ? require_object(cluster, &op_res_secrets, submission->secret, err) : rc;
}

void op_submit_fit(struct op_cluster *cluster, struct op_submission *submission)
{
    struct dl_err ignored;
    DL_AUTO_FREE char *ranges = NULL;
    if (op_cluster_list(cluster, &limit_ranges, &ranges, &ignored) == DL_OK &&
        strstr(ranges, "\"ephemeral-storage\":") != NULL) {
        submission->omits_storage = true; /* The LimitRange supplies a request that it accepts. */
    }
}

enum dl_rc op_submit_create(struct op_cluster *cluster, const struct op_resource *resource, const cJSON *object,
                            char uid[OP_POD_UID_MAX], struct dl_err *err)
{
    DL_AUTO_FREE char *text = cJSON_PrintUnformatted(object);
    const char *name = dl_json_text(cJSON_GetObjectItemCaseSensitive(object, "metadata"), "name", "");
    return text != NULL ? op_cluster_create(cluster, resource, name, text, uid, err)
                        : dl_err_set(err, DL_ENOMEM, "no memory for a %s", resource->kind);
}

/* A job restores what it finds under its name in the bucket, which other namespaces and clusters may share. Often only
 * the cluster can read the bucket, and two submissions could check it at once. So each gets a folder of its own. */
enum dl_rc op_submit_bucket_url(const char *shared, char out[DL_SPEC_WEIGHTS_MAX], struct dl_err *err)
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

void op_submit_save_manifests(const char *folder, const struct op_submission *submission, const cJSON *job)
{
    char path[PATH_MAX];
    struct dl_err err = {.text = "no memory"};
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    const char *bucket = dl_json_text(dl_json_member(dl_json_member(job, "spec"), "bucket"), "url", "");
    if (bucket[0] == 0) {
        return;
    }
    dl_path_join(folder, OP_MANIFESTS_FILE, path);
    printf("checkpoints go to %s/%s; to restore the job from there, apply %s\n", bucket, submission->name, path);
    FILE *memory = open_memstream(&text, &size);
    bool is_printed = memory != NULL && op_manifests_print(submission, job, memory, &err) == DL_OK;
    if (memory == NULL || fclose(memory) != 0 || !is_printed || dl_atomic_file_put(path, text, size, &err) != DL_OK) {
        fprintf(stderr, "warning: %s could not be written: %s\n", path, err.text);
    }
}

void op_submit_print_warnings(const struct dl_spec_warnings *warnings)
{
    for (uint32_t i = 0; i < warnings->count; i++) {
        fprintf(stderr, "warning: %s\n", warnings->text[i]);
    }
}
