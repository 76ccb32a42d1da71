/* Walks a folder of artifacts (common/artifacts.h), and moves and removes its files. Does I/O; any thread. */
#ifndef SY_ARTIFACTS_FILES_H
#define SY_ARTIFACTS_FILES_H

#include <limits.h>
#include <sys/stat.h>

#include "syncer/artifacts/names.h"

struct sy_artifact {
    char name[SY_ARTIFACT_NAME_MAX];
    uint64_t size, version;
};

struct sy_artifact_list {
    struct sy_artifact *items; /* Sorted by name. */
    uint32_t count, capacity;
};
void sy_artifact_list_release(struct sy_artifact_list *list);
#define SY_AUTO_ARTIFACTS __attribute__((cleanup(sy_artifact_list_release))) struct sy_artifact_list

/* Changes whenever the file is replaced or written, and is never 0. */
uint64_t sy_artifact_version(const struct stat *file);
uint64_t sy_artifact_version_at(const char *path); /* 0: it is no regular file. */
/* Writes "folder/name", and creates the folders that lead to it. */
DL_MUST_CHECK enum dl_rc sy_artifact_make_path(const char *folder, const char *name, char out[PATH_MAX],
                                               struct dl_err *err);
/* These go up from `path` to `folder`, and overwrite `path`. Removing also takes the folders that it leaves empty. */
DL_MUST_CHECK enum dl_rc sy_artifact_sync_parents(const char *folder, char *path, struct dl_err *err);
DL_MUST_CHECK enum dl_rc sy_artifact_remove(const char *folder, char *path, struct dl_err *err);
/* Renames a file, or copies it to another file system. */
DL_MUST_CHECK enum dl_rc sy_artifact_move(const char *from, const char *to, struct dl_err *err);

/* Gets a regular file with a valid name, or else the problem: DL_EIO if a part of the folder cannot be read. */
typedef void sy_artifact_visitor(void *context, const char *name, const struct stat *file,
                                 const struct dl_err *problem);
/* Visits all that is in the area's folder `root`, which may be missing or a symbolic link. */
void sy_artifacts_walk(const char *root, enum sy_area area, sy_artifact_visitor *visit, void *context);
/* Lists the files of the areas in this bit mask, into a zeroed list. It is for folders that need no index. */
DL_MUST_CHECK enum dl_rc sy_artifacts_list(const char *folder, unsigned areas, struct sy_artifact_list *out,
                                           struct dl_err *err);

#endif
