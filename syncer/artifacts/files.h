/* Names, lists and copies the files in a folder of artifacts (common/artifacts.h). Does I/O; any thread. */
#ifndef SY_ARTIFACTS_FILES_H
#define SY_ARTIFACTS_FILES_H

#include <limits.h>
#include <stdbool.h>
#include <sys/stat.h>

#include "common/artifacts.h"
#include "common/err.h"

#define SY_ARTIFACT_NAME_MAX 320 /* With the area, and the time of a replaced result. */
#define SY_ARTIFACT_PATH_MAX 240 /* What a learner may put after the area. */

enum sy_area { SY_AREA_RESULTS, SY_AREA_REPLACED, SY_AREA_LOGS, SY_AREA_CRASHES, SY_AREA_TRAINING, SY_AREA_COUNT };
#define SY_AREAS_OF_LOGS (1u << SY_AREA_LOGS | 1u << SY_AREA_CRASHES)
#define SY_AREAS_EXPORTED (1u << SY_AREA_RESULTS | 1u << SY_AREA_REPLACED | SY_AREAS_OF_LOGS)
extern const char *const sy_area_names[SY_AREA_COUNT];

struct sy_artifact {
    char name[SY_ARTIFACT_NAME_MAX];
    uint64_t size, version;
    int64_t modified_ns;
};

struct sy_artifact_list {
    struct sy_artifact *items; /* Sorted by name. */
    uint32_t count, capacity;
    uint64_t bytes;
    uint64_t digest; /* Changes with any file; 0: there is none. */
};
void sy_artifact_list_release(struct sy_artifact_list *list);
#define SY_AUTO_ARTIFACTS __attribute__((cleanup(sy_artifact_list_release))) struct sy_artifact_list

/* Finds the area of "AREA/PATH". DL_EINVAL: there is none, or the path leaves it or has control characters. */
DL_MUST_CHECK enum dl_rc sy_artifact_area(const char *name, enum sy_area *out, struct dl_err *err);
/* Changes whenever the file is replaced, and is never 0. */
uint64_t sy_artifact_version(const struct stat *file);
/* Writes "folder/name", and creates the folders that lead to it. */
DL_MUST_CHECK enum dl_rc sy_artifact_make_path(const char *folder, const char *name, char out[PATH_MAX],
                                               struct dl_err *err);

/* Lists the regular files of the areas in this bit mask, into a zeroed list. An area may be missing or a symbolic link;
 * links within it are skipped. DL_EFULL: it has too many files. */
DL_MUST_CHECK enum dl_rc sy_artifacts_list(const char *folder, unsigned areas, struct sy_artifact_list *out,
                                           struct dl_err *err);

enum sy_copy_mode {
    SY_COPY_LINK_MISSING, /* Existing files stay. Hard links are used where possible. */
    SY_COPY_REPLACE,      /* Each file is replaced atomically and durably. */
};
/* Copies the exported areas, and removes nothing. */
DL_MUST_CHECK enum dl_rc sy_artifacts_copy(const char *from, const char *to, enum sy_copy_mode mode,
                                           struct dl_err *err);

#endif
