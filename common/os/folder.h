/* Scratch folders and paths within them. Does I/O; any thread. */
#ifndef DL_COMMON_OS_FOLDER_H
#define DL_COMMON_OS_FOLDER_H

#include <dirent.h>
#include <limits.h>
#include <stddef.h>

#include "common/err.h"

static inline void dl_cleanup_dir(DIR **folder)
{
    if (*folder != NULL) {
        closedir(*folder);
    }
}
#define DL_AUTO_DIR __attribute__((cleanup(dl_cleanup_dir)))

/* Writes "folder/name" and returns `out`. A path that is too long becomes "", which no system call accepts. */
const char *dl_path_join(const char *folder, const char *name, char out[PATH_MAX]);

/* Removes a folder with its content, as far as possible. Symbolic links are not followed. */
void dl_folder_remove(const char *path);

/* Makes `path` an empty folder, whatever an interrupted process left there. */
DL_MUST_CHECK enum dl_rc dl_folder_reset(const char *path, struct dl_err *err);

/* Creates a private folder with a unique name in `parent`, which is created too if it is missing. */
DL_MUST_CHECK enum dl_rc dl_folder_temporary(const char *parent, char out[PATH_MAX], struct dl_err *err);

/* Flushes a file or a folder to disk. */
DL_MUST_CHECK enum dl_rc dl_path_sync(const char *path, struct dl_err *err);

#endif
