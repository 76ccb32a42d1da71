/* Finds a job's folder without taking over another run's, and saves its manifests (see job_folder.h). */
#include "operator/cli/job_folder.h"

#include <fnmatch.h>
#include <string.h>

#include "common/hash/hash.h"
#include "common/mem.h"
#include "common/os/atomic_file.h"
#include "common/os/folder.h"
#include "common/text/json.h"
#include "operator/cli/saved_logs.h"
#include "operator/run/preflight.h"

#define MANIFESTS "manifests.yaml"

static const char *bucket_of(const cJSON *job)
{
    return dl_json_text(dl_json_member(dl_json_member(job, "spec"), "bucket"), "url", "");
}

static bool is_unused(const char *folder)
{
    DL_AUTO_DIR DIR *listing = opendir(folder);
    for (const struct dirent *entry; listing != NULL && (entry = readdir(listing)) != NULL;) {
        if (strcmp(entry->d_name, ".") != 0 && strcmp(entry->d_name, "..") != 0) {
            return false;
        }
    }
    return true;
}

/* A job that was restored from the bucket has a new UID, but is the same run. */
static bool has_manifests_of(const char *folder, const char *bucket_url)
{
    char path[PATH_MAX];
    DL_AUTO_FREE char *line = NULL;
    size_t room = 0;
    DL_AUTO_FILE FILE *file = bucket_url[0] != 0 ? fopen(dl_path_join(folder, MANIFESTS, path), "re") : NULL;
    while (file != NULL && getline(&line, &room, file) > 0) {
        const char *found = strstr(line, bucket_url);
        if (found != NULL && strstr(line, " url: ") != NULL && strchr("\"'\n", found[strlen(bucket_url)]) != NULL) {
            return true;
        }
    }
    return false;
}

const char *op_job_folder(const cJSON *job, char out[OP_JOB_FOLDER_MAX])
{
    const cJSON *metadata = dl_json_member(job, "metadata");
    const char *name = dl_json_text(metadata, "name", ""), *uid = dl_json_text(metadata, "uid", "");
    snprintf(out, OP_JOB_FOLDER_MAX, OP_RUNS_FOLDER "/%s", name);
    bool is_numbered = fnmatch("*-[0-9]*", name, 0) == 0; /* Any other folder would be shipped as code. */
    if (!is_numbered || !(is_unused(out) || op_saved_logs_are_of(out, uid) || has_manifests_of(out, bucket_of(job)))) {
        snprintf(out, OP_JOB_FOLDER_MAX, OP_RUNS_FOLDER "/%s-%010u", name, (unsigned)dl_hash64(uid, strlen(uid), 0));
    }
    return out;
}

void op_job_folder_save_manifests(const char *folder, const struct op_submission *submission, const cJSON *job)
{
    char path[PATH_MAX];
    struct dl_err err = {.text = "no memory"};
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    if (bucket_of(job)[0] == 0) {
        return;
    }
    dl_path_join(folder, MANIFESTS, path);
    printf("checkpoints go to %s/%s; to restore the job from there, apply %s\n", bucket_of(job), submission->name,
           path);
    FILE *memory = open_memstream(&text, &size);
    bool is_printed = memory != NULL && op_manifests_print(submission, job, memory, &err) == DL_OK;
    if (memory == NULL || fclose(memory) != 0 || !is_printed || dl_atomic_file_put(path, text, size, &err) != DL_OK) {
        fprintf(stderr, "warning: %s could not be written: %s\n", path, err.text);
    }
}
