/* Asks Git for the working folder's files, and filters them (see listing.h). */
#include "cli/submit/listing.h"

#include <dirent.h>
#include <errno.h>
#include <fnmatch.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/wait.h>

#include "cli/process/process.h"
#include "cli/run_folder/preflight.h"
#include "cli/submit/credentials.h"
#include "common/array.h"
#include "common/artifacts.h"
#include "common/clock.h"
#include "common/export_folder.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/os/folder.h"

#define BYTES_MAX ((uint64_t)OP_CODE_UNPACKED_MIB_MAX << 20)
#define NAMES_BYTES_MAX (256u << 20)
#define NESTING_MAX 8             /* Repositories within repositories. */
#define ENTRIES_SEARCHED_MAX 1000 /* For Python code in an ignored folder, which may be a data set. */
#define IGNORED_SHOWN_MAX 20
#define LARGEST_SHOWN 5
#define TAG_BYTES 2 /* "? " for a file that Git does not track. */
#define UNTRACKED_SHOWN_MAX 20
#define EXIT_NOT_FOUND 127
#define GIT_NS (300 * DL_NS_PER_SECOND)
#define DOWNLOAD_FOLDER ".diloco-download"            /* A download that was interrupted. */
#define NO_REPOSITORY "not a git repository (or any " /* Git has no exit code for this. */

struct walk {
    struct op_listing *listing;
    FILE *notices;
    char scratch[PATH_MAX];
    char root[PATH_MAX];    /* The working folder's real path, with a slash at its end. */
    char noticed[PATH_MAX]; /* The last run folder or export that got a notice. */
    uint32_t ignored_shown;
    bool has_no_repository;
};

static bool has_entry(const char *folder, const char *name)
{
    char path[PATH_MAX];
    return access(dl_path_join(folder, name, path), F_OK) == 0;
}

static bool is_environment(const char *folder)
{
    return has_entry(folder, "pyvenv.cfg") || has_entry(folder, "conda-meta");
}

/* The folders of `diloco run`, `diloco join` and `diloco submit`. */
static bool is_run_folder(const char *folder)
{
    return (has_entry(folder, "job.json") && (has_entry(folder, "token") || has_entry(folder, "tokens/site"))) ||
           has_entry(folder, "logs/job-uid");
}

static bool is_exported_name(const char *name)
{
    return dl_export_is_weights(name) || strcmp(name, "model.safetensors.index.json") == 0 ||
           strcmp(name, DL_EXPORT_LABEL) == 0 || strcmp(name, DL_EXPORT_FILES_LIST) == 0 ||
           strcmp(name, DL_EXPORT_SAVED_WEIGHTS_LIST) == 0;
}

/* An export may have gone into a folder with code, which must stay. It brings scripts only among its results. */
static bool is_exported(const char *folder, const char *rest)
{
    struct dl_export_label label;
    if (fnmatch(DOWNLOAD_FOLDER "/*", rest, 0) == 0) {
        return true;
    }
    if (!dl_export_label_read(folder, &label)) {
        return false;
    }
    bool is_script = fnmatch("*.py", rest, 0) == 0 || fnmatch("*.sh", rest, 0) == 0;
    return is_exported_name(rest) || fnmatch(DL_ARTIFACTS_FOLDER "/*", rest, 0) == 0 ||
           (strcmp(folder, ".") != 0 && !is_script);
}

/* Returns what the path belongs to, or NULL if it may be code. `folder` gets where that is; empty: no notice is due. */
static const char *find_generated(const char *path, char folder[PATH_MAX])
{
    folder[0] = 0;
    if (fnmatch(OP_RUNS_FOLDER "/*-[0-9]*/*", path, FNM_PATHNAME | FNM_LEADING_DIR) == 0) {
        return "a run folder";
    }
    for (const char *slash = strchr(path, '/'); slash != NULL; slash = strchr(slash + 1, '/')) {
        snprintf(folder, PATH_MAX, "%.*s", (int)(slash - path), path);
        if (is_run_folder(folder) || is_exported(folder, slash + 1)) {
            return is_run_folder(folder) ? "a run folder" : "an export";
        }
        if (is_environment(folder)) {
            folder[0] = 0;
            return "a virtual environment";
        }
    }
    snprintf(folder, PATH_MAX, "%s", path);
    return is_exported(".", path) ? "part of an export" : NULL;
}

bool op_listing_is_generated(const char *path)
{
    char folder[PATH_MAX];
    return find_generated(path, folder) != NULL;
}

static bool is_generated(struct walk *walk, const char *path)
{
    char folder[PATH_MAX];
    const char *what = find_generated(path, folder);
    if (what != NULL && folder[0] != 0 && strcmp(folder, walk->noticed) != 0) {
        fprintf(walk->notices, "leaving out %s%s: it is %s\n", folder, strcmp(folder, path) != 0 ? "/" : "", what);
        memcpy(walk->noticed, folder, sizeof folder);
    }
    return what != NULL;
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

/* `*names` gets paths relative to `folder`, each after a tag of TAG_BYTES and ending with a zero byte. With
 * `lists_ignored` they are what Git ignores, and a folder, which ends with a slash, stands for all that it holds. */
static enum dl_rc ask_git(struct walk *walk, const char *folder, bool lists_ignored, char **names, size_t *size,
                          struct dl_err *err)
{
    const char *which = lists_ignored ? "--ignored" : "--cached";
    const char *how = lists_ignored ? "--directory" : "--exclude=__pycache__/";
#define GIT "/usr/bin/env", "LC_ALL=C", "git"
#define LIST "ls-files", "-z", "-t", "--others", "--exclude-standard", which, how, NULL
    char path[PATH_MAX];
    enum dl_rc rc = run_git(walk, folder, (const char *const[]){GIT, LIST}, err);
    if (rc == DL_EGONE) { /* An empty repository stands in. After any other failure it would miss the ignore rules. */
        walk->has_no_repository = true;
        dl_path_join(walk->scratch, "git", path);
        rc = run_git(walk, folder, (const char *const[]){GIT, "init", "--quiet", "--bare", path, NULL}, err);
        rc = rc == DL_OK
                 ? run_git(walk, folder, (const char *const[]){GIT, "--git-dir", path, "--work-tree=.", LIST}, err)
                 : rc;
    }
    return rc == DL_OK ? dl_file_read(dl_path_join(walk->scratch, "out", path), NAMES_BYTES_MAX, names, size, err) : rc;
}

/* Whether the folder holds a module, or a package one level down. */
static bool has_python(const char *folder)
{
    DL_AUTO_DIR DIR *entries = opendir(folder);
    const struct dirent *entry;
    for (uint32_t i = 0; entries != NULL && i < ENTRIES_SEARCHED_MAX && (entry = readdir(entries)) != NULL; i++) {
        char path[PATH_MAX];
        if (entry->d_name[0] != '.' && (fnmatch("*.py", entry->d_name, 0) == 0 ||
                                        has_entry(dl_path_join(folder, entry->d_name, path), "__init__.py"))) {
            return true;
        }
    }
    return false;
}

/* A rule such as `data/` or `lib/` also matches a package of that name, whose import would fail only in the pod. */
static enum dl_rc name_ignored_code(struct walk *walk, const char *prefix, struct dl_err *err)
{
    DL_AUTO_FREE char *names = NULL;
    size_t size = 0;
    enum dl_rc rc = ask_git(walk, prefix[0] != 0 ? prefix : ".", true, &names, &size, err);
    for (const char *name = names; rc == DL_OK && name < names + size; name += strlen(name) + 1) {
        char path[PATH_MAX];
        snprintf(path, sizeof path, "%s%s", prefix, name + TAG_BYTES);
        bool is_hidden = path[0] == '.' || strstr(path, "/.") != NULL;
        bool is_code = fnmatch("*.py", path, 0) == 0 || (fnmatch("*/", path, 0) == 0 && has_python(path));
        if (is_code && !is_hidden && !is_generated(walk, path) && walk->ignored_shown++ < IGNORED_SHOWN_MAX) {
            fprintf(walk->notices, "leaving out %s: Git ignores this Python code (see .gitignore)\n", path);
        }
    }
    return rc;
}

/* Any part of the path may be a link, because Git still lists the files of a tracked folder that became one. */
static enum dl_rc add_file(struct walk *walk, const char *path, const struct stat *info, bool is_tracked,
                           struct dl_err *err)
{
    struct op_listing *listing = walk->listing;
    DL_AUTO_FREE char *real = realpath(path, NULL);
    if (real == NULL) {
        return dl_err_errno(err, dl_file_rc(errno), errno, "resolve %s", path);
    }
    if (strncmp(real, walk->root, strlen(walk->root)) != 0) {
        fprintf(walk->notices, "leaving out %s: it links to %s, outside the working folder\n", path, real);
        return DL_OK;
    }
    const char *inside = real + strlen(walk->root);
    bool is_link = strcmp(inside, path) != 0;
    DL_AUTO_FREE char *copy = strdup(path), *target = is_link ? strdup(inside) : NULL;
    if (copy == NULL || (is_link && target == NULL) ||
        !dl_array_reserve(listing->files, listing->capacity, listing->count + 1)) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the list of files");
    }
    listing->files[listing->count++] = (struct op_file){.path = dl_take(copy),
                                                        .target = dl_take(target),
                                                        .bytes = (uint64_t)info->st_size,
                                                        .is_executable = (info->st_mode & S_IXUSR) != 0,
                                                        .is_tracked = is_tracked};
    listing->bytes += (uint64_t)info->st_size;
    return DL_OK;
}

/* `prefix` is empty, or a folder with a slash at its end. */
static enum dl_rc add_folder(struct walk *walk, const char *prefix, uint32_t depth, struct dl_err *err)
{
    DL_AUTO_FREE char *names = NULL;
    size_t size = 0;
    enum dl_rc rc = ask_git(walk, prefix[0] != 0 ? prefix : ".", false, &names, &size, err);
    const char *previous = "";
    for (const char *name = names; rc == DL_OK && name < names + size; previous = name, name += strlen(name) + 1) {
        char path[PATH_MAX];
        struct stat info;
        int length = snprintf(path, sizeof path - 1, "%s%s", prefix, name + TAG_BYTES);
        if (length >= (int)sizeof path - 1) {
            return dl_err_set(err, DL_EINVAL, "the path %.200s... is too long", path);
        }
        bool exists = lstat(path, &info) == 0, is_deleted = !exists && errno == ENOENT;
        /* Git lists a file once for each side of a merge conflict, and also lists deleted files. */
        if (is_deleted || strcmp(name, previous) == 0 || strcmp(name + TAG_BYTES, "./") == 0 ||
            is_generated(walk, path)) {
            continue;
        }
        bool is_link = exists && S_ISLNK(info.st_mode), is_there = is_link ? stat(path, &info) == 0 : exists;
        if (is_there && !is_link && S_ISDIR(info.st_mode) && depth < NESTING_MAX) { /* A nested repository. */
            snprintf(path + length, 2, "%s", path[length - 1] == '/' ? "" : "/");
            rc = add_folder(walk, path, depth + 1, err);
        } else if (!is_there || !S_ISREG(info.st_mode)) {
            fprintf(walk->notices, "leaving out %s: it is not a regular file or a link to one\n", path);
        } else if (op_credentials_match_name(path)) {
            fprintf(walk->notices, "leaving out %s: it may hold credentials (use a Secret and --env-from)\n", path);
        } else {
            rc = add_file(walk, path, &info, name[0] != '?', err);
        }
    }
    return rc == DL_OK ? name_ignored_code(walk, prefix, err) : rc;
}

static void remove_file(struct op_listing *listing, size_t index)
{
    struct op_file *file = &listing->files[index];
    listing->bytes -= file->bytes;
    free(file->path);
    free(file->target);
    memmove(file, file + 1, (--listing->count - index) * sizeof *file);
}

static enum dl_rc remove_credentials(struct op_listing *listing, FILE *notices, struct dl_err *err)
{
    for (size_t i = listing->count; i-- > 0;) {
        const char *path = listing->files[i].path;
        DL_AUTO_FREE char *text = NULL;
        size_t size = 0;
        if (dl_file_read(path, BYTES_MAX, &text, &size, err) != DL_OK) {
            return err->rc;
        }
        const char *found = op_credentials_find(path, text, size);
        if (found != NULL) {
            fprintf(notices, "leaving out %s: it seems to hold %s (use a Secret and --env-from)\n", path, found);
            remove_file(listing, i);
        }
    }
    return DL_OK;
}

/* A link must not ship what was left out under its own name. */
static void remove_stray_links(struct op_listing *listing, FILE *notices)
{
    for (size_t i = listing->count; i-- > 0;) {
        const struct op_file *file = &listing->files[i];
        if (file->target != NULL && !op_listing_has(listing, file->target)) {
            fprintf(notices, "leaving out %s: it links to %s, which is not shipped\n", file->path, file->target);
            remove_file(listing, i);
        }
    }
}

static bool is_code(const char *path)
{
    static const char *const patterns[] = {
        "*.py",  "*.py[ix]", "*.sh",           "*.[ch]",    "*.[ch]pp",          "*.cc",      "*.cu",
        "*.cuh", "py.typed", "pyproject.toml", "setup.cfg", "requirements*.txt", ".gitignore"};
    const char *slash = strrchr(path, '/');
    bool matches = false;
    for (size_t i = 0; i < DL_COUNT_OF(patterns); i++) {
        matches = matches || fnmatch(patterns[i], slash != NULL ? slash + 1 : path, 0) == 0;
    }
    return matches;
}

/* Whether a word, or the value of `--option=value`, is the file. A word may match a folder by chance, or name one for
 * output, so a folder stands only for its configuration files. */
static bool is_named(char *const *const *commands, const char *path)
{
    bool is_configuration = fnmatch("*.@(yaml|yml|toml|ini|cfg|gin)", path, FNM_EXTMATCH) == 0;
    for (; *commands != NULL; commands++) {
        for (char *const *at = *commands; *at != NULL; at++) {
            const char *word = strchr(*at, '=') != NULL ? strchr(*at, '=') + 1 : *at;
            word += strncmp(word, "./", 2) == 0 ? 2 : 0;
            size_t length = strlen(word);
            if (length > 0 && strncmp(word, path, length) == 0 &&
                (path[length] == 0 || (is_configuration && (path[length] == '/' || word[length - 1] == '/')))) {
                return true;
            }
        }
    }
    return false;
}

static bool is_unasked(const struct op_file *file, char *const *const *commands)
{
    return !file->is_tracked && !is_code(file->path) && !is_named(commands, file->path);
}

static void name_unasked(const struct op_listing *listing, char *const *const *commands, const char *verb,
                         const char *advice, FILE *notices)
{
    uint32_t count = 0;
    for (const struct op_file *file = listing->files; file < listing->files + listing->count; file++) {
        if (is_unasked(file, commands) && count++ < UNTRACKED_SHOWN_MAX) {
            fprintf(notices, "%s %s: %s\n", verb, file->path, advice);
        }
    }
    if (count > UNTRACKED_SHOWN_MAX) {
        fprintf(notices, "%s %u more such files\n", verb, count - UNTRACKED_SHOWN_MAX);
    }
}

/* Data and notes lie around in a working folder, and whoever may view the namespace can read what is shipped. */
static void remove_untracked(struct op_listing *listing, char *const *const *commands, FILE *notices)
{
    name_unasked(listing, commands, "leaving out", "Git does not track it (if the script needs it, use `git add`)",
                 notices);
    for (size_t i = listing->count; i-- > 0;) {
        if (is_unasked(&listing->files[i], commands)) {
            remove_file(listing, i);
        }
    }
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

enum dl_rc op_listing_refuse(struct op_listing *listing, size_t packed_bytes, FILE *notices, struct dl_err *err)
{
    qsort(listing->files, listing->count, sizeof *listing->files, by_falling_size);
    fputs("the largest files are:\n", notices);
    for (size_t i = 0; i < DL_MIN(listing->count, (size_t)LARGEST_SHOWN); i++) {
        fprintf(notices, "%9.1f MiB  %s\n", (double)listing->files[i].bytes / 0x1p20, listing->files[i].path);
    }
    return dl_err_set(
        err, DL_EINVAL,
        "the working folder %s %.1f MiB in %zu files, and the limit is %d MiB packed, from %d MiB in %d files. List "
        "what "
        "is not code in .gitignore (tracked files also need `git rm --cached`), and mount data with --data",
        packed_bytes > 0 ? "packs to" : "has", (double)(packed_bytes > 0 ? packed_bytes : listing->bytes) / 0x1p20,
        listing->count, OP_CODE_MIB_MAX, OP_CODE_UNPACKED_MIB_MAX, OP_CODE_FILES_MAX);
}

enum dl_rc op_listing_make(char *const *const *commands, FILE *notices, struct op_listing *out, struct dl_err *err)
{
    const char *temporary = getenv("TMPDIR");
    struct walk walk = {.listing = out, .notices = notices};
    *out = (struct op_listing){.files = NULL};
    DL_AUTO_FREE char *here = realpath(".", NULL);
    if (here == NULL) {
        return dl_err_errno(err, dl_file_rc(errno), errno, "resolve the working folder");
    }
    snprintf(walk.root, sizeof walk.root, "%s%s", here, here[1] != 0 ? "/" : "");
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
    qsort(out->files, out->count, sizeof *out->files, by_path);
    remove_stray_links(out, notices); /* A link to an ignored data set must not count toward the limit. */
    if (!walk.has_no_repository) {
        remove_untracked(out, commands, notices);
    }
    if (out->bytes > BYTES_MAX || out->count > OP_CODE_FILES_MAX) {
        return op_listing_refuse(out, 0, notices, err);
    }
    rc = remove_credentials(out, notices, err);
    remove_stray_links(out, notices);
    if (walk.has_no_repository) { /* Nothing tells data from configuration files here. */
        name_unasked(out, commands, "shipping", "if the script does not need it, list it in .gitignore", notices);
    }
    return rc;
}

void op_listing_release(struct op_listing *listing)
{
    for (size_t i = 0; i < listing->count; i++) {
        free(listing->files[i].path);
        free(listing->files[i].target);
    }
    free(listing->files);
    *listing = (struct op_listing){.files = NULL};
}

bool op_listing_has(const struct op_listing *listing, const char *path)
{
    const struct op_file wanted = {.path = (char *)path + (strncmp(path, "./", 2) == 0 ? 2 : 0)};
    return listing->count > 0 && bsearch(&wanted, listing->files, listing->count, sizeof wanted, by_path) != NULL;
}
