/* Finds a job's folder without taking over another run's (see job_folder.h). */
#include "cli/cluster/job_folder.h"

#include <fnmatch.h>
#include <string.h>

#include "cli/cluster/saved_logs.h"
#include "cli/run_folder/preflight.h"
#include "common/hash/hash.h"
#include "common/mem.h"
#include "common/os/folder.h"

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
    DL_AUTO_FILE FILE *file = bucket_url[0] != 0 ? fopen(dl_path_join(folder, OP_MANIFESTS_FILE, path), "re") : NULL;
    while (file != NULL && getline(&line, &room, file) > 0) {
        const char *found = strstr(line, bucket_url);
        if (found != NULL && strstr(line, " url: ") != NULL && strchr("\"'\n", found[strlen(bucket_url)]) != NULL) {
            return true;
        }
    }
    return false;
}

const char *op_job_folder(const struct op_job_object *job, char out[OP_JOB_FOLDER_MAX])
{
    const char *name = job->name, *uid = job->uid,
               *bucket = dl_json_text(dl_json_member(job->spec, "bucket"), "url", "");
    snprintf(out, OP_JOB_FOLDER_MAX, OP_RUNS_FOLDER "/%s", name);
    bool is_numbered = fnmatch("*-[0-9]*", name, 0) == 0; /* Any other folder would be shipped as code. */
    if (!is_numbered || !(is_unused(out) || op_saved_logs_are_of(out, uid) || has_manifests_of(out, bucket))) {
        snprintf(out, OP_JOB_FOLDER_MAX, OP_RUNS_FOLDER "/%s-%010u", name, (unsigned)dl_hash64(uid, strlen(uid), 0));
    }
    return out;
}
