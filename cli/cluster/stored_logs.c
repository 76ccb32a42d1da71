/* Downloads a job's stored logs, and chooses those to print (see stored_logs.h). */
#include "cli/cluster/stored_logs.h"

#include <fnmatch.h>
#include <inttypes.h>
#include <string.h>

#include "cli/cluster/download.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/os/folder.h"
#include "syncer/artifacts/files.h"

#define TIME_AND_SUFFIX "20260131T120000.000Z.log"

struct start {
    uint32_t learner, rank;
    bool has_failed;
    const char *time; /* "": the file is no learner's log. */
};

static struct start start_of(const struct sy_artifact *file)
{
    struct start start = {.has_failed = fnmatch(DL_ARTIFACTS_CRASHES "/*", file->name, 0) == 0, .time = ""};
    if (fnmatch("*.????????T??????.???Z.log", file->name, 0) == 0 &&
        sscanf(file->name, "%*[a-z]/learner-%9" SCNu32 ".rank-%9" SCNu32, &start.learner, &start.rank) >= 1) {
        start.time = file->name + strlen(file->name) - strlen(TIME_AND_SUFFIX);
    }
    return start;
}

static int by_time(const void *a, const void *b)
{
    return strcmp(start_of(a).time, start_of(b).time);
}

static uint32_t choose_learner(const struct sy_artifact_list *files, bool prefers_crash)
{
    uint32_t lowest = UINT32_MAX;
    for (uint32_t i = files->count; i-- > 0;) {
        const struct start start = start_of(&files->items[i]);
        if (start.time[0] != 0 && start.has_failed && prefers_crash) {
            return start.learner;
        }
        lowest = start.time[0] != 0 ? DL_MIN(lowest, start.learner) : lowest;
    }
    return lowest;
}

static enum dl_rc print_file(const char *folder, const struct sy_artifact *file, struct dl_err *err)
{
    char path[PATH_MAX];
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    enum dl_rc rc = dl_file_read(dl_path_join(folder, file->name, path), DL_ARTIFACTS_LOG_BYTES, &text, &size, err);
    if (rc == DL_OK) {
        fprintf(stderr, "the end of %s:\n", file->name);
        fwrite(text, 1, size, stdout);
        fflush(stdout);
    }
    return rc;
}

static enum dl_rc print_folder(const char *folder, const struct op_logs_query *query, bool prefers_crash,
                               struct dl_err *err)
{
    SY_AUTO_ARTIFACTS files = {0};
    uint32_t printed = 0;
    enum dl_rc rc = sy_artifacts_list(folder, SY_AREAS_OF_LOGS, &files, err);
    if (files.count > 0) {
        qsort(files.items, files.count, sizeof *files.items, by_time);
    }
    uint32_t learner = query->is_any ? choose_learner(&files, prefers_crash) : query->learner;
    for (uint32_t i = 0; rc == DL_OK && i < files.count; i++) {
        const struct start start = start_of(&files.items[i]);
        if (start.time[0] != 0 && start.learner == learner && start.rank == query->rank) {
            rc = print_file(folder, &files.items[i], err);
            printed++;
        }
    }
    return rc == DL_OK && printed == 0
               ? dl_err_set(err, DL_ENOTFOUND, "the job has stored no log of this learner: check --learner and --rank")
               : rc;
}

enum dl_rc op_stored_logs_print(struct op_cluster *cluster, const struct op_logs_query *query, bool prefers_crash,
                                struct dl_err *err)
{
    char parent[PATH_MAX], folder[PATH_MAX];
    enum dl_rc rc = op_download_scratch(parent, err);
    if (rc != DL_OK) {
        return rc;
    }
    rc = op_download_metadata(cluster, NULL, &(struct sy_fetch_metadata){.logs = parent}, err);
    rc = rc == DL_OK ? print_folder(dl_path_join(parent, DL_ARTIFACTS_FOLDER, folder), query, prefers_crash, err) : rc;
    dl_folder_remove(parent);
    return rc;
}
