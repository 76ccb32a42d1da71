/* The folder of a run: makes it, locks it, and finds things in it. */
#include "cli/run_folder/rundir.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/random.h>
#include <sys/sendfile.h>
#include <sys/stat.h>
#include <unistd.h>

#include "common/mem.h"
#include "common/os/file.h"
#include "common/os/folder.h"
#include "common/os/run_name.h"
#include "common/tape_history.h"
#include "common/text/quantity.h"
#include "common/text/quote.h"

#define EVALUATIONS_BYTES_MAX (64u << 20)

void op_rundir_path(const struct op_rundir *dir, const char *name, char out[OP_PATH_MAX])
{
    snprintf(out, OP_PATH_MAX, "%s/%s", dir->path, name);
}

/* --- making it --- */

static enum dl_rc make_folder(const char *path, struct dl_err *err)
{
    if (dl_make_folders(path, 0777) != 0) {
        return dl_err_errno(err, dl_file_rc(errno), errno, "make the folder %s (choose another with --dir)", path);
    }
    return DL_OK;
}

static bool is_empty_folder(const char *path)
{
    DL_AUTO_DIR DIR *folder = opendir(path);
    if (folder == NULL) {
        return false;
    }
    int entries = 0;
    while (readdir(folder) != NULL) {
        entries++;
    }
    return entries <= 2; /* "." and ".." */
}

static enum dl_rc make_wanted(const char *wanted, struct dl_err *err)
{
    if (dl_make_folders(wanted, 0777) != 0) {
        return dl_err_errno(err, dl_file_rc(errno), errno, "make the run folder %s (choose another with --dir)",
                            wanted);
    }
    if (access(wanted, R_OK | W_OK | X_OK) != 0) {
        return dl_err_errno(err, DL_EDENIED, errno, "write to the run folder %s (choose another with --dir)", wanted);
    }
    return is_empty_folder(wanted)
               ? DL_OK
               : dl_err_set(err, DL_EEXISTS,
                            "the run folder %s is there already and is not empty: choose another with --dir", wanted);
}

/* Number after "<job>-" in a folder's name; 0 when it is none. */
static uint32_t run_number(const char *name, const char *job)
{
    size_t length = strlen(job);
    uint64_t number = 0;
    bool is_of_job = strncmp(name, job, length) == 0 && name[length] == '-';
    return is_of_job && dl_whole_parse(name + length + 1, OP_RUNDIR_NUMBER_MAX - 1, &number) ? (uint32_t)number : 0;
}

static enum dl_rc make_numbered(const char *job, char out[OP_PATH_MAX], struct dl_err *err)
{
    enum dl_rc rc = make_folder("runs", err);
    if (rc != DL_OK) {
        return rc;
    }
    uint32_t next = 1;
    DL_AUTO_DIR DIR *folder = opendir("runs");
    for (struct dirent *entry; folder != NULL && (entry = readdir(folder)) != NULL;) {
        next = DL_MAX(next, run_number(entry->d_name, job) + 1);
    }
    for (; next < OP_RUNDIR_NUMBER_MAX; next++) {
        snprintf(out, OP_PATH_MAX, "runs/%s-%u", job, next);
        if (mkdir(out, 0777) == 0) {
            return DL_OK;
        }
        if (errno != EEXIST) {
            return dl_err_errno(err, dl_file_rc(errno), errno, "make the run folder %s (choose another with --dir)",
                                out);
        }
    }
    return dl_err_set(err, DL_EEXISTS, "runs/%s-1 to -%d are all taken: remove some", job, OP_RUNDIR_NUMBER_MAX);
}

static enum dl_rc resolve(const char *path, struct op_rundir *out, struct dl_err *err)
{
    char resolved[PATH_MAX];
    if (realpath(path, resolved) == NULL) {
        return dl_err_errno(err, dl_file_rc(errno), errno, "find the run folder %s", path);
    }
    if (strlen(resolved) > OP_RUNDIR_BYTES_MAX) {
        return dl_err_set(err, DL_EINVAL, "the run folder's path is longer than %d bytes: %.80s...",
                          OP_RUNDIR_BYTES_MAX, resolved);
    }
    snprintf(out->path, sizeof out->path, "%.*s", (int)sizeof out->path - 1, resolved);
    return DL_OK;
}

enum dl_rc op_rundir_rebuild_history(const struct op_rundir *dir, char **out, struct dl_err *err)
{
    char path[OP_PATH_MAX];
    DL_AUTO_FREE char *evaluations = NULL;
    size_t size = 0;
    op_rundir_path(dir, "final/evaluations.jsonl", path);
    bool has_evaluations = dl_file_read(path, EVALUATIONS_BYTES_MAX, &evaluations, &size, err) == DL_OK;
    op_rundir_path(dir, "state/shard-0", path);
    return dl_tape_history(path, has_evaluations ? evaluations : NULL, out, err);
}

/* The syncer would reconstruct it too, but without the evaluator's losses. A run can resume without a history. */
static enum dl_rc complete_history(const struct op_rundir *dir, struct dl_err *err)
{
    static const char name[] = "state/shard-0/" OP_HISTORY_FILE;
    char path[OP_PATH_MAX];
    DL_AUTO_FREE char *text = NULL;
    op_rundir_path(dir, name, path);
    if (access(path, F_OK) == 0 || op_rundir_rebuild_history(dir, &text, err) != DL_OK) {
        return DL_OK;
    }
    return op_rundir_write(dir, name, text, 0666, err);
}

enum dl_rc op_rundir_complete(const struct op_rundir *dir, uint32_t shards, struct dl_err *err)
{
    enum dl_rc rc = DL_OK;
    static const char *const folders[] = {"logs", "ports", "state", "cache", "tokens"};
    char path[OP_PATH_MAX];
    for (size_t i = 0; rc == DL_OK && i < DL_COUNT_OF(folders); i++) {
        op_rundir_path(dir, folders[i], path);
        rc = make_folder(path, err);
    }
    for (uint32_t i = 0; rc == DL_OK && i < shards; i++) {
        char name[32];
        snprintf(name, sizeof name, "state/shard-%u", i);
        op_rundir_path(dir, name, path);
        rc = make_folder(path, err);
    }
    op_rundir_path(dir, ".gitignore", path); /* `git add .` would take the run's secret. */
    rc = rc == DL_OK && access(path, F_OK) != 0 ? op_rundir_write(dir, ".gitignore", "*\n", 0666, err) : rc;
    return rc == DL_OK ? complete_history(dir, err) : rc;
}

enum dl_rc op_rundir_create(const char *wanted, const char *job, uint32_t shards, struct op_rundir *out,
                            struct dl_err *err)
{
    char numbered[OP_PATH_MAX];
    enum dl_rc rc = wanted != NULL ? make_wanted(wanted, err) : make_numbered(job, numbered, err);
    if (rc == DL_OK) {
        rc = resolve(wanted != NULL ? wanted : numbered, out, err);
    }
    return rc == DL_OK ? op_rundir_complete(out, shards, err) : rc;
}

enum dl_rc op_rundir_resume(const char *wanted, struct op_rundir *out, struct dl_err *err)
{
    static const char *const needed[] = {"job.json", "token", "state"};
    char path[OP_PATH_MAX];
    enum dl_rc rc = resolve(wanted, out, err);
    for (size_t i = 0; rc == DL_OK && i < DL_COUNT_OF(needed); i++) {
        op_rundir_path(out, needed[i], path);
        if (access(path, R_OK) != 0) {
            rc = dl_err_errno(err, DL_ENOTFOUND, errno, "resume %s: it holds no run, %s cannot be read", out->path,
                              needed[i]);
        }
    }
    return rc;
}

enum dl_rc op_rundir_lock(const struct op_rundir *dir, int *fd, struct dl_err *err)
{
    *fd = open(dir->path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (*fd >= 0 && flock(*fd, LOCK_EX | LOCK_NB) == 0) {
        return DL_OK;
    }
    int number = errno;
    return number == EWOULDBLOCK
               ? dl_err_set(err, DL_EEXISTS, "the run in %s is under way: stop it first (`diloco stop %s`)", dir->path,
                            DL_SHELL_WORD(dir->path))
               : dl_err_errno(err, dl_file_rc(number), number, "lock the run folder %s", dir->path);
}

bool op_rundir_is_locked(const struct op_rundir *dir)
{
    DL_AUTO_FD int fd = open(dir->path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    return fd >= 0 && flock(fd, LOCK_SH | LOCK_NB) != 0 && errno == EWOULDBLOCK;
}

static int is_visible(const struct dirent *entry)
{
    return entry->d_name[0] != '.';
}

/* The error lists the folders in ./runs. */
static enum dl_rc resolve_name(const char *name, struct op_rundir *out, struct dl_err *err)
{
    char path[PATH_MAX], names[DL_ERR_TEXT_MAX / 2] = "";
    enum dl_rc rc = resolve(dl_run_folder(name, path), out, err);
    struct dirent **entries = NULL;
    int count = rc == DL_ENOTFOUND ? scandir("runs", &entries, is_visible, versionsort) : 0;
    for (int i = count; i-- > 0;) {
        size_t used = strlen(names);
        if (used + strlen(entries[i]->d_name) + 2 < sizeof names) {
            memcpy(mempcpy(names + used, ", ", used > 0 ? 2 : 0), entries[i]->d_name, strlen(entries[i]->d_name) + 1);
        }
        free(entries[i]);
    }
    free(entries);
    return names[0] != 0 ? dl_err_set(err, rc, "there is no run folder %.200s; ./runs has %s", name, names) : rc;
}

enum dl_rc op_rundir_open(const char *wanted, struct op_rundir *out, struct dl_err *err)
{
    if (wanted != NULL) {
        return resolve_name(wanted, out, err);
    }
    char newest[OP_PATH_MAX] = "";
    struct timespec latest = {0};
    DL_AUTO_DIR DIR *folder = opendir("runs");
    for (struct dirent *entry; folder != NULL && (entry = readdir(folder)) != NULL;) {
        char path[OP_PATH_MAX];
        snprintf(path, sizeof path, "runs/%s/job.json", entry->d_name);
        struct stat info;
        if (entry->d_name[0] == '.' || stat(path, &info) != 0) {
            continue;
        }
        bool is_later = info.st_mtim.tv_sec > latest.tv_sec ||
                        (info.st_mtim.tv_sec == latest.tv_sec && info.st_mtim.tv_nsec > latest.tv_nsec);
        if (newest[0] == 0 || is_later) {
            latest = info.st_mtim;
            snprintf(newest, sizeof newest, "runs/%s", entry->d_name);
        }
    }
    if (newest[0] == 0) {
        return dl_err_set(err, DL_ENOTFOUND,
                          "no run below ./runs: name a run folder, or start one with `diloco run JOB`");
    }
    return resolve(newest, out, err);
}

/* --- files --- */

enum dl_rc op_rundir_write(const struct op_rundir *dir, const char *name, const char *text, mode_t mode,
                           struct dl_err *err)
{
    char path[OP_PATH_MAX], temporary[OP_PATH_MAX];
    char temporary_name[96];
    const char *slash = strrchr(name, '/');
    int folder = slash != NULL ? (int)(slash - name) + 1 : 0;
    snprintf(temporary_name, sizeof temporary_name, "%.*s.%s.new", folder, name, name + folder);
    op_rundir_path(dir, name, path);
    op_rundir_path(dir, temporary_name, temporary);
    DL_AUTO_FD int fd = open(temporary, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, mode);
    if (fd < 0 || dl_write_all(fd, text, strlen(text), DL_FILE_HERE) < 0 || rename(temporary, path) != 0) {
        return dl_err_errno(err, dl_file_rc(errno), errno, "write %s", path);
    }
    return DL_OK;
}

enum dl_rc op_rundir_make_token(const struct op_rundir *dir, struct dl_err *err)
{
    unsigned char secret[32];
    char text[2 * sizeof secret + 2];
    if (getrandom(secret, sizeof secret, 0) != (ssize_t)sizeof secret) {
        return dl_err_errno(err, DL_EIO, errno, "draw a token");
    }
    for (size_t i = 0; i < sizeof secret; i++) {
        snprintf(text + 2 * i, 3, "%02x", secret[i]);
    }
    snprintf(text + 2 * sizeof secret, 2, "\n");
    return op_rundir_write(dir, "token", text, 0600, err);
}

enum dl_rc op_rundir_read_token(const struct op_rundir *dir, char token[DL_SECRET_BYTES_MAX], struct dl_err *err)
{
    char path[OP_PATH_MAX];
    op_rundir_path(dir, "token", path);
    return dl_secret_read(path, token, err);
}

enum dl_rc op_rundir_credential(const struct op_rundir *dir, const struct dl_credential *credential,
                                char out[DL_SECRET_BYTES_MAX], struct dl_err *err)
{
    char secret[DL_SECRET_BYTES_MAX];
    enum dl_rc rc = op_rundir_read_token(dir, secret, err);
    rc = rc == DL_OK ? dl_credential_make(secret, credential, out, err) : rc;
    explicit_bzero(secret, sizeof secret);
    return rc;
}

/* --- logs --- */

void op_rundir_log(const struct op_rundir *dir, const char *process, uint32_t rank, char out[OP_PATH_MAX])
{
    char name[96], suffix[24] = "";
    if (rank > 0) {
        snprintf(suffix, sizeof suffix, ".rank-%u", rank);
    }
    snprintf(name, sizeof name, "logs/%s%s.log", process, suffix);
    op_rundir_path(dir, name, out);
}

void op_log_bound(const char *path, int64_t most)
{
    struct stat info;
    DL_AUTO_FD int from = open(path, O_RDWR | O_CLOEXEC);
    if (from < 0 || fstat(from, &info) != 0 || info.st_size <= most) {
        return;
    }
    char older[OP_PATH_MAX + 8];
    snprintf(older, sizeof older, "%s.1", path);
    DL_AUTO_FD int to = open(older, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0666);
    off_t offset = 0;
    while (to >= 0 && offset < info.st_size && sendfile(to, from, &offset, (size_t)(info.st_size - offset)) > 0) {
    }
    /* The writer appends, so that it goes on at the new end. Cannot fail in a way that anyone could act on. */
    int result = ftruncate(from, 0);
    (void)result;
}

void op_log_make_plain(char *text)
{
    char *to = text, *line = text;
    for (const char *from = text; *from != 0; from++) {
        if (from[0] == '\033' && from[1] == '[') { /* A colour or the like; it ends with a letter. */
            from += 2 + strspn(from + 2, "0123456789;?");
            from -= *from == 0 ? 1 : 0;
        } else if (*from == '\r' && from[1] != '\n' && from[1] != 0) {
            to = line;
        } else if (*from == '\n' || *from == '\t' || (unsigned char)*from >= ' ') {
            *to++ = *from;
            line = *from == '\n' ? to : line;
        }
    }
    *to = 0;
}

size_t op_log_lines_start(const char *text, size_t size, uint32_t lines)
{
    size_t start = size;
    for (uint32_t breaks = 0; start > 0; start--) {
        breaks += text[start - 1] == '\n' ? 1 : 0;
        if (breaks == lines) {
            break;
        }
    }
    return start;
}

void op_log_tail(const char *path, int64_t from, uint32_t lines, char *out, size_t out_bytes)
{
    out[0] = 0;
    DL_AUTO_FD int fd = open(path, O_RDONLY | O_CLOEXEC);
    int64_t size = fd < 0 ? 0 : (int64_t)lseek(fd, 0, SEEK_END);
    from = from <= size ? from : 0; /* It was cut meanwhile (op_log_bound). */
    bool is_cut = size - from > (int64_t)out_bytes - 1;
    from = is_cut ? size - (int64_t)out_bytes + 1 : from;
    ssize_t got = size > 0 ? pread(fd, out, (size_t)(size - from), from) : 0;
    size_t end = got > 0 ? (size_t)got : 0;
    while (end > 0 && (out[end - 1] == '\n' || out[end - 1] == '\r' || out[end - 1] == ' ')) {
        end--;
    }
    out[end] = 0;
    size_t start = op_log_lines_start(out, end, lines);
    if (start == 0 && is_cut) { /* The first line lacks its beginning. */
        start = strcspn(out, "\n");
        start += out[start] != 0 ? 1 : 0;
    }
    memmove(out, out + start, end - start + 1);
    op_log_make_plain(out);
}

static void copy_line(const char *line, size_t length, char *out, size_t out_bytes)
{
    snprintf(out, out_bytes, "%.*s", (int)DL_MIN(length, out_bytes - 1), line);
}

void op_log_last_complaint(const char *path, char *out, size_t out_bytes)
{
    enum { TAIL = 16 * 1024 };
    char tail[TAIL + 1];
    out[0] = 0;
    DL_AUTO_FD int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0) {
        return;
    }
    off_t size = lseek(fd, 0, SEEK_END);
    off_t from = size > TAIL ? size - TAIL : 0;
    ssize_t got = pread(fd, tail, TAIL, from);
    if (got <= 0) {
        return;
    }
    tail[got] = 0;
    char *save = NULL;
    bool has_complaint = false;
    for (char *line = strtok_r(tail, "\n", &save); line != NULL; line = strtok_r(NULL, "\n", &save)) {
        bool is_complaint = strstr(line, " error ") != NULL || strstr(line, " warn ") != NULL;
        if (is_complaint || !has_complaint) {
            copy_line(line, strlen(line), out, out_bytes);
        }
        has_complaint = has_complaint || is_complaint;
    }
}

void op_rundir_clear_cache(const struct op_rundir *dir)
{
    char path[OP_PATH_MAX];
    op_rundir_path(dir, "cache", path);
    DL_AUTO_DIR DIR *folder = opendir(path);
    for (struct dirent *entry; folder != NULL && (entry = readdir(folder)) != NULL;) {
        (void)unlinkat(dirfd(folder), entry->d_name, 0); /* "." and ".." are no files. */
    }
    (void)rmdir(path);
}
