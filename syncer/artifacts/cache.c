/* Measures and shrinks the area `cache` (see cache.h). */
#include "syncer/artifacts/cache.h"

#include <stdio.h>

#include "common/os/folder.h"
#include "syncer/artifacts/files.h"

struct survey {
    uint64_t bytes;
    char oldest[SY_ARTIFACT_NAME_MAX];
    time_t oldest_time;
};

static void add(void *context, const char *name, const struct stat *file, const struct dl_err *)
{
    struct survey *survey = context;
    if (file == NULL) {
        return;
    }
    survey->bytes += (uint64_t)file->st_size;
    if (survey->oldest[0] == 0 || file->st_mtime < survey->oldest_time) {
        snprintf(survey->oldest, sizeof survey->oldest, "%s", name);
        survey->oldest_time = file->st_mtime;
    }
}

static struct survey survey_of(const char *folder)
{
    char path[PATH_MAX];
    struct survey survey = {};
    sy_artifacts_walk(dl_path_join(folder, sy_area_names[SY_AREA_CACHE], path), SY_AREA_CACHE, add, &survey);
    return survey;
}

uint64_t sy_cache_bytes(const char *folder)
{
    return survey_of(folder).bytes;
}

enum dl_rc sy_cache_shrink(const char *folder, uint64_t bytes, struct dl_err *err)
{
    char path[PATH_MAX];
    enum dl_rc rc = DL_OK;
    for (struct survey survey; rc == DL_OK && (survey = survey_of(folder)).bytes > bytes;) {
        dl_path_join(folder, survey.oldest, path);
        rc = sy_artifact_remove(folder, path, err);
    }
    return rc;
}
