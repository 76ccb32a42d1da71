/* Copies artifacts into an export without touching a user's or another run's files (see artifacts.h). */
#include "syncer/export/artifacts.h"

#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "common/clock.h"
#include "common/export_folder.h"
#include "common/mem.h"
#include "common/os/atomic_file.h"
#include "common/os/file.h"
#include "common/os/folder.h"
#include "syncer/artifacts/copies.h"

#define RUN_FILE DL_ARTIFACTS_FOLDER "/" DL_ARTIFACTS_RUN_FILE
#define PARTIAL_FILE ".partial"
#define PASSES_MAX 4 /* Each copies what has changed during the one before, so that the export shows one instant. */

static enum dl_rc move_aside(const char *out, uint64_t run, struct dl_err *err)
{
    char name[DL_EXPORT_SUBFOLDER_MAX], path[PATH_MAX], target[PATH_MAX];
    dl_path_join(out, dl_export_subfolder(run, name), path);
    enum dl_rc rc = sy_artifact_make_path(path, DL_ARTIFACTS_FOLDER, target, err);
    if (rc == DL_OK && rename(dl_path_join(out, DL_ARTIFACTS_FOLDER, path), target) != 0) {
        return dl_err_errno(err, dl_file_rc(errno), errno, "moving another run's %s to %s", path, target);
    }
    return rc;
}

/* DL_EEXISTS: the folder is the user's. DL_AGAIN: there is none, and none is needed. */
static enum dl_rc claim(const char *out, uint64_t run, bool is_needed, struct dl_err *err)
{
    char path[PATH_MAX], found[24], ours[24];
    snprintf(ours, sizeof ours, "%" PRIu64, run);
    if (strcmp(dl_file_peek(AT_FDCWD, dl_path_join(out, RUN_FILE, path), found, sizeof found), ours) == 0) {
        return DL_OK;
    }
    enum dl_rc rc = found[0] != 0 ? move_aside(out, strtoull(found, NULL, 10), err) : DL_OK;
    if (rc != DL_OK || !is_needed) {
        return rc != DL_OK ? rc : DL_AGAIN;
    }
    if (rmdir(dl_path_join(out, DL_ARTIFACTS_FOLDER, path)) != 0 && errno != ENOENT) {
        return dl_err_set(err, DL_EEXISTS, "%s is not from an export: choose another folder", path);
    }
    rc = sy_artifact_make_path(out, RUN_FILE, path, err);
    return rc == DL_OK ? dl_atomic_file_put(path, ours, strlen(ours), err) : rc;
}

/* Whether the export's file is still the one that an earlier export put there. */
static bool is_intact(const struct sy_folder *export, const struct sy_entry *entry)
{
    char path[PATH_MAX], hash[SY_HASH_TEXT_MAX];
    uint64_t version = sy_artifact_version_at(sy_folder_path(export, entry->name, path));
    if (version == 0 || version == entry->version) {
        return version != 0;
    }
    DL_AUTO_FD int fd = open(path, O_RDONLY | O_CLOEXEC); /* The export may have been copied. */
    return fd >= 0 && (uint64_t)lseek(fd, 0, SEEK_END) == entry->size &&
           sy_file_hash(fd, entry->size, -1, hash, NULL) == DL_OK && strcmp(hash, entry->hash) == 0;
}

static bool is_changing(const struct sy_index *source, const char *name)
{
    const struct sy_entry *refusal = sy_index_find(source, SY_ENTRY_REFUSED, name);
    return refusal != NULL && strcmp(refusal->reason, SY_CHANGING) == 0;
}

/* Users publish a model's folder, and a log has whatever a script has printed. */
static bool is_log(const struct sy_entry *entry)
{
    return (SY_AREAS_OF_LOGS >> sy_area_of(entry->name) & 1) != 0;
}

static bool has_files(const struct sy_index *index)
{
    for (uint32_t i = 0; i < index->count; i++) {
        if (!index->entries[i].is_gone && !is_log(&index->entries[i])) {
            return true;
        }
    }
    return false;
}

/* An earlier copy of a result that the job lacks stays, since it may be the only one. */
static void remove_stale(const struct sy_index *source, struct sy_folder *export, FILE *warnings)
{
    for (uint32_t i = 0; i < export->index.count; i++) {
        struct sy_entry entry = export->index.entries[i];
        struct dl_err err;
        if (!sy_entry_is_file(&entry) ||
            (!is_log(&entry) && sy_index_find(source, SY_ENTRY_FILE, entry.name) != NULL) ||
            sy_index_find(source, SY_ENTRY_LOST, entry.name) != NULL || is_changing(source, entry.name)) {
            continue;
        }
        enum dl_rc rc = DL_OK;
        if (!is_intact(export, &entry)) { /* It is the user's now. */
            entry.is_gone = true;
            sy_index_put(&export->index, &entry);
        } else if (sy_index_slot(source, SY_ENTRY_FILE, entry.name) == NULL && source->gone < DL_ARTIFACTS_FILES_MAX &&
                   sy_area_of(entry.name) == SY_AREA_RESULTS && strcmp(entry.writer, SY_WRITER_SCAN) != 0) {
            rc = dl_err_set(&err, DL_EGONE, "the job has lost it");
        } else {
            rc = sy_folder_remove(export, entry, 0, &err);
        }
        if (rc != DL_OK && warnings != NULL) {
            fprintf(warnings, "warning: %s is from an earlier export: %s\n", entry.name, err.text);
        }
    }
}

static enum dl_rc copy_file(struct sy_folder *source, struct sy_folder *export, struct sy_entry entry,
                            struct dl_err *err)
{
    char partial[PATH_MAX], name[SY_ARTIFACT_NAME_MAX];
    const struct sy_entry *earlier = sy_index_find(&export->index, SY_ENTRY_FILE, entry.name);
    if (earlier != NULL && strcmp(earlier->hash, entry.hash) == 0 && is_intact(export, earlier)) {
        entry.version = earlier->version;
        entry.reason[0] = earlier->reason[0] != 0 ? entry.reason[0] : 0;
        sy_index_put(&export->index, &entry);
        return DL_OK;
    }
    memcpy(name, entry.name, sizeof name);
    enum dl_rc rc = sy_folder_copy(source, name, dl_path_join(export->path, PARTIAL_FILE, partial), &entry, err);
    if (rc == DL_OK && entry.reason[0] != 0 &&
        strcmp(entry.writer, SY_WRITER_SCAN) == 0) { /* A pod checks this itself. */
        rc = sy_file_check_unfinished(partial, &entry, earlier, err);
    }
    rc = rc == DL_OK ? sy_folder_place(export, partial, entry, true, err) : rc;
    unlink(partial);
    return rc;
}

/* The export's index also says what it lacks, for whoever downloads it later. */
static void copy_problems(const struct sy_index *source, struct sy_index *export)
{
    for (uint32_t i = 0; i < export->count; i++) {
        struct sy_entry entry = export->entries[i];
        if (entry.kind != SY_ENTRY_FILE && !entry.is_gone) {
            entry.is_gone = true;
            sy_index_put(export, &entry);
        }
    }
    for (uint32_t i = 0; i < source->count; i++) {
        const struct sy_entry *entry = &source->entries[i];
        if (entry->kind != SY_ENTRY_FILE ? !entry->is_gone
                                         : entry->is_gone && sy_index_find(export, entry->kind, entry->name) == NULL) {
            sy_index_put(export, entry);
        }
    }
}

/* Exports of 0.4.0 kept no index, so nothing shows whether such a file is theirs or the user's. */
static void name_leftovers(const struct sy_folder *export, FILE *warnings)
{
    SY_AUTO_ARTIFACTS files = {0};
    uint32_t count = 0;
    if (sy_artifacts_list(export->path, 1u << SY_AREA_RESULTS, &files, NULL) != DL_OK) {
        return;
    }
    for (uint32_t i = 0; i < files.count && count < SY_WARNINGS_MAX; i++) {
        if (sy_index_find(&export->index, SY_ENTRY_FILE, files.items[i].name) == NULL) {
            fprintf(warnings, "warning: %s was already in the folder, and is none of the job's current results\n",
                    files.items[i].name);
            count++;
        }
    }
}

static void copy_files(struct sy_folder *source, struct sy_folder *export)
{
    remove_stale(&source->index, export, NULL);
    for (uint32_t i = 0; i < source->index.count; i++) {
        struct sy_entry entry = source->index.entries[i];
        struct dl_err failure;
        if (sy_entry_is_file(&entry) && !is_log(&entry) && copy_file(source, export, entry, &failure) != DL_OK &&
            sy_index_find(&source->index, SY_ENTRY_REFUSED, entry.name) == NULL) {
            entry.size = 0;
            snprintf(entry.writer, sizeof entry.writer, SY_WRITER_SCAN);
            sy_artifact_printable(failure.text, entry.reason, sizeof entry.reason);
            sy_index_refuse(&source->index, &entry, source->now_ns);
        }
    }
}

/* A running syncer goes on storing afterwards. */
static enum dl_rc scan(struct sy_folder *source, struct dl_err *err)
{
    enum dl_rc rc = sy_folder_lock(source, dl_wall_ns(), err);
    if (rc == DL_OK) {
        sy_folder_scan(source);
    }
    sy_folder_unlock(source);
    return rc == DL_OK && source->index.failed ? dl_err_set(err, DL_ENOMEM, "no memory") : rc;
}

static enum dl_rc reconcile(struct sy_folder *source, struct sy_folder *export, FILE *warnings, struct dl_err *err)
{
    for (int pass = 1;; pass++) {
        uint64_t digest = sy_index_digest(&source->index);
        copy_files(source, export);
        enum dl_rc rc = pass < PASSES_MAX ? scan(source, err) : DL_OK;
        if (rc != DL_OK) {
            return rc;
        }
        if (pass == PASSES_MAX || digest == sy_index_digest(&source->index)) {
            break;
        }
    }
    remove_stale(&source->index, export, warnings);
    copy_problems(&source->index, &export->index);
    sy_artifacts_warn(&export->index, 0, warnings);
    name_leftovers(export, warnings);
    export->journal = 0; /* It is written anew, with one line for each entry. */
    return sy_folder_save(export, err);
}

void sy_export_artifacts(const char *from, const char *out, uint64_t run, FILE *warnings)
{
    char path[PATH_MAX];
    struct dl_err err;
    SY_AUTO_FOLDER source;
    SY_AUTO_FOLDER export = {.lock = -1};
    sy_folder_init(&source, dl_path_join(from, DL_ARTIFACTS_FOLDER, path));
    bool has_source = access(path, F_OK) == 0;
    enum dl_rc rc = scan(&source, &err);
    rc = rc == DL_OK ? claim(out, run, has_files(&source.index), &err) : rc;
    if (rc == DL_OK && has_source) {
        sy_folder_init(&export, dl_path_join(out, DL_ARTIFACTS_FOLDER, path));
        rc = sy_folder_lock(&export, source.now_ns, &err);
        rc = rc == DL_OK ? reconcile(&source, &export, warnings, &err) : rc;
    }
    if (rc < 0) {
        fprintf(warnings, "warning: the export lacks the job's results: %s\n", err.text);
    }
}
