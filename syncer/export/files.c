/* Merges a model's described files into an export's folder (files.h). */
#include "syncer/export/files.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <string.h>
#include <sys/stat.h>
#include <zlib.h>

#include "common/clock.h"
#include "common/export_folder.h"
#include "common/log.h"
#include "common/mem.h"
#include "common/os/atomic_file.h"
#include "common/os/file.h"
#include "common/os/folder.h"

#define LIST_BYTES_MAX ((size_t)DL_DESCRIBED_FILES_MAX * (DL_EXPORT_CHECKSUM_DIGITS + 2 + DL_TENSOR_NAME_MAX))
#define EDITED_MAX 1000

struct target {
    const char *folder;
    bool had_export;
    struct dl_described_files before; /* Names and checksums from the folder's list. */
    struct dl_buf list;               /* The new list. */
};

/* `out` borrows from `text`, which is cut into lines. */
static void parse_list(char *text, struct dl_described_files *out)
{
    struct dl_described_file file = {0};
    while (out->count < DL_DESCRIBED_FILES_MAX && (file.name = dl_export_next_file(&text, &file.checksum)) != NULL) {
        out->items[out->count++] = file;
    }
}

/* DL_ENOTFOUND: there is no such file. */
static enum dl_rc checksum_of(const char *path, uint32_t *checksum, struct dl_err *err)
{
    DL_AUTO_FREE char *content = NULL;
    size_t size = 0;
    enum dl_rc rc = dl_file_read(path, DL_DESCRIBED_FILE_BYTES_MAX, &content, &size, err);
    *checksum = rc == DL_OK ? (uint32_t)crc32_z(0, (const uint8_t *)content, size) : 0;
    return rc;
}

static enum dl_rc set_aside(const char *path, struct dl_err *err)
{
    char kept[PATH_MAX + 16];
    snprintf(kept, sizeof kept, "%s.edited", path);
    for (int number = 2; access(kept, F_OK) == 0; number++) {
        if (number > EDITED_MAX) {
            return dl_err_set(err, DL_EEXISTS, "%s has too many edited copies: remove some", path);
        }
        snprintf(kept, sizeof kept, "%s.edited-%d", path, number);
    }
    if (rename(path, kept) != 0) {
        return dl_err_errno(err, dl_file_rc(errno), errno, "renaming %s", path);
    }
    dl_warn("%s does not describe the weights that were just exported, and may have your changes: it is now %s", path,
            kept);
    return DL_OK;
}

static enum dl_rc update_file(struct target *target, const struct dl_described_file *file, struct dl_err *err)
{
    char path[PATH_MAX];
    dl_path_join(target->folder, file->name, path);
    uLongf size = file->size;
    DL_AUTO_FREE uint8_t *content = malloc(size + 1);
    if (content == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory to write %s", path);
    }
    if (uncompress(content, &size, file->compressed.bytes, file->compressed.size) != Z_OK) {
        return dl_err_set(err, DL_ECORRUPT, "write %s: its content in the model description is damaged", path);
    }
    uint32_t wanted = (uint32_t)crc32_z(0, content, size), found = 0;
    const struct dl_described_file *before = dl_described_files_find(&target->before, file->name);
    dl_buf_printf(&target->list, "%08" PRIx32 " %s\n", wanted, file->name);
    enum dl_rc rc = checksum_of(path, &found, err);
    bool is_scripts = !target->had_export && strcmp(file->name, SY_ADAPTER_CONFIG) != 0;
    if (rc == DL_OK && (found == wanted || (before != NULL ? before->checksum == wanted : is_scripts))) {
        return DL_OK;
    }
    if (rc == DL_OK && (before == NULL || found != before->checksum)) {
        rc = set_aside(path, err);
    }
    rc = rc == DL_OK || rc == DL_ENOTFOUND ? dl_export_make_parent(path, err) : rc;
    return rc == DL_OK ? dl_atomic_file_put(path, content, size, err) : rc;
}

/* For a file of the earlier export that this one cannot write. `file` is NULL, or was too large to include. */
static enum dl_rc retire_file(struct target *target, const struct dl_described_file *before,
                              const struct dl_described_file *file, struct dl_err *err)
{
    if (file != NULL && (file->checksum == before->checksum || file->checksum == 0)) {
        dl_buf_printf(&target->list, "%08" PRIx32 " %s\n", before->checksum, before->name);
        return DL_OK;
    }
    char path[PATH_MAX];
    uint32_t found = 0;
    enum dl_rc rc = checksum_of(dl_path_join(target->folder, before->name, path), &found, err);
    if (rc != DL_OK) {
        return rc == DL_ENOTFOUND ? DL_OK : rc;
    }
    if (found != before->checksum) {
        return set_aside(path, err);
    }
    return unlink(path) == 0 ? DL_OK : dl_err_errno(err, dl_file_rc(errno), errno, "removing %s", path);
}

static enum dl_rc merge_files(struct target *target, const struct dl_described_files *files, struct dl_err *err)
{
    enum dl_rc rc = DL_OK;
    for (uint32_t i = 0; rc == DL_OK && i < files->count; i++) {
        const struct dl_described_file *file = &files->items[i];
        if (!dl_export_is_data_file(file->name)) {
            dl_warn("the model's file %.128s is not exported: only configuration and tokenizer data are", file->name);
        } else if (file->compressed.size > 0) {
            rc = update_file(target, file, err);
        }
    }
    for (uint32_t i = 0; rc == DL_OK && i < target->before.count; i++) {
        const struct dl_described_file *file = dl_described_files_find(files, target->before.items[i].name);
        if (file == NULL || file->compressed.size == 0) {
            rc = retire_file(target, &target->before.items[i], file, err);
        }
    }
    return rc;
}

/* The list is written last. After an interruption, the files that were replaced equal the wanted ones. */
enum dl_rc sy_export_files(const struct dl_described_files *files, const char *folder, bool had_export,
                           struct dl_err *err)
{
    char path[PATH_MAX];
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    enum dl_rc rc = dl_file_read(dl_path_join(folder, DL_EXPORT_FILES_LIST, path), LIST_BYTES_MAX, &text, &size, err);
    if (rc != DL_OK && rc != DL_ENOTFOUND) {
        return rc;
    }
    struct target target = {.folder = folder, .had_export = had_export};
    parse_list(text, &target.before);
    dl_buf_init(&target.list, 2 * LIST_BYTES_MAX);
    rc = merge_files(&target, files, err);
    if (rc == DL_OK && (text != NULL || target.list.size > 0)) {
        rc = target.list.failed ? dl_err_set(err, DL_ENOMEM, "no memory to write %s", path)
                                : dl_atomic_file_put(path, target.list.data, target.list.size, err);
    }
    dl_buf_release(&target.list);
    return rc;
}

/* --- weights that learners have saved ----------------------------------------------------------------------------- */

/* 0: there is no such file. */
static int64_t modified_ns(const char *path)
{
    struct stat info;
    return lstat(path, &info) == 0 && S_ISREG(info.st_mode)
               ? info.st_mtim.tv_sec * DL_NS_PER_SECOND + info.st_mtim.tv_nsec
               : 0;
}

enum dl_rc sy_export_retire_saved_weights(const char *folder, struct dl_err *err)
{
    char path[PATH_MAX], retired[PATH_MAX + 16];
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    int64_t label_ns = modified_ns(dl_path_join(folder, DL_EXPORT_LABEL, path));
    enum dl_rc rc =
        dl_file_read(dl_path_join(folder, DL_EXPORT_SAVED_WEIGHTS_LIST, path), LIST_BYTES_MAX, &text, &size, err);
    if (rc != DL_OK) {
        return rc == DL_ENOTFOUND ? DL_OK : rc;
    }
    char *rest = text;
    for (const char *name; (name = dl_export_next_saved_weights(&rest)) != NULL;) {
        int64_t saved_ns = modified_ns(dl_path_join(folder, name, path));
        if (saved_ns == 0 || saved_ns >= label_ns) {
            continue;
        }
        snprintf(retired, sizeof retired, "%s.outdated", path);
        if (rename(path, retired) != 0) {
            return dl_err_errno(err, dl_file_rc(errno), errno, "renaming %s", path);
        }
        dl_warn(
            "%s has other weights than were just exported, and is now %s. Learners save it again when the run ends; "
            "until then, model.safetensors has the trained tensors under the names of the state dict",
            path, retired);
    }
    return DL_OK;
}

static bool is_listed(const char *folder, const char *name)
{
    char path[PATH_MAX];
    struct dl_err ignored;
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    dl_path_join(folder, DL_EXPORT_SAVED_WEIGHTS_LIST, path);
    char *rest = dl_file_read(path, LIST_BYTES_MAX, &text, &size, &ignored) == DL_OK ? text : NULL;
    const char *listed;
    while ((listed = dl_export_next_saved_weights(&rest)) != NULL && strcmp(listed, name) != 0) {
    }
    return listed != NULL;
}

enum dl_rc sy_export_spare_foreign_weights(const char *folder, const char *name, struct dl_err *err)
{
    char path[PATH_MAX];
    struct dl_err ignored;
    struct dl_export_label label;
    struct dl_safetensors *file = NULL;
    if (access(dl_path_join(folder, name, path), F_OK) != 0 || is_listed(folder, name)) {
        return dl_export_make_parent(path, err);
    }
    const char *job = dl_safetensors_open(path, &file, &ignored) == DL_OK ? dl_safetensors_metadata(file, "job") : NULL;
    bool is_ours =
        job != NULL && dl_export_label_read(folder, &label) && label.tokens > 0 && strcmp(job, label.job) == 0;
    dl_safetensors_close(file);
    return is_ours ? DL_OK : set_aside(path, err);
}

/* Learners may append to the list at the same time. */
enum dl_rc sy_export_claim_saved_weights(const char *folder, const char *name, struct dl_err *err)
{
    char path[PATH_MAX];
    enum dl_rc rc = sy_export_spare_foreign_weights(folder, name, err);
    if (rc != DL_OK || is_listed(folder, name)) {
        return rc;
    }
    dl_path_join(folder, DL_EXPORT_SAVED_WEIGHTS_LIST, path);
    DL_AUTO_FD int fd = open(path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0666);
    return fd >= 0 && dprintf(fd, "%s\n", name) > 0 ? DL_OK
                                                    : dl_err_errno(err, dl_file_rc(errno), errno, "writing %s", path);
}

/* --- files of another export -------------------------------------------------------------------------------------- */

bool sy_export_is_model_file(const char *name)
{
    return dl_export_is_data_file(name) && strcmp(name, DL_EXPORT_LABEL) != 0;
}

/* The caller frees out->compressed, also after an error. */
static enum dl_rc describe_file(const char *folder, const char *name, struct dl_described_file *out, struct dl_err *err)
{
    char path[PATH_MAX];
    DL_AUTO_FREE char *content = NULL;
    size_t size = 0;
    *out = (struct dl_described_file){.name = name};
    enum dl_rc rc = dl_file_read(dl_path_join(folder, name, path), DL_DESCRIBED_FILE_BYTES_MAX, &content, &size, err);
    if (rc != DL_OK) {
        return rc;
    }
    uLongf bytes = compressBound(size);
    uint8_t *stored = malloc(bytes);
    bool is_made = stored != NULL && compress2(stored, &bytes, (uint8_t *)content, size, Z_NO_COMPRESSION) == Z_OK;
    out->size = size;
    out->compressed = (struct dl_bytes_view){stored, bytes};
    return is_made ? DL_OK : dl_err_set(err, DL_ENOMEM, "no memory to copy %s", path);
}

enum dl_rc sy_export_files_copy(const char *from, const struct dl_buf *names, const char *folder, bool had_export,
                                struct dl_err *err)
{
    struct dl_described_files files = {0};
    enum dl_rc rc = DL_OK;
    for (size_t at = 0; rc == DL_OK && at < names->size; at += strlen(names->data + at) + 1) {
        if (dl_export_is_saved_weights(names->data + at)) { /* The caller moves it into the folder next. */
            rc = sy_export_spare_foreign_weights(folder, names->data + at, err);
        } else if (sy_export_is_model_file(names->data + at)) {
            rc = files.count < DL_DESCRIBED_FILES_MAX
                     ? describe_file(from, names->data + at, &files.items[files.count++], err)
                     : dl_err_set(err, DL_EFULL, "the export has more than %d data files", DL_DESCRIBED_FILES_MAX);
        }
    }
    rc = rc == DL_OK ? sy_export_files(&files, folder, had_export, err) : rc;
    for (uint32_t i = 0; i < files.count; i++) {
        free((void *)files.items[i].compressed.bytes);
    }
    return rc;
}
