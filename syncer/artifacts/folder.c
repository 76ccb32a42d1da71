/* Reads and writes a folder's journal, and changes its files together with the index (see folder.h). */
#include "syncer/artifacts/folder.h"

#include <errno.h>
#include <inttypes.h>
#include <string.h>
#include <sys/file.h>

#include "common/clock.h"
#include "common/hash/hash.h"
#include "common/mem.h"
#include "common/os/atomic_file.h"
#include "common/os/file.h"
#include "common/os/folder.h"

#define SPARE_LINES 1024 /* The journal is written anew once it has twice the index's lines, and these. */

/* A local run links RUN/state/shard-0/artifacts/results to RUN/results. The link's text is outdated once the run folder
 * has been moved or copied, so the place of the link counts first. */
static void find_results(struct sy_folder *folder)
{
    char path[PATH_MAX];
    struct stat found;
    dl_path_join(folder->path, DL_ARTIFACTS_RESULTS, folder->results);
    folder->is_live = lstat(folder->results, &found) == 0 && S_ISLNK(found.st_mode);
    if (folder->is_live && access(dl_path_join(folder->path, "../../../job.json", path), F_OK) == 0 &&
        access(dl_path_join(folder->path, "../../../" DL_ARTIFACTS_RESULTS, path), F_OK) == 0) {
        memcpy(folder->results, path, sizeof path);
    }
}

void sy_folder_init(struct sy_folder *folder, const char *path)
{
    *folder = (struct sy_folder){.lock = -1};
    snprintf(folder->path, sizeof folder->path, "%s", path);
    find_results(folder);
}

void sy_folder_release(struct sy_folder *folder)
{
    sy_folder_unlock(folder);
    sy_index_release(&folder->index);
}

const char *sy_folder_path(const struct sy_folder *folder, const char *name, char out[PATH_MAX])
{
    return sy_area_of(name) == SY_AREA_RESULTS ? dl_path_join(folder->results, strchr(name, '/') + 1, out)
                                               : dl_path_join(folder->path, name, out);
}

static enum dl_rc read_journal(struct sy_folder *folder, const char *path, struct dl_err *err)
{
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    sy_index_release(&folder->index);
    folder->session = folder->lines = 0;
    enum dl_rc rc = folder->journal != 0 ? dl_file_read(path, SY_INDEX_BYTES_MAX, &text, &size, err) : DL_OK;
    char *rest = text;
    for (struct sy_entry entry; rc == DL_OK && sy_entry_parse_next(&rest, &entry); folder->lines++) {
        sy_index_put(&folder->index, &entry);
    }
    if (rest != NULL && rest != text + size) { /* A crash has cut the last line, so nothing may be appended. */
        folder->lines = UINT32_MAX;
    }
    folder->saved = folder->index.serial;
    if (rc == DL_OK && folder->index.failed) {
        return dl_err_set(err, DL_ENOMEM, "no memory for %s", path);
    }
    const int64_t unique[] = {dl_wall_ns(), dl_now_ns()};
    folder->session = rc == DL_OK ? dl_hash64(unique, sizeof unique, 0) | 1 : 0;
    return rc;
}

enum dl_rc sy_folder_lock(struct sy_folder *folder, int64_t now_ns, struct dl_err *err)
{
    char path[PATH_MAX];
    folder->now_ns = now_ns;
    folder->lock = open(folder->path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    /* Some network file systems cannot lock a folder. The next scan then repairs what two writers have missed. */
    while (folder->lock >= 0 && flock(folder->lock, LOCK_EX) != 0 && errno == EINTR) {
    }
    uint64_t journal = sy_artifact_version_at(dl_path_join(folder->path, DL_ARTIFACTS_INDEX_FILE, path));
    if (folder->session != 0 && journal == folder->journal) {
        return DL_OK;
    }
    folder->journal = journal;
    return read_journal(folder, path, err);
}

void sy_folder_unlock(struct sy_folder *folder)
{
    if (folder->lock >= 0) {
        flock(folder->lock, LOCK_UN); /* A child that is being started may share the descriptor. */
        close(folder->lock);
    }
    folder->lock = -1;
}

static enum dl_rc append(const char *path, const struct dl_buf *text, struct dl_err *err)
{
    DL_AUTO_FD int fd = open(path, O_WRONLY | O_APPEND | O_CLOEXEC);
    return fd >= 0 && dl_write_all(fd, text->data, text->size, DL_FILE_HERE) >= 0 && fdatasync(fd) == 0
               ? DL_OK
               : dl_err_errno(err, dl_file_rc(errno), errno, "writing %s", path);
}

enum dl_rc sy_folder_save(struct sy_folder *folder, struct dl_err *err)
{
    char path[PATH_MAX];
    struct dl_buf text;
    struct sy_index *index = &folder->index;
    if (folder->saved == index->serial && !index->failed) {
        return DL_OK;
    }
    bool is_anew = folder->journal == 0 || folder->lines > 2 * (uint64_t)index->count + SPARE_LINES;
    dl_buf_init(&text, SY_INDEX_BYTES_MAX);
    uint64_t lines = sy_index_format(index, is_anew ? 0 : folder->saved, &text) + (is_anew ? 0 : folder->lines);
    dl_path_join(folder->path, DL_ARTIFACTS_INDEX_FILE, path);
    enum dl_rc rc = text.failed || index->failed ? dl_err_set(err, DL_ENOMEM, "no memory for %s", path)
                    : is_anew                    ? dl_atomic_file_put(path, text.data, text.size, err)
                                                 : append(path, &text, err);
    dl_buf_release(&text);
    folder->journal = sy_artifact_version_at(path);
    folder->lines = rc == DL_OK ? lines : UINT32_MAX; /* The next save repeats these changes. */
    folder->saved = rc == DL_OK ? index->serial : folder->saved;
    folder->session = index->failed ? 0 : folder->session;
    sy_index_trim(index);
    return rc;
}

static const char *root_of(const struct sy_folder *folder, const char *name)
{
    return folder->is_live && sy_area_of(name) == SY_AREA_RESULTS ? folder->results : folder->path;
}

enum dl_rc sy_folder_remove(struct sy_folder *folder, struct sy_entry entry, int64_t gone_ns, struct dl_err *err)
{
    char path[PATH_MAX];
    if (sy_index_find(&folder->index, SY_ENTRY_FILE, entry.name) != NULL) {
        sy_folder_path(folder, entry.name, path);
        enum dl_rc rc = sy_artifact_remove(root_of(folder, entry.name), path, err);
        if (rc != DL_OK) {
            return rc;
        }
    }
    entry.is_gone = true;
    entry.stored_ns = gone_ns != 0 ? gone_ns : sy_index_next_time(&folder->index, entry.name, folder->now_ns);
    sy_index_record(&folder->index, &entry);
    return DL_OK;
}

enum dl_rc sy_folder_set_aside(struct sy_folder *folder, const char *path, struct sy_entry entry, const char *reason,
                               struct dl_err *err)
{
    char name[SY_ARTIFACT_NAME_MAX], target[PATH_MAX];
    struct sy_entry kept = entry;
    kept.stored_ns = folder->now_ns - 1;
    do {
        snprintf(name, sizeof name, "%.16s/%" PRId64 "%.256s", sy_area_names[SY_AREA_REPLACED], ++kept.stored_ns,
                 strchr(entry.name, '/'));
    } while (sy_index_slot(&folder->index, SY_ENTRY_FILE, name) != NULL);
    enum dl_rc rc = sy_artifact_make_path(folder->path, name, target, err);
    if (rc == DL_OK && link(path, target) != 0) {
        DL_AUTO_FD int from = open(path, O_RDONLY | O_CLOEXEC);
        DL_AUTO_FD int to = from >= 0 ? open(target, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0644) : -1;
        rc = to >= 0 ? sy_file_hash(from, entry.size, to, kept.hash, err)
                     : dl_err_errno(err, dl_file_rc(errno), errno, "setting %s aside", entry.name);
        if (rc != DL_OK && to >= 0) {
            unlink(target);
        }
    }
    kept.version = sy_artifact_version_at(target);
    rc = rc == DL_OK ? sy_artifact_sync_parents(folder->path, target, err) : rc;
    if (rc == DL_OK) {
        memcpy(kept.name, name, sizeof name);
        snprintf(kept.reason, sizeof kept.reason, "%s", reason);
        sy_index_record(&folder->index, &kept);
    }
    return rc;
}

static enum dl_rc clear_way(struct sy_folder *folder, const struct sy_entry *entry, bool removes, struct dl_err *err)
{
    char path[PATH_MAX];
    struct stat found;
    bool is_folder = stat(sy_folder_path(folder, entry->name, path), &found) == 0 && S_ISDIR(found.st_mode);
    enum dl_rc rc = DL_OK;
    for (const struct sy_entry *next;
         rc == DL_OK && (next = sy_index_obstacle(&folder->index, entry->name, is_folder)) != NULL;) {
        const struct sy_entry obstacle = *next;
        if (obstacle.stored_ns > entry->stored_ns) {
            return dl_err_set(err, DL_ECONFLICT, "the newer %s is in its way", obstacle.name);
        }
        if (!removes && sy_area_of(obstacle.name) == SY_AREA_RESULTS) {
            rc = sy_folder_set_aside(folder, sy_folder_path(folder, obstacle.name, path), obstacle,
                                     "a file and a folder would have had the same name", err);
        }
        rc = rc == DL_OK ? sy_folder_remove(folder, obstacle, DL_MAX(entry->stored_ns, obstacle.stored_ns + 1), err)
                         : rc;
    }
    if (is_folder) {
        rmdir(sy_folder_path(folder, entry->name, path));
    }
    return rc;
}

enum dl_rc sy_folder_place(struct sy_folder *folder, const char *from, struct sy_entry entry, bool removes_obstacles,
                           struct dl_err *err)
{
    char path[PATH_MAX];
    const char *root = root_of(folder, entry.name);
    enum dl_rc rc = clear_way(folder, &entry, removes_obstacles, err);
    const char *within = root == folder->path ? entry.name : strchr(entry.name, '/') + 1;
    rc = rc == DL_OK ? sy_artifact_make_path(root, within, path, err) : rc;
    rc = rc == DL_OK ? sy_artifact_move(from, path, err) : rc;
    if (rc != DL_OK) {
        return rc;
    }
    entry.version = sy_artifact_version_at(path);
    sy_index_record(&folder->index, &entry);
    return sy_artifact_sync_parents(root, path, err);
}

enum dl_rc sy_folder_recall(struct sy_folder *folder, const struct sy_entry *theirs, struct dl_err *err)
{
    return sy_index_recall(&folder->index, theirs) ? sy_folder_remove(folder, *theirs, theirs->stored_ns, err) : DL_OK;
}
