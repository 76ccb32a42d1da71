/* Walks folders of artifacts, and moves and removes their files (see files.h). */
#include "syncer/artifacts/files.h"

#include <errno.h>
#include <fts.h>
#include <stdio.h>
#include <string.h>

#include "common/array.h"
#include "common/hash/hash.h"
#include "common/mem.h"
#include "common/os/atomic_file.h"
#include "common/os/file.h"
#include "common/os/folder.h"

#define COPY_BYTES 65536

uint64_t sy_artifact_version(const struct stat *file)
{
    const int64_t facts[] = {(int64_t)file->st_ino, file->st_size, file->st_mtim.tv_sec, file->st_mtim.tv_nsec};
    return dl_hash64(facts, sizeof facts, 0) | 1;
}

uint64_t sy_artifact_version_at(const char *path)
{
    struct stat file;
    return lstat(path, &file) == 0 && S_ISREG(file.st_mode) ? sy_artifact_version(&file) : 0;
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

/* Cuts the last name from a path within `folder`. Returns false if it is the folder itself. */
static bool go_up(const char *folder, char *path)
{
    char *slash = strlen(path) > strlen(folder) ? strrchr(path, '/') : NULL;
    if (slash != NULL) {
        *slash = 0;
    }
    return slash != NULL;
}

enum dl_rc sy_artifact_sync_parents(const char *folder, char *path, struct dl_err *err)
{
    enum dl_rc rc = DL_OK;
    while (rc == DL_OK && go_up(folder, path)) {
        rc = dl_path_sync(path, err);
    }
    return rc;
}

enum dl_rc sy_artifact_remove(const char *folder, char *path, struct dl_err *err)
{
    if (unlink(path) != 0 && errno != ENOENT) {
        return dl_err_errno(err, DL_EIO, errno, "removing %s", path);
    }
    while (go_up(folder, path) && strcmp(path, folder) != 0 && rmdir(path) == 0) {
    }
    return dl_path_sync(path, err); /* Or a crash could bring back what the index has as deleted. */
}

enum dl_rc sy_artifact_move(const char *from, const char *to, struct dl_err *err)
{
    char bytes[COPY_BYTES];
    struct dl_atomic_file file = {.fd = -1};
    if (rename(from, to) == 0) {
        return DL_OK;
    }
    DL_AUTO_FD int fd = errno == EXDEV ? open(from, O_RDONLY | O_CLOEXEC) : -1;
    if (fd < 0) {
        return dl_err_errno(err, errno == EISDIR ? DL_EEXISTS : dl_file_rc(errno), errno, "writing %s", to);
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

/* Nothing is lost with a link to another result, to nothing, or to the log of the service that W&B starts. */
static bool is_harmless_link(const char *root, const FTSENT *entry)
{
    char folder[PATH_MAX], target[PATH_MAX];
    if (entry->fts_info != FTS_SL || realpath(root, folder) == NULL) {
        return false;
    }
    size_t length = strlen(folder);
    return realpath(entry->fts_path, target) == NULL || strcmp(entry->fts_name, "debug-core.log") == 0 ||
           (strncmp(target, folder, length) == 0 && (target[length] == '/' || target[length] == 0));
}

void sy_artifacts_walk(const char *root, enum sy_area area, sy_artifact_visitor *visit, void *context)
{
    char name[PATH_MAX];
    struct dl_err problem = {0};
    snprintf(name, sizeof name, "%s", root);
    FTS *tree = fts_open((char *const[]){name, NULL}, FTS_PHYSICAL | FTS_COMFOLLOW | FTS_NOCHDIR, NULL);
    if (tree == NULL) {
        problem.rc = dl_err_errno(&problem, DL_EIO, errno, "reading it");
        visit(context, sy_area_names[area], NULL, &problem);
        return;
    }
    for (const FTSENT *entry; (entry = fts_read(tree)) != NULL;) {
        enum sy_area found;
        bool has_failed = entry->fts_info == FTS_DNR || entry->fts_info == FTS_ERR || entry->fts_info == FTS_NS;
        if (has_failed ? entry->fts_errno == ENOENT
                       : entry->fts_info == FTS_D || entry->fts_info == FTS_DP || entry->fts_level == 0 ||
                             is_harmless_link(root, entry)) {
            continue;
        }
        snprintf(name, sizeof name, "%s%s", sy_area_names[area], entry->fts_path + strlen(root));
        enum dl_rc rc =
            has_failed ? dl_err_errno(&problem, DL_EIO, entry->fts_errno, "reading it")
            : entry->fts_info != FTS_F
                ? dl_err_set(&problem, DL_EINVAL, "it is a link out of the folder, or a special file: copy its content")
                : sy_artifact_area(name, &found, &problem);
        visit(context, name, rc == DL_OK ? entry->fts_statp : NULL, &problem);
    }
    fts_close(tree);
}

struct listing {
    struct sy_artifact_list *list;
    struct dl_err failure;
};

static void add_file(void *context, const char *name, const struct stat *file, const struct dl_err *problem)
{
    struct listing *listing = context;
    struct sy_artifact_list *list = listing->list;
    if (file == NULL) {
        listing->failure = problem->rc == DL_EIO ? *problem : listing->failure;
    } else if (!dl_array_reserve(list->items, list->capacity, list->count + 1)) {
        listing->failure.rc = dl_err_set(&listing->failure, DL_ENOMEM, "no memory");
    } else {
        struct sy_artifact *item = &list->items[list->count++];
        snprintf(item->name, sizeof item->name, "%s", name);
        item->size = (uint64_t)file->st_size;
        item->version = sy_artifact_version(file);
    }
}

static int by_name(const void *a, const void *b)
{
    return strcmp(((const struct sy_artifact *)a)->name, ((const struct sy_artifact *)b)->name);
}

enum dl_rc sy_artifacts_list(const char *folder, unsigned areas, struct sy_artifact_list *out, struct dl_err *err)
{
    char root[PATH_MAX];
    struct listing listing = {.list = out};
    for (enum sy_area area = 0; area < SY_AREA_COUNT; area++) {
        if ((areas >> area & 1) != 0) {
            sy_artifacts_walk(dl_path_join(folder, sy_area_names[area], root), area, add_file, &listing);
        }
    }
    if (out->items != NULL) {
        qsort(out->items, out->count, sizeof *out->items, by_name);
    }
    return listing.failure.rc == DL_OK
               ? DL_OK
               : dl_err_set(err, listing.failure.rc, "listing %s: %s", folder, listing.failure.text);
}
