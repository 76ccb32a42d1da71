/* Reads and writes the labels of exports, and makes room for an export in a local folder (see export_folder.h). */
#include "common/export_folder.h"

#include <dirent.h>
#include <errno.h>
#include <fnmatch.h>
#include <inttypes.h>
#include <signal.h>
#include <string.h>
#include <sys/stat.h>

#include "common/artifacts.h"
#include "common/clock.h"
#include "common/env.h"
#include "common/mem.h"
#include "common/os/atomic_file.h"
#include "common/os/file.h"
#include "common/os/folder.h"
#include "common/tensor/layout.h"
#include "common/tensor/safetensors.h"
#include "common/text/json.h"

#define LIST_BYTES_MAX (64u << 10)

enum dl_export_policy dl_export_policy_of_environment(void)
{
    const char *value = getenv(DL_ENV_EXPORT_FOLDER);
    if (value != NULL && strcmp(value, "shared") == 0) {
        return DL_EXPORT_SHARED;
    }
    return value != NULL && strcmp(value, "owned") == 0 ? DL_EXPORT_OWNED : DL_EXPORT_EXCLUSIVE;
}

enum dl_export_step dl_export_decide(const struct dl_export_label *found, uint64_t run, enum dl_export_policy policy)
{
    if (found->run == run) {
        return DL_EXPORT_WRITE;
    }
    if (policy == DL_EXPORT_EXCLUSIVE) {
        return DL_EXPORT_REFUSE;
    }
    return policy == DL_EXPORT_SHARED && found->is_finished ? DL_EXPORT_USE_SUBFOLDER : DL_EXPORT_MOVE_THEIRS;
}

bool dl_export_is_weights(const char *name)
{
    return fnmatch("model*.safetensors", name, FNM_PATHNAME) == 0;
}

/* Returns the suffix of a path that stays in the folder, and out of the subfolders that are not the model's. NULL:
 * it is no such path. */
static const char *safe_suffix(const char *name)
{
    static const char letters[] = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-/";
    const char *dot = strrchr(name, '.');
    size_t length = strspn(name, letters);
    bool is_nested = strchr(name, '/') != NULL;
    bool is_reserved =
        fnmatch(DL_ARTIFACTS_FOLDER "/*", name, 0) == 0 || fnmatch(DL_EXPORT_SUBFOLDER "*/*", name, 0) == 0;
    bool is_plain = name[0] != '.' && name[0] != '/' && strstr(name, "/.") == NULL && strstr(name, "//") == NULL;
    bool fits = length < (is_nested ? DL_EXPORT_PATH_MAX : DL_TENSOR_NAME_MAX) && name[length] == 0;
    return dot != NULL && is_plain && fits && !is_reserved ? dot + 1 : NULL;
}

bool dl_export_is_data_file(const char *name)
{
    char listed[DL_TENSOR_NAME_MAX + 2];
    const char *suffix = safe_suffix(name);
    if (suffix == NULL) {
        return false;
    }
    snprintf(listed, sizeof listed, ",%s,", suffix);
    return strstr("," DL_EXPORT_DATA_SUFFIXES ",", listed) != NULL && strstr(name, ".index.") == NULL;
}

bool dl_export_is_saved_weights(const char *name)
{
    const char *suffix = safe_suffix(name);
    return suffix != NULL && strcmp(suffix, "safetensors") == 0 && !dl_export_is_weights(name);
}

bool dl_export_is_nested(const char *name)
{
    return strchr(name, '/') != NULL && (dl_export_is_data_file(name) || dl_export_is_saved_weights(name));
}

const char *dl_export_subfolder(uint64_t run, char out[DL_EXPORT_SUBFOLDER_MAX])
{
    snprintf(out, DL_EXPORT_SUBFOLDER_MAX, DL_EXPORT_SUBFOLDER "%" PRIu64, run);
    return out;
}

/* --- lists --- */

const char *dl_export_next_file(char **text, uint32_t *checksum)
{
    for (char *line, *end = NULL; (line = strsep(text, "\n")) != NULL;) {
        *checksum = (uint32_t)strtoul(line, &end, 16);
        if (end == line + DL_EXPORT_CHECKSUM_DIGITS && *end == ' ' && dl_export_is_data_file(end + 1)) {
            return end + 1;
        }
    }
    return NULL;
}

const char *dl_export_next_saved_weights(char **text)
{
    const char *line;
    while ((line = strsep(text, "\n")) != NULL && (line[0] == 0 || strstr(line, "..") != NULL)) {
    }
    return line;
}

void dl_export_list_nested(const char *folder, struct dl_buf *names)
{
    static const char *const lists[] = {DL_EXPORT_FILES_LIST, DL_EXPORT_SAVED_WEIGHTS_LIST};
    for (size_t i = 0; i < DL_COUNT_OF(lists); i++) {
        char path[PATH_MAX];
        struct dl_err ignored;
        DL_AUTO_FREE char *text = NULL;
        size_t size = 0;
        uint32_t checksum = 0;
        dl_path_join(folder, lists[i], path);
        char *rest = dl_file_read(path, LIST_BYTES_MAX, &text, &size, &ignored) == DL_OK ? text : NULL;
        const char *name;
        while ((name = i == 0 ? dl_export_next_file(&rest, &checksum) : dl_export_next_saved_weights(&rest)) != NULL) {
            if (dl_export_is_nested(name) && access(dl_path_join(folder, name, path), F_OK) == 0) {
                dl_buf_append(names, name, strlen(name) + 1);
            }
        }
    }
}

/* --- labels --- */

bool dl_export_label_parse(const char *text, struct dl_export_label *out)
{
    struct dl_err ignored;
    cJSON *root = NULL;
    if (dl_json_parse(text, strlen(text), &root, &ignored) != DL_OK) {
        return false;
    }
    *out = (struct dl_export_label){.run = strtoull(dl_json_text(root, "run", ""), NULL, 10),
                                    .tokens = dl_json_u64(root, "tokens", 0),
                                    .round_budget = dl_json_u64(root, "roundBudget", 0),
                                    .is_finished = dl_json_bool(root, "finished", true)};
    out->token_budget = dl_json_u64(root, "tokenBudget", out->tokens); /* Labels up to 0.8.0 have no budgets. */
    snprintf(out->job, sizeof out->job, "%s", dl_json_text(root, "job", ""));
    cJSON_Delete(root);
    return out->run != 0;
}

bool dl_export_label_read(const char *folder, struct dl_export_label *out)
{
    char path[PATH_MAX];
    struct dl_err ignored;
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    dl_path_join(folder, DL_EXPORT_LABEL, path);
    return dl_file_read(path, DL_EXPORT_LABEL_BYTES_MAX, &text, &size, &ignored) == DL_OK &&
           dl_export_label_parse(text, out);
}

enum dl_rc dl_export_label_write(const char *folder, const struct dl_export_label *label, struct dl_err *err)
{
    char path[PATH_MAX], run[24];
    struct dl_json_out out;
    if (label->run == 0) {
        return DL_OK;
    }
    snprintf(run, sizeof run, "%" PRIu64, label->run); /* A string, since jq and JavaScript would round the number. */
    dl_json_out_init(&out);
    dl_json_object_begin(&out, NULL);
    dl_json_put_text(&out, "job", label->job);
    dl_json_put_text(&out, "run", run);
    dl_json_put_u64(&out, "tokens", label->tokens);
    dl_json_put_u64(&out, "tokenBudget", label->token_budget);
    dl_json_put_u64(&out, "roundBudget", label->round_budget);
    dl_json_put_bool(&out, "finished", label->is_finished);
    dl_json_object_end(&out);
    DL_AUTO_FREE char *text = dl_json_finish(&out);
    return text == NULL ? dl_err_set(err, DL_ENOMEM, "no memory for the label of %s", folder)
                        : dl_atomic_file_put(dl_path_join(folder, DL_EXPORT_LABEL, path), text, strlen(text), err);
}

/* --- folders --- */

bool dl_export_folder_has_config(const char *folder)
{
    char path[PATH_MAX];
    struct dl_export_label label;
    return dl_export_label_read(folder, &label) && label.tokens > 0 &&
           access(dl_path_join(folder, "config.json", path), F_OK) == 0;
}

/* Finds a file with weights. `*modified_ns` stays 0 if there is none. */
static enum dl_rc find_weights(const char *folder, char path[PATH_MAX], uint64_t *modified_ns, struct dl_err *err)
{
    DIR *listing = opendir(folder);
    if (listing == NULL) {
        return dl_err_errno(err, dl_file_rc(errno), errno, "reading the folder %s", folder);
    }
    for (const struct dirent *entry; *modified_ns == 0 && (entry = readdir(listing)) != NULL;) {
        struct stat info;
        if (dl_export_is_weights(entry->d_name) && stat(dl_path_join(folder, entry->d_name, path), &info) == 0 &&
            S_ISREG(info.st_mode)) {
            *modified_ns = (uint64_t)DL_MAX(info.st_mtim.tv_sec * DL_NS_PER_SECOND + info.st_mtim.tv_nsec, 1L);
        }
    }
    closedir(listing);
    return DL_OK;
}

/* Whether weights without a label look like the job's: diloco-export names it, and the evaluator leaves its log. */
static bool is_of_job(const char *folder, const char *weights, const char *job)
{
    char path[PATH_MAX];
    struct dl_err ignored;
    struct dl_safetensors *file = NULL;
    const char *name =
        dl_safetensors_open(weights, &file, &ignored) == DL_OK ? dl_safetensors_metadata(file, "job") : NULL;
    bool is =
        name != NULL ? strcmp(name, job) == 0 : access(dl_path_join(folder, "evaluations.jsonl", path), F_OK) == 0;
    dl_safetensors_close(file);
    return is;
}

/* Describes what the folder holds. An empty folder counts as ours. */
static enum dl_rc inspect(const char *folder, const struct dl_export_label *ours, enum dl_export_policy policy,
                          struct dl_export_label *found, struct dl_err *err)
{
    char weights[PATH_MAX];
    uint64_t modified_ns = 0;
    enum dl_rc rc = find_weights(folder, weights, &modified_ns, err);
    bool has_weights = modified_ns != 0, is_exclusive = policy == DL_EXPORT_EXCLUSIVE;
    if (dl_export_label_read(folder, found) && (has_weights || !is_exclusive)) {
        found->is_finished = found->is_finished && has_weights;
        return rc;
    }
    /* Earlier versions and training scripts write no label. A run's id is its start time, so older weights cannot be
     * its own. Their time then stands in for their run's id. */
    bool is_ours =
        !has_weights || (modified_ns > ours->run && (!is_exclusive || is_of_job(folder, weights, ours->job)));
    *found = (struct dl_export_label){.run = is_ours ? ours->run : modified_ns, .is_finished = true};
    return rc;
}

static enum dl_rc move_file(const char *folder, const char *name, const char *target, struct dl_err *err)
{
    char from[PATH_MAX], to[PATH_MAX];
    struct stat info;
    bool is_file = lstat(dl_path_join(folder, name, from), &info) == 0 && !S_ISDIR(info.st_mode);
    return !is_file || rename(from, dl_path_join(target, name, to)) == 0
               ? DL_OK
               : dl_err_errno(err, dl_file_rc(errno), errno, "moving %s to %s", from, target);
}

static enum dl_rc make_folder(const char *path, struct dl_err *err)
{
    return dl_make_folders(path, 0755) == 0 ? DL_OK : dl_err_errno(err, DL_EIO, errno, "making the folder %s", path);
}

enum dl_rc dl_export_make_parent(const char *path, struct dl_err *err)
{
    char parent[PATH_MAX];
    const char *slash = strrchr(path, '/');
    snprintf(parent, sizeof parent, "%.*s", slash != NULL ? (int)(slash - path) : 0, path);
    return parent[0] != 0 ? make_folder(parent, err) : DL_OK;
}

static enum dl_rc move_nested(const char *folder, const char *target, struct dl_err *err)
{
    char path[PATH_MAX];
    struct dl_buf names;
    dl_buf_init(&names, 2 * LIST_BYTES_MAX);
    dl_export_list_nested(folder, &names);
    enum dl_rc rc = names.failed ? dl_err_set(err, DL_ENOMEM, "no memory for the files of %s", folder) : DL_OK;
    for (size_t at = 0; rc == DL_OK && at < names.size; at += strlen(names.data + at) + 1) {
        rc = dl_export_make_parent(dl_path_join(target, names.data + at, path), err);
        rc = rc == DL_OK ? move_file(folder, names.data + at, target, err) : rc;
    }
    dl_buf_release(&names);
    return rc;
}

/* The label moves last, so that the next writer completes an interrupted move. */
static enum dl_rc move_aside(const char *folder, uint64_t run, struct dl_err *err)
{
    char name[DL_EXPORT_SUBFOLDER_MAX], target[PATH_MAX];
    enum dl_rc rc = make_folder(dl_path_join(folder, dl_export_subfolder(run, name), target), err);
    rc = rc == DL_OK ? move_nested(folder, target, err) : rc;
    DIR *listing = rc == DL_OK ? opendir(folder) : NULL;
    if (listing == NULL) {
        return rc != DL_OK ? rc : dl_err_errno(err, dl_file_rc(errno), errno, "reading the folder %s", folder);
    }
    for (const struct dirent *entry; rc == DL_OK && (entry = readdir(listing)) != NULL;) {
        rc = strcmp(entry->d_name, DL_EXPORT_LABEL) != 0 ? move_file(folder, entry->d_name, target, err) : DL_OK;
    }
    closedir(listing);
    rc = rc == DL_OK ? move_file(folder, DL_EXPORT_LABEL, target, err) : rc;
    return rc == DL_OK ? dl_path_sync(target, err) : rc;
}

enum dl_rc dl_export_folder_claim(const char *folder, const struct dl_export_label *label, enum dl_export_policy policy,
                                  char out[PATH_MAX], struct dl_err *err)
{
    char name[DL_EXPORT_SUBFOLDER_MAX];
    struct dl_export_label found = {0};
    enum dl_rc rc = make_folder(folder, err);
    rc = rc == DL_OK ? inspect(folder, label, policy, &found, err) : rc;
    if (rc != DL_OK) {
        return rc;
    }
    snprintf(out, PATH_MAX, "%s", folder);
    switch (dl_export_decide(&found, label->run, policy)) {
    case DL_EXPORT_WRITE: break;
    case DL_EXPORT_MOVE_THEIRS: rc = move_aside(folder, found.run, err); break;
    case DL_EXPORT_USE_SUBFOLDER:
        rc = make_folder(dl_path_join(folder, dl_export_subfolder(label->run, name), out), err);
        break;
    case DL_EXPORT_REFUSE:
        return dl_err_set(err, DL_EEXISTS, "%s holds the weights of another run: choose another folder, or remove them",
                          folder);
    }
    if (rc != DL_OK || (dl_export_label_read(out, &found) && found.run == label->run)) {
        return rc;
    }
    found = *label; /* Labeled now, so that the files of an interrupted export are known to be this run's. */
    found.tokens = 0;
    found.is_finished = false;
    return dl_export_label_write(out, &found, err);
}

/* A finished export may have an adapter's weights alone. */
static bool has_any_weights(const char *folder)
{
    DL_AUTO_DIR DIR *listing = opendir(folder);
    const struct dirent *entry = NULL;
    while (listing != NULL && (entry = readdir(listing)) != NULL && fnmatch("*.safetensors", entry->d_name, 0) != 0) {
    }
    return entry != NULL;
}

enum dl_rc dl_export_folder_spare_finished(char folder[PATH_MAX], const struct dl_export_label *label,
                                           enum dl_export_policy policy, struct dl_err *err)
{
    char beside[PATH_MAX];
    struct dl_export_label found;
    if (label->is_finished || !dl_export_label_read(folder, &found) || !found.is_finished || !has_any_weights(folder)) {
        return DL_OK;
    }
    if (policy == DL_EXPORT_EXCLUSIVE) {
        return dl_err_set(err, DL_EEXISTS,
                          "%s holds finished weights, and these are unfinished: choose another folder, or remove them",
                          folder);
    }
    return dl_export_folder_claim(dl_path_join(folder, DL_EXPORT_UNFINISHED, beside), label, DL_EXPORT_OWNED, folder,
                                  err);
}

void dl_export_folder_tidy(const char *folder)
{
    DL_AUTO_DIR DIR *listing = opendir(folder);
    for (const struct dirent *entry; listing != NULL && (entry = readdir(listing)) != NULL;) {
        const char *suffix = strstr(entry->d_name, ".safetensors.");
        char *end = NULL;
        long writer =
            suffix != NULL ? strtol(suffix + strlen(".safetensors."), &end, 10) : 0; /* As in atomic_file.c. */
        if (writer > 0 && writer <= INT_MAX && strcmp(end, ".tmp") == 0 && kill((pid_t)writer, 0) != 0 &&
            errno == ESRCH) {
            unlinkat(dirfd(listing), entry->d_name, 0);
        }
    }
}
