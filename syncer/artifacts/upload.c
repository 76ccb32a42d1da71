/* Takes the chunks of an upload, and commits the file or its batch within the limits (see store.h). */
#include <errno.h>
#include <inttypes.h>
#include <string.h>
#include <sys/sendfile.h>
#include <sys/statvfs.h>

#include "common/clock.h"
#include "common/hash/hash.h"
#include "common/mem.h"
#include "common/os/atomic_file.h"
#include "common/os/file.h"
#include "common/os/folder.h"
#include "syncer/artifacts/cache.h"
#include "syncer/artifacts/store.h"

#define UPLOADS ".uploads"
#define COMMIT_FILE ".commit" /* "BATCH ROUND PARAMETERS" and the lines of the commit in progress. */
#define ABANDONED_SECONDS 180 /* Clients give up after a minute without progress. */
#define SEND_BYTES (UINT64_C(1) << 30)

uint64_t sy_artifacts_room(const char *folder, uint64_t reserve)
{
    struct statvfs disk;
    uint64_t available = statvfs(folder, &disk) == 0 ? (uint64_t)disk.f_bavail * disk.f_frsize : 0;
    return available - DL_MIN(available, reserve);
}

void sy_artifacts_sweep(const char *folder)
{
    char path[PATH_MAX], batch[PATH_MAX];
    DL_AUTO_DIR DIR *uploads = opendir(dl_path_join(folder, UPLOADS, path));
    for (const struct dirent *entry; uploads != NULL && (entry = readdir(uploads)) != NULL;) {
        struct stat file;
        if (entry->d_name[0] != '.' && fstatat(dirfd(uploads), entry->d_name, &file, AT_SYMLINK_NOFOLLOW) == 0 &&
            dl_wall_ns() / DL_NS_PER_SECOND - file.st_mtim.tv_sec > ABANDONED_SECONDS &&
            unlinkat(dirfd(uploads), entry->d_name, 0) != 0) {
            dl_folder_remove(dl_path_join(path, entry->d_name, batch));
        }
    }
}

static uint64_t limit_of(enum sy_area area, uint64_t parameters)
{
    uint64_t model = DL_ARTIFACTS_BYTES_PER_PARAMETER * parameters;
    return area == SY_AREA_RESULTS    ? DL_ARTIFACTS_RESULTS_BYTES + model
           : area == SY_AREA_REPLACED ? DL_ARTIFACTS_REPLACED_BYTES + model
           : area == SY_AREA_TRAINING ? INT64_MAX
           : area == SY_AREA_CACHE    ? DL_ARTIFACTS_CACHE_BYTES
                                      : DL_ARTIFACTS_LOG_BYTES;
}

/* Removes the oldest files other than `but`, until the area has at most `bytes` and its number of files. */
static enum dl_rc evict(struct sy_folder *folder, enum sy_area area, uint64_t bytes, const char *but,
                        struct dl_err *err)
{
    const struct sy_index *index = &folder->index;
    enum dl_rc rc = DL_OK;
    for (const struct sy_entry *oldest; rc == DL_OK && !index->failed &&
                                        (index->bytes[area] > bytes || index->files[area] > DL_ARTIFACTS_FILES_MAX) &&
                                        (oldest = sy_index_oldest(index, area, but)) != NULL;) {
        rc = sy_folder_remove(folder, *oldest, 0, err);
    }
    return rc;
}

static enum dl_rc check_limits(const struct sy_index *index, enum sy_area area,
                               const struct sy_artifact_request *request, struct dl_err *err)
{
    uint64_t limit = limit_of(area, request->parameters), bytes = 0, files = 0;
    if (area == SY_AREA_RESULTS) {
        const struct sy_entry *known = sy_index_find(index, SY_ENTRY_FILE, request->name);
        if (request->held_ns != 0 || (known != NULL && request->size <= known->size)) {
            return DL_OK; /* So much was admitted before. */
        }
        bytes = dl_left_after(index->bytes[area] + request->added_bytes - (known != NULL ? known->size : 0),
                              request->freed_bytes);
        files = known != NULL ? 0 : dl_left_after(index->files[area] + request->added_files, request->freed_files);
    }
    if (request->size > dl_left_after(limit, bytes) || files >= DL_ARTIFACTS_FILES_MAX) {
        return dl_err_set(err, DL_EFULL,
                          "this job keeps up to %" PRIu64
                          " MiB of %s in %d files: remove some, or write large ones to a volume",
                          limit >> 20, sy_area_names[area], DL_ARTIFACTS_FILES_MAX);
    }
    return DL_OK;
}

/* The cache gives way to all other areas, and what was set aside to a current result, but only if that is enough. */
static enum dl_rc make_room(struct sy_folder *folder, enum sy_area area, uint64_t bytes, uint64_t reserve,
                            struct dl_err *err)
{
    uint64_t room = sy_artifacts_room(folder->path, reserve), lacking = dl_left_after(bytes, room);
    if (lacking > 0 && area != SY_AREA_CACHE && sy_cache_bytes(folder->path) > 0) {
        enum dl_rc rc = sy_cache_shrink(folder->path, 0, err);
        return rc == DL_OK ? make_room(folder, area, bytes, reserve, err) : rc;
    }
    uint64_t spare = area == SY_AREA_RESULTS && room > 0 ? folder->index.bytes[SY_AREA_REPLACED] : 0;
    if (lacking > spare) {
        return dl_err_set(err, DL_EFULL,
                          "the syncer's volume needs its free space for the weights: raise syncer.storage.size");
    }
    return lacking > 0 ? evict(folder, SY_AREA_REPLACED, spare - lacking, "", err) : DL_OK;
}

/* An append works on a copy, because exports and the bucket may be reading the stored file through a hard link. */
static enum dl_rc copy_base(const struct sy_folder *folder, const struct sy_artifact_request *request, int upload,
                            struct dl_err *err)
{
    char path[PATH_MAX];
    struct stat file;
    DL_AUTO_FD int base = open(sy_folder_path(folder, request->name, path), O_RDONLY | O_CLOEXEC);
    if (base < 0 || fstat(base, &file) != 0 || sy_artifact_version(&file) != request->version ||
        (uint64_t)file.st_size != request->keep) {
        return dl_err_set(err, DL_EGONE, "the file was replaced or removed");
    }
    for (off_t done = 0; done < file.st_size;) {
        size_t count = DL_MIN((uint64_t)(file.st_size - done), SEND_BYTES);
        if (copy_file_range(base, &done, upload, NULL, count, 0) <= 0 && sendfile(upload, base, &done, count) <= 0) {
            return dl_err_errno(err, dl_file_rc(errno), errno, "writing to the syncer's volume");
        }
    }
    return DL_OK;
}

/* Each chunk is flushed, so that progress means durable bytes and the page cache holds none of them. */
static enum dl_rc append_chunk(const struct sy_folder *folder, const char *upload,
                               const struct sy_artifact_request *request, struct dl_err *err)
{
    bool is_first = request->offset == request->keep;
    DL_AUTO_FD int fd = open(upload, O_WRONLY | O_CLOEXEC | (is_first ? O_CREAT | O_TRUNC : 0), 0644);
    enum dl_rc rc = fd >= 0 && is_first && request->keep > 0 ? copy_base(folder, request, fd, err) : DL_OK;
    if (rc != DL_OK) {
        return rc;
    }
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

/* Describes the uploaded file as a successor of the name's latest version, or as a lost one that is back. */
static struct sy_entry entry_of(const struct sy_index *index, const struct sy_artifact_request *request)
{
    const struct sy_entry *lost = sy_index_find(index, SY_ENTRY_LOST, request->name);
    const struct sy_entry *known = sy_index_find(index, SY_ENTRY_FILE, request->name);
    if (request->held_ns != 0 && lost != NULL && strcmp(lost->hash, request->hash) == 0) {
        return *lost;
    }
    struct sy_entry entry = {.size = request->size, .round = request->round};
    memcpy(entry.name, request->name, sizeof entry.name);
    memcpy(entry.hash, request->hash, sizeof entry.hash);
    memcpy(entry.writer, request->writer, sizeof entry.writer);
    if (request->held_ns != 0) {
        entry.stored_ns = entry.written_ns = entry.born_ns = (int64_t)request->held_ns;
        return entry;
    }
    entry.stored_ns = sy_index_next_time(index, entry.name, request->now_ns);
    entry.written_ns = (int64_t)dl_left_after((uint64_t)request->now_ns, request->age_ns);
    entry.born_ns = lost != NULL ? lost->born_ns : known != NULL ? known->born_ns : entry.stored_ns;
    return entry;
}

/* Pods do not share a file system, so a writer may never have seen the result that it replaces. */
static enum dl_rc keep_unseen(struct sy_folder *folder, const struct sy_artifact_request *request, const char *hash,
                              struct dl_err *err)
{
    char path[PATH_MAX];
    const struct sy_entry *known = sy_index_find(&folder->index, SY_ENTRY_FILE, request->name);
    if (known == NULL || known->size == 0 || known->version == request->version || request->held_ns != 0 ||
        strcmp(known->hash, hash) == 0) {
        return DL_OK;
    }
    return sy_folder_set_aside(folder, sy_folder_path(folder, known->name, path), *known,
                               "a pod overwrote it without having seen it, or with a file that may be incomplete", err);
}

/* What was set aside last stays, whatever its size. */
static enum dl_rc limit_replaced(struct sy_folder *folder, uint64_t parameters, struct dl_err *err)
{
    char newest[SY_ARTIFACT_NAME_MAX] = "";
    for (uint32_t i = folder->index.count; newest[0] == 0 && i-- > 0;) {
        if (sy_area_of(folder->index.entries[i].name) == SY_AREA_REPLACED) {
            memcpy(newest, folder->index.entries[i].name, sizeof newest);
        }
    }
    return evict(folder, SY_AREA_REPLACED, limit_of(SY_AREA_REPLACED, parameters), newest, err);
}

static enum dl_rc commit(struct sy_folder *folder, enum sy_area area, const struct sy_artifact_request *request,
                         const char *upload, struct dl_err *err)
{
    struct sy_index *index = &folder->index;
    struct sy_entry entry = entry_of(index, request);
    uint64_t replaced = index->files[SY_AREA_REPLACED];
    enum dl_rc rc = check_limits(index, area, request, err); /* Others may have been quicker. */
    if (rc == DL_OK && entry.hash[0] == 0) {
        DL_AUTO_FD int fd = open(upload, O_RDONLY | O_CLOEXEC);
        rc = sy_file_hash(fd, entry.size, -1, entry.hash, err);
    }
    rc = rc == DL_OK && area == SY_AREA_RESULTS ? keep_unseen(folder, request, entry.hash, err) : rc;
    rc = rc == DL_OK ? sy_folder_place(folder, upload, entry, request->clears != 0, err) : rc;
    if (rc == DL_ECONFLICT && request->held_ns != 0) { /* It had been deleted to make way for that file. */
        unlink(upload);
        return sy_folder_remove(folder, entry, 0, err);
    }
    if (rc == DL_OK && index->files[SY_AREA_REPLACED] > replaced) {
        rc = limit_replaced(folder, request->parameters, err);
    }
    return rc == DL_OK && area != SY_AREA_RESULTS ? evict(folder, area, limit_of(area, 0), request->name, err) : rc;
}

static enum dl_rc commit_unindexed(const char *folder, const char *name, const char *upload, struct dl_err *err)
{
    char path[PATH_MAX];
    enum dl_rc rc = sy_artifact_make_path(folder, name, path, err);
    rc = rc == DL_OK ? sy_artifact_move(upload, path, err) : rc;
    return rc == DL_OK ? sy_artifact_sync_parents(folder, path, err) : rc;
}

enum dl_rc sy_artifacts_remove(struct sy_folder *folder, const struct sy_artifact_request *request, const char *reason,
                               struct dl_err *err)
{
    char path[PATH_MAX];
    const struct sy_entry *known = sy_index_find(&folder->index, SY_ENTRY_FILE, request->name);
    const struct sy_entry *lost = sy_index_find(&folder->index, SY_ENTRY_LOST, request->name);
    bool has_seen = lost != NULL && request->session != 0 ? lost->stored_ns <= (int64_t)request->held_ns
                                                          : known != NULL && known->version == request->version;
    if (!has_seen) {
        return DL_OK;
    }
    const struct sy_entry entry = known != NULL ? *known : *lost;
    enum dl_rc rc = known != NULL && reason[0] != 0
                        ? sy_folder_set_aside(folder, sy_folder_path(folder, entry.name, path), entry, reason, err)
                        : DL_OK;
    return rc == DL_OK ? sy_folder_remove(folder, entry, 0, err) : rc;
}

/* --- batches --- */

/* Where a result waits for its batch's commit. Without a name, that batch's folder. */
static const char *staged_path(const struct sy_folder *folder, uint64_t batch, const char *name, char out[PATH_MAX])
{
    char within[sizeof UPLOADS + 48];
    snprintf(within, sizeof within, UPLOADS "/batch-%" PRIx64 "/%.0" PRIx64, batch,
             name != NULL ? dl_hash64(name, strlen(name), batch) | 1 : 0);
    return dl_path_join(folder->path, within, out);
}

/* A line that was carried out before has no effect. docs/protocol.md explains its fields. */
static enum dl_rc commit_line(struct sy_folder *folder, struct sy_artifact_request request, const struct sy_entry *line,
                              struct dl_err *err)
{
    char staged[PATH_MAX];
    memcpy(request.name, line->name, sizeof request.name);
    memcpy(request.hash, line->hash, sizeof request.hash);
    memcpy(request.writer, line->writer, sizeof request.writer);
    request.version = line->version;
    request.size = line->size;
    request.age_ns = (uint64_t)line->written_ns;
    if (line->is_gone) {
        request.held_ns = (uint64_t)line->stored_ns;
        return sy_artifacts_remove(folder, &request, line->reason, err);
    }
    if (access(staged_path(folder, request.batch, line->name, staged), F_OK) != 0) {
        return DL_OK;
    }
    struct sy_entry entry = entry_of(&folder->index, &request);
    if (line->kind == SY_ENTRY_REFUSED) {
        return sy_folder_set_aside(folder, staged, entry, line->reason, err);
    }
    const struct sy_entry *known = sy_index_find(&folder->index, SY_ENTRY_FILE, line->name);
    entry.written_ns = known != NULL && strcmp(known->hash, entry.hash) == 0 ? known->written_ns : entry.written_ns;
    memcpy(entry.reason, line->reason, sizeof entry.reason);
    enum dl_rc rc = keep_unseen(folder, &request, entry.hash, err);
    return rc == DL_OK ? sy_folder_place(folder, staged, entry, false, err) : rc;
}

enum dl_rc sy_artifacts_finish_commit(struct sy_folder *folder, struct dl_err *err)
{
    char path[PATH_MAX];
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    uint64_t replaced = folder->index.files[SY_AREA_REPLACED];
    enum dl_rc rc =
        dl_file_read(dl_path_join(folder->path, COMMIT_FILE, path), SY_ARTIFACT_INDEX_MAX, &text, &size, err);
    if (rc != DL_OK) {
        return rc == DL_ENOTFOUND ? DL_OK : rc;
    }
    char *rest = text;
    struct sy_artifact_request request = {.session = folder->session, .now_ns = folder->now_ns};
    request.batch = strtoull(rest, &rest, 10);
    request.round = strtoull(rest, &rest, 10);
    request.parameters = strtoull(rest, &rest, 10);
    for (struct sy_entry line; rc == DL_OK && sy_entry_parse_next(&rest, &line);) {
        rc = commit_line(folder, request, &line, err);
    }
    rc = rc == DL_OK ? sy_folder_save(folder, err) : rc;
    if (rc != DL_OK) {
        return rc;
    }
    unlink(path);
    dl_folder_remove(staged_path(folder, request.batch, NULL, path));
    return folder->index.files[SY_AREA_REPLACED] > replaced ? limit_replaced(folder, request.parameters, err) : DL_OK;
}

static enum dl_rc check_batch(const struct sy_folder *folder, const struct sy_artifact_request *request, char *lines,
                              struct dl_err *err)
{
    const struct sy_index *index = &folder->index;
    uint64_t bytes = index->bytes[SY_AREA_RESULTS], files = index->files[SY_AREA_RESULTS];
    for (struct sy_entry line; sy_entry_parse_next(&lines, &line);) {
        char path[PATH_MAX];
        struct stat file;
        enum sy_area area;
        if (sy_artifact_area(line.name, &area, err) != DL_OK || area != SY_AREA_RESULTS || line.kind == SY_ENTRY_LOST) {
            return dl_err_set(err, DL_EINVAL, "a commit takes only results");
        }
        const struct sy_entry *known = sy_index_find(index, SY_ENTRY_FILE, line.name);
        if (!line.is_gone && (stat(staged_path(folder, request->batch, line.name, path), &file) == 0
                                  ? (uint64_t)file.st_size != line.size
                                  : known == NULL || strcmp(known->hash, line.hash) != 0)) {
            return dl_err_set(err, DL_EGONE, "the upload has expired");
        }
        if (line.kind == SY_ENTRY_FILE) {
            bytes += (line.is_gone ? 0 : line.size) - (known != NULL ? known->size : 0);
            files = files + !line.is_gone - (known != NULL);
        }
    }
    bool fits = bytes <= DL_MAX(index->bytes[SY_AREA_RESULTS], limit_of(SY_AREA_RESULTS, request->parameters)) &&
                files <= DL_MAX(index->files[SY_AREA_RESULTS], DL_ARTIFACTS_FILES_MAX);
    return fits ? DL_OK : dl_err_set(err, DL_EGONE, "another pod has taken the room");
}

enum dl_rc sy_artifacts_commit(struct sy_folder *folder, const struct sy_artifact_request *request, struct dl_err *err)
{
    char path[PATH_MAX];
    if (request->body_size == 0) {
        return DL_OK;
    }
    DL_AUTO_FREE char *lines = strndup(request->body, request->body_size);
    struct dl_buf text;
    dl_buf_init(&text, SY_ARTIFACT_INDEX_MAX);
    dl_buf_printf(&text, "%" PRIu64 " %" PRIu64 " %" PRIu64 "\n", request->batch, request->round, request->parameters);
    dl_buf_append(&text, request->body, request->body_size);
    enum dl_rc rc = lines != NULL && !text.failed ? check_batch(folder, request, lines, err)
                                                  : dl_err_set(err, DL_ENOMEM, "no memory");
    if (rc == DL_OK && access(staged_path(folder, request->batch, NULL, path), F_OK) == 0) {
        rc = sy_artifact_sync_parents(folder->path, path, err);
    }
    rc =
        rc == DL_OK ? dl_atomic_file_put(dl_path_join(folder->path, COMMIT_FILE, path), text.data, text.size, err) : rc;
    dl_buf_release(&text);
    return rc == DL_OK ? sy_artifacts_finish_commit(folder, err) : rc;
}

/* --- chunks --- */

/* The first learners of a job all build the same archives. One uploads, and a link leads to its file meanwhile. */
static enum dl_rc take_turn(const struct sy_folder *folder, const char *name, const char *upload, struct dl_err *err)
{
    char within[sizeof UPLOADS + 32], link[PATH_MAX];
    struct stat theirs, ours;
    snprintf(within, sizeof within, UPLOADS "/turn-%016" PRIx64, dl_hash64(name, strlen(name), 0));
    if (stat(dl_path_join(folder->path, within, link), &theirs) == 0) {
        bool is_ours = stat(upload, &ours) == 0 && ours.st_ino == theirs.st_ino;
        return is_ours ? DL_OK : dl_err_set(err, DL_EGONE, "another pod is storing it");
    }
    unlink(link);
    return symlink(strrchr(upload, '/') + 1, link) == 0
               ? DL_OK
               : dl_err_errno(err, dl_file_rc(errno), errno, "linking %s", link);
}

enum dl_rc sy_artifacts_write(struct sy_folder *folder, enum sy_area area, const struct sy_artifact_request *request,
                              struct dl_buf *response, struct dl_err *err)
{
    char name[sizeof UPLOADS + 24], upload[PATH_MAX], path[PATH_MAX];
    if (area == SY_AREA_REPLACED || request->offset > request->size || request->offset < request->keep ||
        request->body_size > request->size - request->offset) {
        return dl_err_set(err, DL_EINVAL, "the chunk exceeds the file, or its folder is read-only");
    }
    bool is_first = request->offset == request->keep, is_last = request->offset + request->body_size == request->size;
    const struct sy_entry *slot = sy_index_slot(&folder->index, SY_ENTRY_FILE, request->name);
    /* Large files of training state have unique names, so an existing one means that its last chunk is repeated. */
    sy_folder_path(folder, request->name, path);
    bool keeps_first = area == SY_AREA_REVISIONS || area == SY_AREA_CACHE;
    bool is_stored =
        (keeps_first || (area == SY_AREA_TRAINING && is_last && !is_first)) && sy_artifact_version_at(path) != 0;
    snprintf(name, sizeof name, UPLOADS "/%016" PRIx64, request->upload);
    enum dl_rc rc = sy_artifact_make_path(folder->path, name, upload, err);
    if (request->batch != 0) { /* The time of its folder keeps the batch from being swept. */
        mkdir(staged_path(folder, request->batch, NULL, upload), 0755);
        utimensat(AT_FDCWD, upload, NULL, 0);
        staged_path(folder, request->batch, request->name, upload);
    }
    if (rc == DL_OK && request->held_ns != 0 && slot != NULL && slot->stored_ns >= (int64_t)request->held_ns) {
        rc = dl_err_set(err, DL_EGONE, "another pod has stored it again, or has replaced it");
    }
    if (rc == DL_OK && !is_stored) {
        rc = is_first ? check_limits(&folder->index, area, request, err) : DL_OK;
        if (rc == DL_OK && is_first && area == SY_AREA_CACHE) {
            rc = take_turn(folder, request->name, upload, err);
            rc = rc == DL_OK ? sy_cache_shrink(folder->path, DL_ARTIFACTS_CACHE_BYTES - request->size, err) : rc;
        }
        uint64_t needed = request->size - (is_first ? 0 : request->offset);
        rc = rc == DL_OK ? make_room(folder, area, needed, request->reserve, err) : rc;
        rc = rc == DL_OK ? append_chunk(folder, upload, request, err) : rc;
    }
    if (rc == DL_OK && !is_stored && is_last && request->batch == 0) {
        rc = sy_area_is_indexed(area) ? commit(folder, area, request, upload, err)
                                      : commit_unindexed(folder->path, request->name, upload, err);
    }
    if (rc != DL_OK) {
        unlink(upload);
    } else if (is_last) {
        dl_buf_printf(response, "%" PRIu64, sy_artifact_version_at(path));
        slot = sy_index_slot(&folder->index, SY_ENTRY_FILE, request->name);
        if (request->session != 0 && request->batch == 0 && slot != NULL) {
            dl_buf_puts(response, "\n");
            sy_entry_format(slot, response);
        }
    }
    return rc;
}
