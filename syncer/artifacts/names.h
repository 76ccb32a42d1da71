/* The areas of a folder of artifacts, and the rule for the names in them (common/artifacts.h). Pure; any thread. */
#ifndef SY_ARTIFACTS_NAMES_H
#define SY_ARTIFACTS_NAMES_H

#include <stdbool.h>
#include <stddef.h>

#include "common/artifacts.h"
#include "common/err.h"

#define SY_ARTIFACT_NAME_MAX 320 /* With the area, and the time of a replaced result. */
#define SY_ARTIFACT_PATH_MAX 240 /* What a learner may put after the area. */

enum sy_area {
    SY_AREA_RESULTS,
    SY_AREA_REPLACED,
    SY_AREA_LOGS,
    SY_AREA_CRASHES,
    SY_AREA_REVISIONS,
    SY_AREA_TRAINING, /* This and the following have no index. */
    SY_AREA_CACHE,
    SY_AREA_COUNT
};
#define SY_AREAS_OF_LOGS (1u << SY_AREA_LOGS | 1u << SY_AREA_CRASHES)
#define SY_AREAS_EXPORTED (1u << SY_AREA_RESULTS | 1u << SY_AREA_REPLACED | 1u << SY_AREA_REVISIONS | SY_AREAS_OF_LOGS)
extern const char *const sy_area_names[SY_AREA_COUNT];

static inline bool sy_area_is_indexed(enum sy_area area)
{
    return area < SY_AREA_TRAINING;
}

/* Finds the area of "AREA/PATH". DL_EINVAL: there is none, or the path leaves it or has control characters. */
DL_MUST_CHECK enum dl_rc sy_artifact_area(const char *name, enum sy_area *out, struct dl_err *err);
/* The same for a name that is known to be valid. SY_AREA_COUNT: it is in no area. */
enum sy_area sy_area_of(const char *name);
/* Copies any text for a message or the index: control characters become \xNN, and the end is cut if it does not fit. */
void sy_artifact_printable(const char *text, char *out, size_t size);

#endif
