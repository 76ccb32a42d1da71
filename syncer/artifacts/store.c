/* Writes, reads and evicts artifacts (see store.h). */
#include "syncer/artifacts/store.h"

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <string.h>
#include <sys/statvfs.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/os/folder.h"

#define UPLOADS ".uploads"
#define ABANDONED_SECONDS 180 /* Clients give up after a minute without progress. */
#define BLOCK_BYTES 16384

static const uint64_t area_bytes[SY_AREA_COUNT] = {DL_ARTIFACTS_RESULTS_BYTES, DL_ARTIFACTS_REPLACED_BYTES,
                                                   DL_ARTIFACTS_LOG_BYTES, DL_ARTIFACTS_LOG_BYTES, INT64_MAX};

static bool evicts(enum sy_area area)
{
    return area != SY_AREA_RESULTS && area != SY_AREA_TRAINING;
}

uint64_t sy_artifacts_room(const char *folder, uint64_t reserve)
{
    struct statvfs disk;
    uint64_t available = statvfs(folder, &disk) == 0 ? (uint64_t)disk.f_bavail * disk.f_frsize : 0;
    return available - DL_MIN(available, reserve);
}

void sy_artifacts_sweep(const char *folder)
{
    char path[PATH_MAX];
    DL_AUTO_DIR DIR *uploads = opendir(dl_path_join(folder, UPLOADS, path));
    for (const struct dirent *entry; uploads != NULL && (entry = readdir(uploads)) != NULL;) {
        struct stat file;
        if (fstatat(dirfd(uploads), entry->d_name, &file, 0) == 0 &&
            dl_wall_ns() / DL_NS_PER_SECOND - file.st_mtim.tv_sec > ABANDONED_SECONDS) {
            unlinkat(dirfd(uploads), entry->d_name, 0);
        }
    }
}

static uint64_t version_at(const char *path)
{
    struct stat file;
    return stat(path, &file) == 0 && S_ISREG(file.st_mode) ? sy_artifact_version(&file) : 0;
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

/* Also removes the folders that this leaves empty. */
static enum dl_rc remove_file(const char *folder, const char *name, struct dl_err *err)
{
    char path[PATH_MAX];
    if (unlink(dl_path_join(folder, name, path)) != 0) {
        return dl_err_errno(err, DL_EIO, errno, "removing %s", path);
    }
    while (go_up(folder, path) && strcmp(path, folder) != 0 && rmdir(path) == 0) {
    }
    return DL_OK;
}

static enum dl_rc sync_parents(const char *folder, char *path, struct dl_err *err)
{
    enum dl_rc rc = DL_OK;
    while (rc == DL_OK && go_up(folder, path)) {
        rc = dl_path_sync(path, err);
    }
    return rc;
}

static int by_age(const void *a, const void *b)
{
    int64_t first_ns = ((const struct sy_artifact *)a)->modified_ns,
            second_ns = ((const struct sy_artifact *)b)->modified_ns;
    return (first_ns > second_ns) - (first_ns < second_ns);
}

/* Removes the oldest files other than `newest`, until the area is within its limits. */
static enum dl_rc evict(const char *folder, enum sy_area area, const char *newest, struct dl_err *err)
{
    SY_AUTO_ARTIFACTS list = {0};
    enum dl_rc rc = sy_artifacts_list(folder, 1u << area, &list, err);
    if (list.items == NULL) {
        return rc;
    }
    qsort(list.items, list.count, sizeof *list.items, by_age);
    for (uint32_t i = 0, left = list.count; rc == DL_OK && i < list.count; i++) {
        if ((list.bytes > area_bytes[area] || left > DL_ARTIFACTS_FILES_MAX) &&
            strcmp(list.items[i].name, newest) != 0) {
            rc = remove_file(folder, list.items[i].name, err);
            list.bytes -= list.items[i].size;
            left--;
        }
    }
    return rc;
}

static enum dl_rc check_limits(const char *folder, enum sy_area area, const struct sy_artifact_request *request,
                               struct dl_err *err)
{
    SY_AUTO_ARTIFACTS list = {0};
    enum dl_rc rc = evicts(area) ? DL_OK : sy_artifacts_list(folder, 1u << area, &list, err);
    uint64_t bytes = 0, files = 0;
    for (uint32_t i = 0; i < list.count; i++) {
        bool stays = strcmp(list.items[i].name, request->name) != 0;
        bytes += stays ? list.items[i].size : 0;
        files += stays ? 1 : 0;
    }
    if (rc == DL_OK &&
        (request->size > area_bytes[area] - DL_MIN(bytes, area_bytes[area]) || files >= DL_ARTIFACTS_FILES_MAX)) {
        return dl_err_set(err, DL_EFULL,
                          "a job keeps up to %" PRIu64
                          " MiB of %s in %d files: remove some, or write large ones to a volume",
                          area_bytes[area] >> 20, sy_area_names[area], DL_ARTIFACTS_FILES_MAX);
    }
    return rc;
}

static bool have_same_content(const char *first_path, const char *second_path)
{
    char a[BLOCK_BYTES], b[BLOCK_BYTES];
    DL_AUTO_FD int first = open(first_path, O_RDONLY | O_CLOEXEC);
    DL_AUTO_FD int second = open(second_path, O_RDONLY | O_CLOEXEC);
    for (ssize_t got = 1; got != 0;) {
        got = dl_read_all(first, a, sizeof a, DL_FILE_HERE);
        if (got < 0 || dl_read_all(second, b, sizeof b, DL_FILE_HERE) != got || memcmp(a, b, (size_t)got) != 0) {
            return false;
        }
    }
    return true;
}

/* Pods do not share a file system, so a writer may never have seen the result that it replaces. */
static enum dl_rc keep_replaced(const char *folder, const char *name, const char *path, struct dl_err *err)
{
    char kept[SY_ARTIFACT_NAME_MAX], target[PATH_MAX];
    snprintf(kept, sizeof kept, "%.16s/%" PRId64 "%.256s", sy_area_names[SY_AREA_REPLACED], dl_wall_ns(),
             name + strlen(DL_ARTIFACTS_RESULTS));
    enum dl_rc rc = sy_artifact_make_path(folder, kept, target, err);
    if (rc == DL_OK && link(path, target) != 0 && rename(path, target) != 0) {
        rc = dl_err_errno(err, dl_file_rc(errno), errno, "keeping the previous %s", name);
    }
    rc = rc == DL_OK ? sync_parents(folder, target, err) : rc;
    return rc == DL_OK ? evict(folder, SY_AREA_REPLACED, kept, err) : rc;
}

static enum dl_rc commit(const char *folder, enum sy_area area, const struct sy_artifact_request *request,
                         const char *upload, struct dl_err *err)
{
    char path[PATH_MAX];
    uint64_t found = version_at(dl_path_join(folder, request->name, path));
    enum dl_rc rc = request->offset > 0 ? check_limits(folder, area, request, err) : DL_OK; /* Others were quicker. */
    if (rc == DL_OK && area == SY_AREA_RESULTS && found != 0 && found != request->version &&
        !have_same_content(path, upload)) {
        rc = keep_replaced(folder, request->name, path, err);
    }
    rc = rc == DL_OK ? sy_artifact_make_path(folder, request->name, path, err) : rc;
    if (rc == DL_OK && rename(upload, path) != 0) {
        rc = dl_err_errno(err, dl_file_rc(errno), errno, "writing %s", request->name);
    }
    rc = rc == DL_OK ? sync_parents(folder, path, err) : rc;
    return rc == DL_OK && evicts(area) ? evict(folder, area, request->name, err) : rc;
}

static enum dl_rc check_room(const char *folder, uint64_t bytes, uint64_t reserve, struct dl_err *err)
{
    return bytes <= sy_artifacts_room(folder, reserve)
               ? DL_OK
               : dl_err_set(err, DL_EFULL,
                            "the syncer's volume needs its free space for the weights: raise syncer.storage.size");
}

static enum dl_rc begin_upload(const char *folder, enum sy_area area, const struct sy_artifact_request *request,
                               struct dl_err *err)
{
    char path[PATH_MAX];
    struct stat file;
    if (stat(dl_path_join(folder, request->name, path), &file) == 0 ? S_ISDIR(file.st_mode) : errno == ENOTDIR) {
        return dl_err_set(err, DL_EINVAL, "a file and a folder would have the same name: rename one of them");
    }
    return check_limits(folder, area, request, err);
}

/* Each chunk is flushed, so that progress means durable bytes and the page cache holds none of them. */
static enum dl_rc append_chunk(const char *upload, const struct sy_artifact_request *request, struct dl_err *err)
{
    DL_AUTO_FD int fd = open(upload, O_WRONLY | O_CLOEXEC | (request->offset == 0 ? O_CREAT | O_TRUNC : 0), 0644);
    if (fd < 0 ? errno == ENOENT : (uint64_t)lseek(fd, 0, SEEK_END) < request->offset) {
        return dl_err_set(err, DL_EGONE, "the upload has expired");
    }
    if (fd < 0 || dl_write_all(fd, request->body, request->body_size, (off_t)request->offset) < 0 ||
        ftruncate(fd, (off_t)(request->offset + request->body_size)) != 0 || fdatasync(fd) != 0) {
        return dl_err_errno(err, dl_file_rc(errno), errno, "writing to the syncer's volume");
    }
    (void)posix_fadvise(fd, 0, 0, POSIX_FADV_DONTNEED);
    return DL_OK;
}

static enum dl_rc write_chunk(const char *folder, enum sy_area area, const struct sy_artifact_request *request,
                              struct dl_buf *response, struct dl_err *err)
{
    char name[sizeof UPLOADS + 24], upload[PATH_MAX], path[PATH_MAX];
    if (area == SY_AREA_REPLACED || request->offset > request->size ||
        request->body_size > request->size - request->offset) {
        return dl_err_set(err, DL_EINVAL, "the chunk exceeds the file, or its folder is read-only");
    }
    bool is_last = request->offset + request->body_size == request->size;
    /* Large files of training state have unique names, so an existing one means that its last chunk is repeated. */
    dl_path_join(folder, request->name, path);
    bool is_stored = area == SY_AREA_TRAINING && is_last && request->offset > 0 && version_at(path) != 0;
    snprintf(name, sizeof name, UPLOADS "/%016" PRIx64, request->upload);
    enum dl_rc rc = sy_artifact_make_path(folder, name, upload, err);
    if (rc == DL_OK && !is_stored) {
        rc = request->offset == 0 ? begin_upload(folder, area, request, err) : DL_OK;
        rc = rc == DL_OK ? check_room(folder, request->size - request->offset, request->reserve, err) : rc;
        rc = rc == DL_OK ? append_chunk(upload, request, err) : rc;
        rc = rc == DL_OK && is_last ? commit(folder, area, request, upload, err) : rc;
    }
    if (rc != DL_OK) {
        unlink(upload);
    } else if (is_last) {
        dl_buf_printf(response, "%" PRIu64, version_at(path));
    }
    return rc;
}

static enum dl_rc read_chunk(const char *path, const struct sy_artifact_request *request, struct dl_buf *response,
                             struct dl_err *err)
{
    DL_AUTO_FD int fd = open(path, O_RDONLY | O_CLOEXEC);
    for (ssize_t got = BLOCK_BYTES;
         got == BLOCK_BYTES && response->size < SY_ARTIFACT_CHUNK_MAX && !response->failed;) {
        char bytes[BLOCK_BYTES];
        got = fd >= 0 ? dl_read_all(fd, bytes, sizeof bytes, (off_t)(request->offset + response->size)) : -1;
        if (got < 0) {
            return dl_err_errno(err, DL_EIO, errno, "reading %s", request->name);
        }
        dl_buf_append(response, bytes, (size_t)got);
    }
    return DL_OK;
}

static enum dl_rc list(const char *folder, const char *name, struct dl_buf *response, struct dl_err *err)
{
    SY_AUTO_ARTIFACTS files = {0};
    unsigned areas = 0;
    for (enum sy_area area = 0; area < SY_AREA_COUNT; area++) {
        areas |= strcmp(name, sy_area_names[area]) == 0 ? 1u << area : 0;
    }
    enum dl_rc rc = areas != 0 ? sy_artifacts_list(folder, areas, &files, err)
                               : dl_err_set(err, DL_EINVAL, "there is no such folder of artifacts");
    for (uint32_t i = 0; rc == DL_OK && i < files.count; i++) {
        const struct sy_artifact *item = &files.items[i];
        dl_buf_printf(response, "%" PRIu64 " %" PRIu64 " %s\n", item->version, item->size, item->name);
    }
    return rc;
}

enum dl_rc sy_artifacts_execute(const char *folder, const struct sy_artifact_request *request, struct dl_buf *response,
                                struct dl_err *err)
{
    char path[PATH_MAX];
    enum sy_area area;
    if (request->verb == SY_ARTIFACT_LIST) {
        return list(folder, request->name, response, err);
    }
    enum dl_rc rc = sy_artifact_area(request->name, &area, err);
    if (rc != DL_OK) {
        return rc;
    }
    if (request->verb == SY_ARTIFACT_WRITE) {
        return write_chunk(folder, area, request, response, err);
    }
    bool is_current =
        request->version != 0 && version_at(dl_path_join(folder, request->name, path)) == request->version;
    if (request->verb == SY_ARTIFACT_REMOVE) {
        return is_current ? remove_file(folder, request->name, err) : DL_OK;
    }
    return is_current ? read_chunk(path, request, response, err)
                      : dl_err_set(err, DL_EGONE, "the file was replaced or removed");
}
