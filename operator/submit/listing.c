/* Asks Git for the working folder's files, and filters them (see listing.h). */
#include "operator/submit/listing.h"

#include <errno.h>
#include <fnmatch.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/wait.h>

#include "common/array.h"
#include "common/clock.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/os/folder.h"
#include "operator/process/process.h"
#include "operator/run/preflight.h"

#define BYTES_MAX ((uint64_t)OP_CODE_MIB_MAX << 20)
#define NAMES_BYTES_MAX (256u << 20)
#define NESTING_MAX 8                /* Repositories within repositories. */
#define SECRET_BYTES_MAX (64 * 1024) /* Larger files are not searched for keys. */
#define LARGEST_SHOWN 5
#define EXIT_NOT_FOUND 127
#define GIT_NS (300 * DL_NS_PER_SECOND)
#define NO_REPOSITORY "not a git repository (or any " /* Git has no exit code for this. */

struct walk {
    struct op_listing *listing;
    FILE *notices;
    char scratch[PATH_MAX];
};

static bool has_credential_name(const char *path)
{
    static const char *const names[] = {
        ".env",
        ".env.*",
        "*.env",
        ".envrc",
        "*.pem",
        "*.key",
        "*.p12",
        "*.pfx",
        "id_rsa",
        "id_ecdsa",
        "id_ed25519",
        ".netrc",
        ".pypirc",
        ".npmrc",
        "token",
        ".token",
        "kubeconfig",
        "*.kubeconfig",
        "credentials",
        "credentials.json",
        ".git-credentials",
        "rclone.conf",
        "secrets.json",
        "secrets.y*ml",
        "secrets.toml",
    };
    static const char *const folders[] = {"/.ssh/", "/.aws/", "/.kube/", "/.docker/", "/.gnupg/", "/.azure/"};
    char rooted[PATH_MAX + 1];
    snprintf(rooted, sizeof rooted, "/%s", path);
    bool has = false;
    for (size_t i = 0; i < DL_COUNT_OF(names); i++) {
        has = has || fnmatch(names[i], strrchr(rooted, '/') + 1, 0) == 0;
    }
    for (size_t i = 0; i < DL_COUNT_OF(folders); i++) {
        has = has || strstr(rooted, folders[i]) != NULL;
    }
    return has;
}

/* Finds private keys, and Kubernetes Secrets such as invitations. Source code may mention both. */
static bool has_credential_content(const char *path)
{
    static const char *const marks[] = {"PRIVATE KEY-----", "kind: Secret\n", "\"kind\": \"Secret\"",
                                        "\"kind\":\"Secret\""};
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    struct dl_err ignored;
    bool is_read =
        fnmatch("*.py", path, 0) != 0 && dl_file_read(path, SECRET_BYTES_MAX, &text, &size, &ignored) == DL_OK;
    bool has = false;
    for (size_t i = 0; is_read && i < DL_COUNT_OF(marks); i++) {
        has = has || memmem(text, size, marks[i], strlen(marks[i])) != NULL;
    }
    return has;
}

static bool is_credential(const char *path, bool is_link)
{
    DL_AUTO_FREE char *target = is_link ? realpath(path, NULL) : NULL;
    return has_credential_name(path) || (target != NULL && has_credential_name(target)) || has_credential_content(path);
}

/* Whether the file is in a virtual environment, or in a folder that `diloco run` or `diloco submit` wrote. */
static bool is_generated(const char *path)
{
    char marker[PATH_MAX + 16];
    snprintf(marker, sizeof marker, "%.*s/pyvenv.cfg", (int)strcspn(path, "/"), path);
    return fnmatch(OP_RUNS_FOLDER "/*-[0-9]*/*", path, FNM_PATHNAME | FNM_LEADING_DIR) == 0 ||
           access(marker, F_OK) == 0;
}

/* Runs Git in `folder`, with its output in the scratch files "out" and "err". DL_EGONE: it found no repository. */
static enum dl_rc run_git(const struct walk *walk, const char *folder, const char *const *words, struct dl_err *err)
{
    char out[PATH_MAX], errors[PATH_MAX];
    const struct op_process process = {.argv = (char *const *)words,
                                       .folder = folder,
                                       .out_path = dl_path_join(walk->scratch, "out", out),
                                       .err_path = dl_path_join(walk->scratch, "err", errors)};
    pid_t pid = 0;
    int status = 0;
    unlink(out);
    unlink(errors);
    enum dl_rc rc = op_process_start(&process, &pid, err);
    rc = rc == DL_OK ? op_process_wait(pid, GIT_NS, &status, err) : rc;
    if (rc != DL_OK) {
        return dl_err_wrap(err, "git cannot list the files of %s", folder);
    }
    if (WIFEXITED(status) && WEXITSTATUS(status) == EXIT_NOT_FOUND) {
        return dl_err_set(err, DL_ENOTFOUND, "git is not installed; it is needed to read .gitignore");
    }
    if (status == 0) {
        return DL_OK;
    }
    char said[400], own[PATH_MAX];
    op_log_tail(errors, 0, 4, said, sizeof said);
    for (char *at = said; (at = strchr(at, '\n')) != NULL;) {
        *at = ' ';
    }
    bool has_none = strcasestr(said, NO_REPOSITORY) != NULL && access(dl_path_join(folder, ".git", own), F_OK) != 0;
    return dl_err_set(err, has_none ? DL_EGONE : DL_EIO, "git cannot list the files of %s: %s", folder, said);
}

/* `*names` gets paths relative to `folder`, each ending with a zero byte. */
static enum dl_rc ask_git(const struct walk *walk, const char *folder, char **names, size_t *size, struct dl_err *err)
{
#define GIT "/usr/bin/env", "LC_ALL=C", "git"
#define LIST "ls-files", "-z", "--cached", "--others", "--exclude-standard", "--exclude=__pycache__/", NULL
    char path[PATH_MAX];
    enum dl_rc rc = run_git(walk, folder, (const char *const[]){GIT, LIST}, err);
    if (rc == DL_EGONE) { /* An empty repository stands in. After any other failure it would miss the ignore rules. */
        dl_path_join(walk->scratch, "git", path);
        rc = run_git(walk, folder, (const char *const[]){GIT, "init", "--quiet", "--bare", path, NULL}, err);
        rc = rc == DL_OK
                 ? run_git(walk, folder, (const char *const[]){GIT, "--git-dir", path, "--work-tree=.", LIST}, err)
                 : rc;
    }
    return rc == DL_OK ? dl_file_read(dl_path_join(walk->scratch, "out", path), NAMES_BYTES_MAX, names, size, err) : rc;
}

static enum dl_rc add_file(struct op_listing *listing, const char *path, const struct stat *info, struct dl_err *err)
{
    if (!dl_array_reserve(listing->files, listing->capacity, listing->count + 1)) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the list of files");
    }
    char *copy = strdup(path);
    if (copy == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the list of files");
    }
    listing->files[listing->count++] = (struct op_file){
        .path = copy, .bytes = (uint64_t)info->st_size, .is_executable = (info->st_mode & S_IXUSR) != 0};
    listing->bytes += (uint64_t)info->st_size;
    return DL_OK;
}

/* `prefix` is empty, or a folder with a slash at its end. */
static enum dl_rc add_folder(struct walk *walk, const char *prefix, uint32_t depth, struct dl_err *err)
{
    DL_AUTO_FREE char *names = NULL;
    size_t size = 0;
    enum dl_rc rc = ask_git(walk, prefix[0] != 0 ? prefix : ".", &names, &size, err);
    const char *previous = "";
    for (const char *name = names; rc == DL_OK && name < names + size; previous = name, name += strlen(name) + 1) {
        char path[PATH_MAX];
        struct stat info;
        int length = snprintf(path, sizeof path - 1, "%s%s", prefix, name);
        if (length >= (int)sizeof path - 1) {
            return dl_err_set(err, DL_EINVAL, "the path %.200s... is too long", path);
        }
        bool has_entry = lstat(path, &info) == 0, is_deleted = !has_entry && errno == ENOENT;
        /* Git lists a file once for each side of a merge conflict, and also lists deleted files. */
        if (is_deleted || strcmp(name, previous) == 0 || strcmp(name, "./") == 0 || is_generated(path)) {
            continue;
        }
        bool is_link = has_entry && S_ISLNK(info.st_mode), is_there = is_link ? stat(path, &info) == 0 : has_entry;
        if (is_there && !is_link && S_ISDIR(info.st_mode) && depth < NESTING_MAX) { /* A nested repository. */
            snprintf(path + length, 2, "%s", path[length - 1] == '/' ? "" : "/");
            rc = add_folder(walk, path, depth + 1, err);
        } else if (!is_there || !S_ISREG(info.st_mode)) {
            fprintf(walk->notices, "leaving out %s: it is not a regular file or a link to one\n", path);
        } else if (is_credential(path, is_link)) {
            fprintf(walk->notices, "leaving out %s: it may hold credentials (use a Secret and --env-from)\n", path);
        } else {
            rc = add_file(walk->listing, path, &info, err);
        }
    }
    return rc;
}

static int by_path(const void *a, const void *b)
{
    return strcmp(((const struct op_file *)a)->path, ((const struct op_file *)b)->path);
}

static int by_falling_size(const void *a, const void *b)
{
    uint64_t first = ((const struct op_file *)a)->bytes, second = ((const struct op_file *)b)->bytes;
    return (first < second) - (first > second);
}

static enum dl_rc refuse_size(struct op_listing *listing, FILE *notices, struct dl_err *err)
{
    qsort(listing->files, listing->count, sizeof *listing->files, by_falling_size);
    fputs("the largest files are:\n", notices);
    for (size_t i = 0; i < DL_MIN(listing->count, (size_t)LARGEST_SHOWN); i++) {
        fprintf(notices, "%9.1f MiB  %s\n", (double)listing->files[i].bytes / 0x1p20, listing->files[i].path);
    }
    return dl_err_set(
        err, DL_EINVAL,
        "the working folder has %.1f MiB in %zu files, and the limit is %d MiB in %d files. List what "
        "is not code in .gitignore (tracked files also need `git rm --cached`), and mount data with --data",
        (double)listing->bytes / 0x1p20, listing->count, OP_CODE_MIB_MAX, OP_CODE_FILES_MAX);
}

enum dl_rc op_listing_make(FILE *notices, struct op_listing *out, struct dl_err *err)
{
    const char *temporary = getenv("TMPDIR");
    struct walk walk = {.listing = out, .notices = notices};
    *out = (struct op_listing){.files = NULL};
    enum dl_rc rc =
        dl_folder_temporary(temporary != NULL && temporary[0] == '/' ? temporary : "/tmp", walk.scratch, err);
    if (rc != DL_OK) {
        return rc;
    }
    rc = add_folder(&walk, "", 0, err);
    dl_folder_remove(walk.scratch);
    if (rc != DL_OK || out->count == 0) {
        return rc;
    }
    if (out->bytes > BYTES_MAX || out->count > OP_CODE_FILES_MAX) {
        return refuse_size(out, notices, err);
    }
    qsort(out->files, out->count, sizeof *out->files, by_path);
    return DL_OK;
}

void op_listing_release(struct op_listing *listing)
{
    for (size_t i = 0; i < listing->count; i++) {
        free(listing->files[i].path);
    }
    free(listing->files);
    *listing = (struct op_listing){.files = NULL};
}

bool op_listing_has(const struct op_listing *listing, const char *path)
{
    const struct op_file wanted = {.path = (char *)path + (strncmp(path, "./", 2) == 0 ? 2 : 0)};
    return listing->count > 0 && bsearch(&wanted, listing->files, listing->count, sizeof wanted, by_path) != NULL;
}
