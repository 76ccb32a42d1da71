/* Files, folders and patterns to one list of files, each once: what lies in a folder counts however
 * many files there are. */
#include "worker/data/file_list.h"

#include <dirent.h>
#include <errno.h>
#include <glob.h>
#include <limits.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>
#include <sys/stat.h>
#include <unistd.h>

#include "common/array.h"
#include "common/mem.h"
#include "common/text/quote.h"
#include "worker/data/names.h"

#define LISTED_MAX (10 * WK_FILES_MAX) /* With the files that turn out to be ignored. */

void wk_file_list_release(struct wk_file_list *list)
{
    for (uint32_t i = 0; i < list->count; i++) {
        free(list->paths[i]);
    }
    free(list->paths);
    *list = (struct wk_file_list){0};
}

static enum dl_rc too_many(struct dl_err *err)
{
    return dl_err_set(err, DL_EINVAL,
                      "the data are more than %d files: join them into larger ones (text and bare tokens with cat)",
                      WK_FILES_MAX);
}

static enum dl_rc append(struct wk_file_list *list, const char *path, struct dl_err *err)
{
    if (list->count == LISTED_MAX) {
        return too_many(err);
    }
    if (!dl_array_reserve(list->paths, list->capacity, list->count + 1)) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the list of data files");
    }
    list->paths[list->count] = strdup(path);
    if (list->paths[list->count] == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the list of data files");
    }
    list->count++;
    return DL_OK;
}

static int by_bytes(const void *a, const void *b)
{
    return strcmp(*(char *const *)a, *(char *const *)b);
}

/* --- folders --- */

/* A path's last part. */
static const char *name_of(const char *path)
{
    const char *slash = strrchr(path, '/');
    return slash != NULL ? slash + 1 : path;
}

/* An index or note that belongs to a token file beside it: its own name without `ending`, and with
 * `instead`, is a file. */
static bool is_beside(const char *path)
{
    static const char *const kinds[][2] = {
        {".idx", ".bin"}, {".index", ""}, {".metadata", ""}, {".loss", ""}, {".csv.gz", ".npy"}};
    char other[PATH_MAX];
    size_t length = strlen(path);
    for (size_t i = 0; i < DL_COUNT_OF(kinds); i++) {
        size_t end = strlen(kinds[i][0]);
        if (length > end && strcmp(path + length - end, kinds[i][0]) == 0 &&
            snprintf(other, sizeof other, "%.*s%s", (int)(length - end), path, kinds[i][1]) < (int)sizeof other &&
            access(other, F_OK) == 0) {
            return true;
        }
    }
    return false;
}

/* What desktops, editors and downloads leave beside data. */
static bool is_left_over(const char *name)
{
    static const char *const endings[] = {"~", ".bak", ".tmp", ".lock", ".incomplete", ".crdownload", ".aria2"};
    size_t length = strlen(name);
    for (size_t i = 0; i < DL_COUNT_OF(endings); i++) {
        size_t end = strlen(endings[i]);
        if (length > end && strcmp(name + length - end, endings[i]) == 0) {
            return true;
        }
    }
    return strcmp(name, "Thumbs.db") == 0 || strcmp(name, "desktop.ini") == 0;
}

static enum dl_rc add_found(struct wk_file_list *list, const char *path, uint32_t depth, struct dl_err *err);

/* Names first, all of them, so that no folder stays open while those in it are read. */
static enum dl_rc add_folder(struct wk_file_list *list, const char *folder, uint32_t depth, struct dl_err *err)
{
    struct wk_file_list names = {0};
    DIR *open_folder = opendir(folder);
    if (open_folder == NULL) {
        return dl_err_errno(err, DL_EDENIED, errno, "data folder %s cannot be read", folder);
    }
    enum dl_rc rc = depth == WK_FOLDER_DEPTH_MAX
                        ? dl_err_set(err, DL_EINVAL, "data folder %s lies more than %d folders deep: name it itself",
                                     folder, WK_FOLDER_DEPTH_MAX)
                        : DL_OK;
    for (struct dirent *entry; rc == DL_OK && (entry = readdir(open_folder)) != NULL;) {
        char path[PATH_MAX];
        if (entry->d_name[0] == '.' || entry->d_name[0] == '_') {
            continue;
        }
        size_t length = strlen(folder);
        const char *slash = length > 0 && folder[length - 1] == '/' ? "" : "/";
        rc = snprintf(path, sizeof path, "%s%s%s", folder, slash, entry->d_name) < (int)sizeof path
                 ? append(&names, path, err)
                 : dl_err_set(err, DL_EINVAL, "a path below data folder %s is too long", folder);
    }
    closedir(open_folder);
    if (names.count > 0) {
        qsort(names.paths, names.count, sizeof *names.paths, by_bytes);
    }
    for (uint32_t i = 0; rc == DL_OK && i < names.count; i++) {
        rc = add_found(list, names.paths[i], depth + 1, err);
    }
    wk_file_list_release(&names);
    return rc;
}

static enum dl_rc add_found(struct wk_file_list *list, const char *path, uint32_t depth, struct dl_err *err)
{
    struct stat info;
    if (stat(path, &info) != 0) {
        return dl_err_errno(err, errno == ENOENT ? DL_ENOTFOUND : DL_EDENIED, errno, "data file %s cannot be read",
                            path);
    }
    if (S_ISDIR(info.st_mode)) {
        return add_folder(list, path, depth, err);
    }
    bool is_data = S_ISREG(info.st_mode) && info.st_size > 0 && !is_left_over(name_of(path)) && !is_beside(path);
    return is_data ? append(list, path, err) : DL_OK;
}

/* --- notes beside data --- */

static bool is_note(const char *path, bool beside_tokens)
{
    static const struct {
        const char *begin, *end;
        bool may_be_text; /* Such files may have documents in them, so that only tokens tell them from data. */
    } notes[] = {{"readme", "", false}, {"license", "", false}, {"", ".md", false},  {"", ".py", false},
                 {"", ".json", true},   {"", ".pkl", true},     {"", ".yaml", true}, {"", ".yml", true}};
    const char *name = name_of(path);
    size_t length = strlen(name);
    for (size_t i = 0; i < DL_COUNT_OF(notes); i++) {
        size_t end = strlen(notes[i].end);
        if (strncasecmp(name, notes[i].begin, strlen(notes[i].begin)) == 0 && length >= end &&
            strcasecmp(name + length - end, notes[i].end) == 0 && (beside_tokens || !notes[i].may_be_text)) {
            return true;
        }
    }
    return false;
}

/* Whether the file that `path` was packed from, or unpacked to, is among the `count` paths before it: programs such as
 * zstd keep both. In the order of names only paths that begin like it stand between the two. */
static bool is_packed_copy(const char *path, char *const *before, uint32_t count)
{
    char unpacked[PATH_MAX];
    wk_name_unpacked(path, unpacked);
    size_t length = strlen(unpacked);
    if (path[length] == 0) {
        return false;
    }
    while (count > 0 && strncmp(before[count - 1], unpacked, length) == 0) {
        if (before[--count][length] == 0) {
            return true;
        }
    }
    return false;
}

/* What a folder or pattern has found from `first` on: beside files that are named as tokens or JSON lines, a README or
 * a script is none of the data. Nor is a second, packed copy of a file. */
static void drop_others(struct wk_file_list *list, uint32_t first)
{
    bool has[] = {[WK_NAMED_OTHER] = false, [WK_NAMED_TOKENS] = false, [WK_NAMED_LINES] = false};
    uint32_t kept = first;
    for (uint32_t i = first; i < list->count; i++) {
        has[wk_named_as(list->paths[i])] = true;
    }
    for (uint32_t i = first; i < list->count; i++) {
        bool is_noted = (has[WK_NAMED_TOKENS] || has[WK_NAMED_LINES]) && is_note(list->paths[i], has[WK_NAMED_TOKENS]);
        if (is_noted || is_packed_copy(list->paths[i], list->paths + first, kept - first)) {
            free(list->paths[i]);
        } else {
            list->paths[kept++] = list->paths[i];
        }
    }
    list->count = kept;
}

/* --- one path --- */

/* A path that exists stands for itself, and so do the leading folders of a pattern. They include the manifest's folder,
 * whose name was never meant as a pattern. */
static char *escape_existing_folders(const char *pattern)
{
    char folder[PATH_MAX];
    size_t literal = 0;
    for (const char *slash = strchr(pattern, '/'); slash != NULL; slash = strchr(slash + 1, '/')) {
        snprintf(folder, sizeof folder, "%.*s", (int)(slash + 1 - pattern), pattern);
        literal = access(folder, F_OK) == 0 ? (size_t)(slash - pattern) : literal;
    }
    struct dl_buf escaped;
    dl_buf_init(&escaped, 2 * PATH_MAX);
    dl_pattern_literal(pattern, literal, &escaped);
    dl_buf_puts(&escaped, pattern + literal);
    return dl_buf_take(&escaped);
}

static enum dl_rc add_pattern(struct wk_file_list *list, const char *pattern, struct dl_err *err)
{
    glob_t found = {0};
    DL_AUTO_FREE char *escaped = escape_existing_folders(pattern);
    int code = escaped != NULL ? glob(escaped, GLOB_NOSORT, NULL, &found) : GLOB_NOSPACE;
    enum dl_rc rc = code == 0 ? DL_OK
                    : code == GLOB_NOSPACE
                        ? dl_err_set(err, DL_ENOMEM, "no memory for the files that match %s", pattern)
                        : dl_err_set(err, DL_ENOTFOUND, "no data file matches %s; check spec.training.data", pattern);
    if (rc == DL_OK) {
        qsort(found.gl_pathv, found.gl_pathc, sizeof *found.gl_pathv, by_bytes);
    }
    for (size_t i = 0; rc == DL_OK && i < found.gl_pathc; i++) {
        rc = add_found(list, found.gl_pathv[i], 0, err);
    }
    globfree(&found);
    return rc;
}

static enum dl_rc add_path(struct wk_file_list *list, const char *path, struct dl_err *err)
{
    struct stat info;
    uint32_t before = list->count;
    bool is_there = stat(path, &info) == 0;
    if (is_there && !S_ISDIR(info.st_mode)) {
        return append(list, path, err); /* Named by itself: if it is of no use, whoever opens it says so. */
    }
    if (!is_there && strpbrk(path, "*?[") == NULL) {
        return append(list, path, err);
    }
    enum dl_rc rc = is_there ? add_folder(list, path, 0, err) : add_pattern(list, path, err);
    drop_others(list, before);
    return rc == DL_OK && list->count == before
               ? dl_err_set(err, DL_ENOTFOUND, "there is no data file in %s; check spec.training.data", path)
               : rc;
}

/* --- each file once --- */

struct seen { /* By device and inode: "./a", "a" and a link to it are one file. */
    dev_t device;
    ino_t inode;
    uint32_t index; /* UINT32_MAX: in the other list. */
};

/* The same file: the one to be kept first. */
static int by_file_then_place(const void *a, const void *b)
{
    const struct seen *left = a, *right = b;
    uint32_t l = left->index + 1, r = right->index + 1; /* The other list's come first. */
    return left->device != right->device ? (left->device < right->device ? -1 : 1)
           : left->inode != right->inode ? (left->inode < right->inode ? -1 : 1)
           : l < r                       ? -1
                                         : l > r;
}

/* What is not there is left out: whoever opens it says so. */
static size_t see(struct seen *all, size_t count, const char *path, uint32_t index)
{
    struct stat info;
    if (stat(path, &info) != 0) {
        return count;
    }
    all[count] = (struct seen){info.st_dev, info.st_ino, index};
    return count + 1;
}

static enum dl_rc drop_repeats(struct wk_file_list *list, const struct wk_file_list *others, struct dl_err *err)
{
    uint32_t other_count = others != NULL ? others->count : 0, kept = 0;
    size_t count = 0;
    DL_AUTO_FREE struct seen *all = calloc((size_t)list->count + other_count + 1, sizeof *all);
    if (all == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the list of data files");
    }
    for (uint32_t i = 0; i < list->count; i++) {
        count = see(all, count, list->paths[i], i);
    }
    for (uint32_t i = 0; i < other_count; i++) {
        count = see(all, count, others->paths[i], UINT32_MAX);
    }
    qsort(all, count, sizeof *all, by_file_then_place);
    for (size_t i = 1; i < count; i++) {
        bool is_repeat = all[i].device == all[i - 1].device && all[i].inode == all[i - 1].inode;
        if (is_repeat && all[i].index != UINT32_MAX) {
            free(dl_take(list->paths[all[i].index]));
        }
    }
    for (uint32_t i = 0; i < list->count; i++) {
        if (list->paths[i] != NULL) {
            list->paths[kept++] = list->paths[i];
        }
    }
    list->count = kept;
    return DL_OK;
}

enum dl_rc wk_file_list_add(struct wk_file_list *list, const struct dl_path_list *paths,
                            const struct wk_file_list *others, struct dl_err *err)
{
    enum dl_rc rc = DL_OK;
    for (uint32_t i = 0; rc == DL_OK && i < paths->count; i++) {
        rc = add_path(list, paths->items[i], err);
    }
    rc = rc == DL_OK ? drop_repeats(list, others, err) : rc;
    return rc == DL_OK && list->count > WK_FILES_MAX ? too_many(err) : rc;
}
