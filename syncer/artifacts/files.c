/* Walks and copies folders of artifacts (see files.h). */
#include "syncer/artifacts/files.h"

#include <errno.h>
#include <fts.h>
#include <stdio.h>
#include <string.h>

#include "common/array.h"
#include "common/clock.h"
#include "common/hash/hash.h"
#include "common/mem.h"
#include "common/os/atomic_file.h"
#include "common/os/file.h"
#include "common/os/folder.h"

#define COPY_BYTES 65536

const char *const sy_area_names[SY_AREA_COUNT] = {DL_ARTIFACTS_RESULTS, "replaced", DL_ARTIFACTS_LOGS,
                                                  DL_ARTIFACTS_CRASHES, "training"};

static bool is_plain_path(const char *path)
{
    for (const char *at = path; *at != 0; at++) {
        if ((unsigned char)*at < ' ' || *at == 0x7f) {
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

enum dl_rc sy_artifact_area(const char *name, enum sy_area *out, struct dl_err *err)
{
    for (enum sy_area area = 0; area < SY_AREA_COUNT; area++) {
        size_t length = strlen(sy_area_names[area]);
        size_t most = area == SY_AREA_REPLACED ? SY_ARTIFACT_NAME_MAX - 1 : length + 1 + SY_ARTIFACT_PATH_MAX;
        if (strncmp(name, sy_area_names[area], length) == 0 && name[length] == '/' && strlen(name) <= most &&
            is_plain_path(name)) {
            *out = area;
            return DL_OK;
        }
    }
    return dl_err_set(
        err, DL_EINVAL,
        "the path must stay within its folder, have at most %d bytes and no control characters: rename the file",
        SY_ARTIFACT_PATH_MAX);
}

uint64_t sy_artifact_version(const struct stat *file)
{
    const int64_t facts[] = {(int64_t)file->st_ino, file->st_size, file->st_mtim.tv_sec, file->st_mtim.tv_nsec};
    return dl_hash64(facts, sizeof facts, 0) | 1;
}

enum dl_rc sy_artifact_make_path(const char *folder, const char *name, char out[PATH_MAX], struct dl_err *err)
{
    char *slash = strrchr(dl_path_join(folder, name, out), '/');
    if (slash == NULL) {
        return dl_err_set(err, DL_EINVAL, "the path of %s is too long", name);
    }
    *slash = 0;
    enum dl_rc rc =
        dl_make_folders(out, 0755) == 0 ? DL_OK : dl_err_errno(err, dl_file_rc(errno), errno, "creating %s", out);
    *slash = '/';
    return rc;
}

void sy_artifact_list_release(struct sy_artifact_list *list)
{
    free(list->items);
    *list = (struct sy_artifact_list){0};
}

static enum dl_rc add_file(struct sy_artifact_list *list, const char *name, const struct stat *file, struct dl_err *err)
{
    enum sy_area area;
    if (sy_artifact_area(name, &area, err) != DL_OK) {
        return dl_err_wrap(err, "%.200s", name);
    }
    if (!dl_array_reserve(list->items, list->capacity, list->count + 1)) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the list of artifacts");
    }
    struct sy_artifact *item = &list->items[list->count++];
    snprintf(item->name, sizeof item->name, "%s", name);
    item->size = (uint64_t)file->st_size;
    item->version = sy_artifact_version(file);
    item->modified_ns = file->st_mtim.tv_sec * DL_NS_PER_SECOND + file->st_mtim.tv_nsec;
    list->bytes += item->size;
    list->digest += dl_hash64(name, strlen(name), item->version);
    return DL_OK;
}

static enum dl_rc list_area(const char *folder, enum sy_area area, struct sy_artifact_list *list, struct dl_err *err)
{
    char root[PATH_MAX];
    dl_path_join(folder, sy_area_names[area], root);
    FTS *tree = fts_open((char *const[]){root, NULL}, FTS_PHYSICAL | FTS_COMFOLLOW | FTS_NOCHDIR, NULL);
    if (tree == NULL) {
        return dl_err_errno(err, DL_EIO, errno, "reading %s", root);
    }
    enum dl_rc rc = DL_OK;
    uint32_t most = list->count + 2 * DL_ARTIFACTS_FILES_MAX; /* A restore adds to what an area has. */
    for (const FTSENT *entry; rc == DL_OK && (entry = fts_read(tree)) != NULL;) {
        bool has_failed = entry->fts_info == FTS_DNR || entry->fts_info == FTS_ERR || entry->fts_info == FTS_NS;
        if (has_failed && entry->fts_errno != ENOENT) {
            rc = dl_err_errno(err, DL_EIO, entry->fts_errno, "reading %s", entry->fts_path);
        } else if (entry->fts_info == FTS_F) {
            rc = list->count < most ? add_file(list, entry->fts_path + strlen(folder) + 1, entry->fts_statp, err)
                                    : dl_err_set(err, DL_EFULL, "%s has over %d files", root, DL_ARTIFACTS_FILES_MAX);
        }
    }
    fts_close(tree);
    return rc;
}

static int by_name(const void *a, const void *b)
{
    return strcmp(((const struct sy_artifact *)a)->name, ((const struct sy_artifact *)b)->name);
}

enum dl_rc sy_artifacts_list(const char *folder, unsigned areas, struct sy_artifact_list *out, struct dl_err *err)
{
    enum dl_rc rc = DL_OK;
    for (enum sy_area area = 0; rc == DL_OK && area < SY_AREA_COUNT; area++) {
        rc = (areas >> area & 1) != 0 ? list_area(folder, area, out, err) : DL_OK;
    }
    if (out->items != NULL) {
        qsort(out->items, out->count, sizeof *out->items, by_name);
    }
    return rc;
}

static enum dl_rc copy_file(const char *from, const char *to, struct dl_err *err)
{
    char bytes[COPY_BYTES];
    struct dl_atomic_file file = {.fd = -1};
    DL_AUTO_FD int fd = open(from, O_RDONLY | O_CLOEXEC);
    if (fd < 0) { /* It may have been removed since it was listed. */
        return errno == ENOENT ? DL_OK : dl_err_errno(err, dl_file_rc(errno), errno, "reading %s", from);
    }
    enum dl_rc rc = dl_atomic_file_open(&file, to, err);
    for (ssize_t got; rc == DL_OK && (got = dl_read_all(fd, bytes, sizeof bytes, DL_FILE_HERE)) != 0;) {
        rc = got > 0 ? dl_atomic_file_write(&file, bytes, (size_t)got, err)
                     : dl_err_errno(err, DL_EIO, errno, "reading %s", from);
    }
    rc = rc == DL_OK ? dl_atomic_file_commit(&file, err) : rc;
    dl_atomic_file_abandon(&file);
    return rc;
}

enum dl_rc sy_artifacts_copy(const char *from, const char *to, enum sy_copy_mode mode, struct dl_err *err)
{
    SY_AUTO_ARTIFACTS list = {0};
    enum dl_rc rc = sy_artifacts_list(from, SY_AREAS_EXPORTED, &list, err);
    for (uint32_t i = 0; rc == DL_OK && i < list.count; i++) {
        char source[PATH_MAX], target[PATH_MAX];
        dl_path_join(from, list.items[i].name, source);
        rc = sy_artifact_make_path(to, list.items[i].name, target, err);
        if (rc == DL_OK && (mode == SY_COPY_REPLACE || (link(source, target) != 0 && errno != EEXIST))) {
            rc = copy_file(source, target, err);
        }
    }
    return rc;
}
