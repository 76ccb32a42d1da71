/* Checks and escapes the names of artifacts (see names.h). */
#include "syncer/artifacts/names.h"

#include <stdio.h>
#include <string.h>

const char *const sy_area_names[SY_AREA_COUNT] = {
    DL_ARTIFACTS_RESULTS, "replaced", DL_ARTIFACTS_LOGS, DL_ARTIFACTS_CRASHES, "revisions", "training", "cache"};

static bool is_control(char character)
{
    return (unsigned char)character < ' ' || character == 0x7f;
}

static bool is_plain_path(const char *path)
{
    for (const char *at = path; *at != 0; at++) {
        if (is_control(*at)) {
            return false;
        }
    }
    for (size_t length;; path += length + 1) {
        length = strcspn(path, "/");
        if (length <= 2 && strspn(path, ".") == length) {
            return false;
        }
        if (path[length] == 0) {
            return true;
        }
    }
}

enum sy_area sy_area_of(const char *name)
{
    for (enum sy_area area = 0; area < SY_AREA_COUNT; area++) {
        size_t length = strlen(sy_area_names[area]);
        if (strncmp(name, sy_area_names[area], length) == 0 && name[length] == '/') {
            return area;
        }
    }
    return SY_AREA_COUNT;
}

enum dl_rc sy_artifact_area(const char *name, enum sy_area *out, struct dl_err *err)
{
    enum sy_area area = sy_area_of(name);
    size_t most = area == SY_AREA_REPLACED ? SY_ARTIFACT_NAME_MAX - 1 : strcspn(name, "/") + 1 + SY_ARTIFACT_PATH_MAX;
    if (area != SY_AREA_COUNT && strlen(name) <= most && is_plain_path(name)) {
        *out = area;
        return DL_OK;
    }
    return dl_err_set(
        err, DL_EINVAL,
        "the path must stay within its folder, have at most %d bytes and no control characters: rename the file",
        SY_ARTIFACT_PATH_MAX);
}

void sy_artifact_printable(const char *text, char *out, size_t size)
{
    size_t used = 0;
    for (; *text != 0 && used + (is_control(*text) ? 4u : 1u) < size; text++) {
        if (is_control(*text)) {
            used += (size_t)snprintf(out + used, size - used, "\\x%02x", (unsigned char)*text);
        } else {
            out[used++] = *text;
        }
    }
    out[used] = 0;
}
