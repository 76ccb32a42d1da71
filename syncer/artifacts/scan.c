/* Makes an index agree with the files of its folder, and copies files that a script may be writing (see folder.h). */
#include <errno.h>
#include <fnmatch.h>
#include <openssl/evp.h>
#include <signal.h>
#include <string.h>
#include <sys/file.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/os/folder.h"
#include "syncer/artifacts/folder.h"

#define BLOCK_BYTES 65536
#define COPY_TRIES 3
#define OPEN "it was open for writing"
#define CUT "a script failed just after it was written"
#define SIGNALED "its script got a signal while it wrote the file, and trained no further"
#define CUT_NS (5 * DL_NS_PER_SECOND) /* Python takes some seconds from an exception to its exit. */

enum dl_rc sy_file_hash(int fd, uint64_t size, int copy, char out[SY_HASH_TEXT_MAX], struct dl_err *err)
{
    unsigned char bytes[BLOCK_BYTES];
    EVP_MD_CTX *state = EVP_MD_CTX_new();
    enum dl_rc rc = state != NULL && EVP_DigestInit_ex(state, EVP_sha256(), NULL) == 1
                        ? DL_OK
                        : dl_err_set(err, DL_ENOMEM, "no memory");
    for (uint64_t offset = 0; rc == DL_OK && offset < size; offset += sizeof bytes) {
        size_t count = DL_MIN(size - offset, sizeof bytes);
        ssize_t got = dl_read_all(fd, bytes, count, (off_t)offset);
        if (got != (ssize_t)count) {
            rc = got < 0 ? dl_err_errno(err, DL_EIO, errno, "reading it") : dl_err_set(err, DL_ECONFLICT, SY_CHANGING);
        } else if (copy >= 0 && dl_write_all(copy, bytes, count, (off_t)offset) < 0) {
            rc = dl_err_errno(err, dl_file_rc(errno), errno, "writing its copy");
        } else {
            EVP_DigestUpdate(state, bytes, count);
        }
    }
    if (rc == DL_OK && copy >= 0 && fdatasync(copy) != 0) {
        rc = dl_err_errno(err, dl_file_rc(errno), errno, "writing its copy");
    }
    if (rc == DL_OK && EVP_DigestFinal_ex(state, bytes, NULL) != 1) {
        rc = dl_err_set(err, DL_EIO, "hashing has failed");
    }
    for (size_t i = 0; rc == DL_OK && i < SY_HASH_TEXT_MAX / 2; i++) {
        snprintf(out + 2 * i, 3, "%02x", bytes[i]);
    }
    EVP_MD_CTX_free(state);
    return rc;
}

static bool begins_with(int fd, const struct sy_entry *entry)
{
    char hash[SY_HASH_TEXT_MAX];
    return sy_file_hash(fd, entry->size, -1, hash, NULL) == DL_OK && strcmp(hash, entry->hash) == 0;
}

/* Linux grants a read lease only if no process has the file open for writing. If one opens it during the lease, the
 * signal for that must be one that is ignored. */
static bool is_open_for_writing(int fd)
{
    if (fcntl(fd, F_SETSIG, SIGURG) != 0) {
        return false;
    }
    if (fcntl(fd, F_SETLEASE, F_RDLCK) != 0) {
        return errno == EAGAIN;
    }
    fcntl(fd, F_SETLEASE, F_UNLCK);
    return false;
}

/* SQLite recovers from a copy of a database with its journal. Its header shows a file that is cut short. */
static bool is_database(int fd, const char *name)
{
    unsigned char head[32];
    return fnmatch("*-@(wal|shm|journal)", name, FNM_EXTMATCH) == 0 ||
           (dl_read_all(fd, head, sizeof head, 0) == sizeof head && memcmp(head, "SQLite format 3", 16) == 0 &&
            lseek(fd, 0, SEEK_END) >= (off_t)(head[16] << 8) * (head[29] << 16 | head[30] << 8 | head[31]));
}

enum dl_rc sy_file_check_unfinished(const char *path, const struct sy_entry *found, const struct sy_entry *known,
                                    struct dl_err *err)
{
    DL_AUTO_FD int fd = open(path, O_RDONLY | O_CLOEXEC | O_NONBLOCK);
    return known == NULL || strcmp(known->reason, OPEN) == 0 ||
                   (strcmp(found->reason, CUT) == 0 && found->size >= known->size) || is_database(fd, known->name) ||
                   begins_with(fd, known)
               ? DL_OK
               : dl_err_set(err, DL_ECONFLICT, SY_CHANGING);
}

static int64_t modified_ns(const struct stat *file)
{
    return DL_MAX(file->st_mtim.tv_sec * DL_NS_PER_SECOND + file->st_mtim.tv_nsec, 1);
}

static bool is_renamed(const struct stat *file)
{
    return file->st_ctim.tv_sec * DL_NS_PER_SECOND + file->st_ctim.tv_nsec > modified_ns(file);
}

static bool lists(const char *path, const char *name, const struct stat *file)
{
    struct stat list;
    DL_AUTO_FREE char *listed = NULL;
    DL_AUTO_FILE FILE *names = fopen(path, "re");
    bool holds = names != NULL && fstat(fileno(names), &list) == 0 && modified_ns(file) <= modified_ns(&list);
    for (size_t room = 0; holds && getdelim(&listed, &room, 0, names) > 0;) {
        if (strcmp(listed, strchr(name, '/') + 1) == 0) {
            return true;
        }
    }
    return false;
}

static bool spans_signal(const struct sy_folder *folder, const char *name, const struct stat *file)
{
    char root[PATH_MAX], path[PATH_MAX];
    bool may_span = folder->is_live && sy_area_of(name) == SY_AREA_RESULTS && !is_renamed(file);
    DL_AUTO_DIR DIR *starts = may_span ? opendir(dl_path_join(folder->path, DL_ARTIFACTS_SIGNALED_FOLDER, root)) : NULL;
    for (const struct dirent *start; starts != NULL && (start = readdir(starts)) != NULL;) {
        if (start->d_name[0] != '.' && lists(dl_path_join(root, start->d_name, path), name, file)) {
            return true;
        }
    }
    return false;
}

/* Closing a file changes nothing that stat shows, and neither does a script that turns out to survive its signal. */
static bool may_have_settled(const struct sy_folder *folder, const struct sy_entry *known, const struct stat *file)
{
    return folder->is_live && (strcmp(known->reason, OPEN) == 0 ||
                               (strcmp(known->reason, SIGNALED) == 0 && known->version == sy_artifact_version(file) &&
                                !spans_signal(folder, known->name, file)));
}

static bool is_current(const struct sy_folder *folder, const struct sy_entry *known, const struct stat *file)
{
    return known != NULL && known->version == sy_artifact_version(file) && !may_have_settled(folder, known, file);
}

/* A file that was renamed after its last write is whole. */
static bool may_be_cut(const struct sy_folder *folder, const struct stat *file)
{
    char path[PATH_MAX], line[32];
    DL_AUTO_FILE FILE *failures =
        is_renamed(file) ? NULL : fopen(dl_path_join(folder->path, DL_ARTIFACTS_FAILURES_FILE, path), "re");
    bool is_supervised = failures != NULL && flock(fileno(failures), LOCK_SH | LOCK_NB) != 0;
    while (failures != NULL && fgets(line, sizeof line, failures) != NULL) {
        if ((!is_supervised || strchr(line, '\n') != NULL) &&
            strtoull(line, NULL, 10) - (uint64_t)modified_ns(file) < (uint64_t)CUT_NS) {
            return true;
        }
    }
    return false;
}

enum dl_rc sy_folder_observe(struct sy_folder *folder, const char *name, struct dl_err *err)
{
    char path[PATH_MAX];
    struct stat before, after;
    const struct sy_entry *known = sy_index_find(&folder->index, SY_ENTRY_FILE, name);
    DL_AUTO_FD int fd = open(sy_folder_path(folder, name, path), O_RDONLY | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK);
    if (fd < 0 || fstat(fd, &before) != 0) {
        return dl_err_errno(err, dl_file_rc(errno), errno, "reading it");
    }
    struct sy_entry found = {
        .size = (uint64_t)before.st_size, .version = sy_artifact_version(&before), .writer = SY_WRITER_SCAN};
    if (is_current(folder, known, &before)) {
        return DL_OK;
    }
    bool is_open = folder->is_live && (is_open_for_writing(fd) || lseek(fd, 0, SEEK_END) != before.st_size);
    bool is_from_script = sy_area_of(name) != SY_AREA_REVISIONS; /* The package puts its records in place whole. */
    const char *flaw = !is_from_script                       ? ""
                       : spans_signal(folder, name, &before) ? SIGNALED
                       : may_be_cut(folder, &before)         ? CUT
                                                             : "";
    snprintf(found.reason, sizeof found.reason, "%s", is_open ? OPEN : flaw);
    enum dl_rc rc = found.reason[0] != 0 ? sy_file_check_unfinished(path, &found, known, err) : DL_OK;
    rc = rc == DL_OK ? sy_file_hash(fd, found.size, -1, found.hash, err) : rc;
    if (rc != DL_OK) {
        return rc;
    }
    if ((fstat(fd, &after) != 0 || sy_artifact_version(&after) != found.version) && !begins_with(fd, &found)) {
        return dl_err_set(err, DL_ECONFLICT, SY_CHANGING);
    }
    if (known != NULL && strcmp(known->hash, found.hash) == 0) { /* It has been copied or touched. */
        struct sy_entry same = *known;
        same.version = found.version;
        if (!is_open && strcmp(same.writer, SY_WRITER_SCAN) == 0 && may_have_settled(folder, known, &before)) {
            memcpy(same.reason, found.reason, sizeof same.reason);
        }
        sy_index_put(&folder->index, &same);
        return DL_OK;
    }
    snprintf(found.name, sizeof found.name, "%s", name);
    found.written_ns = DL_MIN(modified_ns(&before), folder->now_ns);
    found.stored_ns = sy_index_next_time(&folder->index, name, found.written_ns);
    found.born_ns = known != NULL ? known->born_ns : found.stored_ns;
    sy_index_record(&folder->index, &found);
    return DL_OK;
}

struct scan {
    struct sy_folder *folder;
    struct sy_index seen; /* Only the kinds and names of its entries count. */
    uint32_t files, refusals;
    bool is_partial; /* A part of the area could not be read. */
};

static void refuse(struct scan *scan, const char *name, const char *reason)
{
    struct sy_entry refusal = {.kind = SY_ENTRY_REFUSED, .writer = SY_WRITER_SCAN};
    bool has_room = scan->refusals++ < DL_ARTIFACTS_FILES_MAX;
    sy_artifact_printable(has_room ? name : "a further number of files", refusal.name, sizeof refusal.name);
    sy_artifact_printable(has_room ? reason : "too many were refused to name them all", refusal.reason,
                          sizeof refusal.reason);
    sy_index_refuse(&scan->folder->index, &refusal, scan->folder->now_ns);
    sy_index_put(&scan->seen, &refusal);
}

static void visit(void *context, const char *name, const struct stat *file, const struct dl_err *problem)
{
    struct scan *scan = context;
    struct dl_err err;
    struct sy_entry seen = {.kind = SY_ENTRY_FILE};
    const struct sy_entry *known = sy_index_find(&scan->folder->index, SY_ENTRY_FILE, name);
    enum dl_rc rc = DL_OK;
    if (file == NULL) {
        scan->is_partial = scan->is_partial || problem->rc == DL_EIO;
        rc = dl_err_set(&err, problem->rc, "%s", problem->text);
    } else if (++scan->files > SY_INDEX_FILES_MAX && known == NULL) {
        rc = dl_err_set(&err, DL_EFULL, "the folder has over %d files: put them into an archive", SY_INDEX_FILES_MAX);
    } else if (!is_current(scan->folder, known, file)) {
        rc = sy_folder_observe(scan->folder, name, &err);
    }
    if (rc != DL_OK && rc != DL_ENOTFOUND) {
        refuse(scan, name, err.text);
    }
    if (rc != DL_ENOTFOUND && (rc == DL_OK || known != NULL)) { /* Earlier copies of a refused file stay. */
        snprintf(seen.name, sizeof seen.name, "%s", name);
        sy_index_put(&scan->seen, &seen);
    }
}

static void forget(struct sy_folder *folder, struct sy_entry entry)
{
    struct sy_index *index = &folder->index;
    if (entry.kind == SY_ENTRY_REFUSED) {
        entry.reason[0] = 0;
        sy_index_refuse(index, &entry, folder->now_ns);
        return;
    }
    struct sy_entry gone = entry;
    gone.is_gone = true;
    if (folder->is_live || sy_area_of(entry.name) != SY_AREA_RESULTS) {
        gone.stored_ns = sy_index_next_time(index, entry.name, folder->now_ns);
        sy_index_record(index, &gone);
        return;
    }
    gone.stored_ns = 0; /* Any copy that a pod or the bucket has is welcome. */
    sy_index_put(index, &gone);
    const struct sy_entry *lost = sy_index_find(index, SY_ENTRY_LOST, entry.name);
    if (lost == NULL || lost->stored_ns < entry.stored_ns) {
        entry.kind = SY_ENTRY_LOST;
        sy_index_put(index, &entry);
    }
}

void sy_folder_scan(struct sy_folder *folder)
{
    char path[PATH_MAX];
    struct scan scan = {.folder = folder};
    unsigned partial = 0;
    for (enum sy_area area = 0; sy_area_is_indexed(area); area++) {
        scan.files = 0;
        scan.is_partial = false;
        sy_artifacts_walk(area == SY_AREA_RESULTS ? folder->results
                                                  : dl_path_join(folder->path, sy_area_names[area], path),
                          area, visit, &scan);
        partial |= scan.is_partial ? 1u << area : 0;
    }
    if (folder->is_live && access(folder->results, F_OK) != 0) {
        refuse(&scan, DL_ARTIFACTS_RESULTS, "the run's folder of results is not where it was");
        partial |= 1u << SY_AREA_RESULTS;
    }
    folder->index.failed = folder->index.failed || scan.seen.failed;
    for (uint32_t i = 0, count = folder->index.count; !folder->index.failed && i < count; i++) {
        const struct sy_entry *entry = &folder->index.entries[i];
        /* A snapshot lacks the files that were refused, and must keep saying so. */
        bool is_own_refusal = entry->kind == SY_ENTRY_REFUSED && strcmp(entry->writer, SY_WRITER_SCAN) == 0 &&
                              (folder->is_live || sy_index_slot(&scan.seen, SY_ENTRY_FILE, entry->name) != NULL);
        bool is_expected =
            entry->kind == SY_ENTRY_FILE ? (partial >> sy_area_of(entry->name) & 1) == 0 : is_own_refusal;
        if (is_expected && !entry->is_gone && sy_index_slot(&scan.seen, entry->kind, entry->name) == NULL) {
            forget(folder, *entry);
        }
    }
    sy_index_release(&scan.seen);
}

static enum dl_rc copy_once(const char *from, const char *to, const struct sy_entry *entry, struct dl_err *err)
{
    char hash[SY_HASH_TEXT_MAX];
    struct stat file;
    unlink(to);
    DL_AUTO_FD int source = open(from, O_RDONLY | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK);
    DL_AUTO_FD int target = source >= 0 ? open(to, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0644) : -1;
    if (target < 0 || fstat(source, &file) != 0) {
        return dl_err_errno(err, dl_file_rc(errno), errno, "copying it");
    }
    enum dl_rc rc = sy_file_hash(source, entry->size, target, hash, err);
    futimens(target, (const struct timespec[]){file.st_atim, file.st_mtim});
    return rc == DL_OK && strcmp(hash, entry->hash) != 0 ? dl_err_set(err, DL_ECONFLICT, SY_CHANGING) : rc;
}

enum dl_rc sy_folder_copy(struct sy_folder *folder, const char *name, const char *to, struct sy_entry *out,
                          struct dl_err *err)
{
    char from[PATH_MAX];
    enum dl_rc rc = DL_ECONFLICT;
    for (int tries = 0; rc == DL_ECONFLICT && tries < COPY_TRIES; tries++) {
        rc = sy_folder_observe(folder, name, err);
        const struct sy_entry *entry = rc == DL_OK ? sy_index_find(&folder->index, SY_ENTRY_FILE, name) : NULL;
        if (entry != NULL) {
            *out = *entry;
            rc = copy_once(sy_folder_path(folder, name, from), to, out, err);
        } else if (rc == DL_OK) {
            rc = dl_err_set(err, DL_ENOMEM, "no memory");
        }
    }
    if (rc != DL_OK) {
        unlink(to);
    }
    return rc;
}
