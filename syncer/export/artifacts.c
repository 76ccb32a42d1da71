/* Copies artifacts into an export without touching a user's or another run's files (see artifacts.h). */
#include "syncer/export/artifacts.h"

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "common/export_folder.h"
#include "common/os/atomic_file.h"
#include "common/os/file.h"
#include "common/os/folder.h"
#include "syncer/artifacts/files.h"

#define RUN_FILE DL_ARTIFACTS_FOLDER "/" DL_ARTIFACTS_RUN_FILE

static enum dl_rc move_aside(const char *out, uint64_t run, struct dl_err *err)
{
    char name[DL_EXPORT_SUBFOLDER_MAX], path[PATH_MAX], target[PATH_MAX];
    dl_path_join(out, dl_export_subfolder(run, name), path);
    enum dl_rc rc = sy_artifact_make_path(path, DL_ARTIFACTS_FOLDER, target, err);
    if (rc == DL_OK && rename(dl_path_join(out, DL_ARTIFACTS_FOLDER, path), target) != 0) {
        return dl_err_errno(err, dl_file_rc(errno), errno, "moving another run's %s to %s", path, target);
    }
    return rc;
}

/* DL_EEXISTS: the folder is the user's. */
static enum dl_rc claim(const char *out, uint64_t run, bool is_needed, struct dl_err *err)
{
    char path[PATH_MAX], found[24], ours[24];
    snprintf(ours, sizeof ours, "%" PRIu64, run);
    if (strcmp(dl_file_peek(AT_FDCWD, dl_path_join(out, RUN_FILE, path), found, sizeof found), ours) == 0) {
        return DL_OK;
    }
    enum dl_rc rc = found[0] != 0 ? move_aside(out, strtoull(found, NULL, 10), err) : DL_OK;
    if (rc != DL_OK || !is_needed) {
        return rc;
    }
    if (rmdir(dl_path_join(out, DL_ARTIFACTS_FOLDER, path)) != 0 && errno != ENOENT) {
        return dl_err_set(err, DL_EEXISTS, "%s is not from an export: choose another folder", path);
    }
    rc = sy_artifact_make_path(out, RUN_FILE, path, err);
    return rc == DL_OK ? dl_atomic_file_put(path, ours, strlen(ours), err) : rc;
}

enum dl_rc sy_export_artifacts(const char *from, const char *out, uint64_t run, struct dl_err *err)
{
    char source[PATH_MAX], target[PATH_MAX];
    SY_AUTO_ARTIFACTS list = {0};
    /* A local script writes its results directly, so nothing has checked them yet. */
    enum dl_rc rc = sy_artifacts_list(dl_path_join(from, DL_ARTIFACTS_FOLDER, source), SY_AREAS_EXPORTED, &list, err);
    if (rc != DL_OK || (rc = claim(out, run, list.count > 0, err)) == DL_EEXISTS) {
        fprintf(stderr, "warning: the export lacks the job's results and logs: %s\n", err->text);
        return DL_OK;
    }
    dl_path_join(out, DL_ARTIFACTS_FOLDER, target);
    rc = rc == DL_OK ? sy_artifacts_copy(source, target, SY_COPY_REPLACE, err) : rc;
    for (uint32_t i = list.count; rc == DL_OK && i-- > 0;) {
        if (strstr(list.items[i].name, DL_ARTIFACTS_REFUSALS) != NULL) {
            fprintf(stderr, "warning: some results were not stored: see %s/%s\n", target, list.items[i].name);
            break;
        }
    }
    return rc;
}
