/* Reconciles a folder of artifacts with its snapshots and with a rollback (see copies.h). */
#include "syncer/artifacts/copies.h"

#include <errno.h>
#include <fnmatch.h>
#include <string.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/os/folder.h"
#include "syncer/artifacts/committed.h"

#define RESTING_NS (600 * DL_NS_PER_SECOND) /* A live file that is older is unlikely to change during an upload. */

static enum dl_rc scan(struct sy_folder *folder, struct dl_err *err)
{
    sy_folder_scan(folder);
    return folder->index.failed ? dl_err_set(err, DL_ENOMEM, "no memory for the index of %s", folder->path) : DL_OK;
}

static enum dl_rc open_scanned(struct sy_folder *folder, const char *path, int64_t now_ns, struct dl_err *err)
{
    sy_folder_init(folder, path);
    enum dl_rc rc = sy_folder_lock(folder, now_ns, err);
    return rc == DL_OK ? scan(folder, err) : rc;
}

static void note_failure(struct sy_index *index, const char *name, const struct dl_err *failure, int64_t now_ns)
{
    struct sy_entry refusal = {.writer = SY_WRITER_SCAN};
    snprintf(refusal.name, sizeof refusal.name, "%s", name);
    sy_artifact_printable(failure->text, refusal.reason, sizeof refusal.reason);
    sy_index_refuse(index, &refusal, now_ns);
}

static enum dl_rc include(struct sy_folder *folder, const char *to, struct sy_entry *entry, struct dl_err *err)
{
    char name[SY_ARTIFACT_NAME_MAX], source[PATH_MAX], target[PATH_MAX];
    memcpy(name, entry->name, sizeof name);
    sy_folder_path(folder, name, source);
    bool is_resting = !folder->is_live || (folder->now_ns - entry->written_ns > RESTING_NS &&
                                           sy_artifact_version_at(source) == entry->version);
    enum dl_rc rc = sy_artifact_make_path(to, name, target, err);
    if (rc == DL_OK && (!is_resting || link(source, target) != 0)) {
        rc = sy_folder_copy(folder, name, target, entry, err);
    }
    entry->version = rc == DL_OK ? sy_artifact_version_at(target) : 0;
    return rc;
}

enum dl_rc sy_artifacts_snapshot(const char *path, const char *to, struct sy_snapshot_of_artifacts *snapshot,
                                 int64_t now_ns, struct dl_err *err)
{
    SY_AUTO_FOLDER folder;
    SY_AUTO_FOLDER copy;
    sy_folder_init(&copy, to);
    enum dl_rc rc = open_scanned(&folder, path, now_ns, err);
    rc = rc == DL_OK && snapshot->saves_index ? sy_folder_save(&folder, err) : rc;
    uint64_t digest = sy_index_digest(&folder.index);
    if (rc != DL_OK || digest == snapshot->digest) {
        return rc;
    }
    rc = dl_make_folders(to, 0755) == 0 ? DL_OK : dl_err_errno(err, dl_file_rc(errno), errno, "creating %s", to);
    for (uint32_t i = 0; rc == DL_OK && i < folder.index.count; i++) {
        struct sy_entry entry = folder.index.entries[i];
        struct dl_err failure;
        if (sy_entry_is_file(&entry) && include(&folder, to, &entry, &failure) != DL_OK) {
            note_failure(&copy.index, entry.name, &failure, now_ns);
            if (snapshot->omitted != NULL) {
                dl_buf_printf(snapshot->omitted, "%s\n", entry.name);
            }
        } else {
            sy_index_put(&copy.index, &entry);
        }
    }
    rc = rc == DL_OK ? sy_folder_save(&copy, err) : rc;
    snapshot->digest = rc == DL_OK ? digest : snapshot->digest;
    return rc;
}

/* The folder itself may have what the interrupted update was copying. */
static bool is_spare(const struct sy_folder *folder, const struct sy_entry *theirs)
{
    char name[SY_ARTIFACT_NAME_MAX];
    const char *path = strchr(strchr(theirs->name, '/') + 1, '/');
    snprintf(name, sizeof name, DL_ARTIFACTS_RESULTS "%.256s", path != NULL ? path : "");
    const struct sy_entry *ours = sy_index_find(&folder->index, SY_ENTRY_FILE, name);
    return strcmp(theirs->reason, SY_UNCOMMITTED) == 0 && ours != NULL && strcmp(ours->hash, theirs->hash) == 0;
}

static enum dl_rc merge_file(struct sy_folder *folder, const char *from, const struct sy_entry *theirs,
                             struct dl_err *err)
{
    const struct sy_entry *ours = sy_index_slot(&folder->index, SY_ENTRY_FILE, theirs->name);
    if (ours == NULL || ours->stored_ns < theirs->stored_ns) {
        enum dl_rc rc = sy_folder_place(folder, from, *theirs, true, err);
        return rc == DL_ECONFLICT ? DL_OK : rc;
    }
    bool was_unseen = !ours->is_gone && ours->born_ns > theirs->stored_ns && strcmp(ours->hash, theirs->hash) != 0;
    return was_unseen && sy_area_of(theirs->name) == SY_AREA_RESULTS
               ? sy_folder_set_aside(folder, from, *theirs, "it came back from the bucket after a newer one was begun",
                                     err)
               : DL_OK;
}

enum dl_rc sy_artifacts_merge(const char *path, const char *from, int64_t now_ns, struct dl_err *err)
{
    char source[PATH_MAX];
    SY_AUTO_FOLDER theirs;
    SY_AUTO_FOLDER folder = {.lock = -1};
    sy_folder_init(&theirs, from);
    enum dl_rc rc = sy_folder_lock(&theirs, now_ns, err);
    rc = rc == DL_OK ? sy_folder_revert_to_index(&theirs, err) : rc;
    rc = rc == DL_OK ? scan(&theirs, err) : rc;
    if (rc == DL_OK && (dl_make_folders(path, 0755) != 0 || (theirs.lock >= 0 && syncfs(theirs.lock) != 0))) {
        rc = dl_err_errno(err, dl_file_rc(errno), errno, "writing %s", path);
    }
    rc = rc == DL_OK ? open_scanned(&folder, path, now_ns, err) : rc;
    /* Deletions come first, since they may be in the way of files. */
    for (uint32_t i = 0; rc == DL_OK && i < theirs.index.count; i++) {
        const struct sy_entry *entry = &theirs.index.entries[i];
        rc = sy_entry_is_file(entry) ? DL_OK : sy_folder_recall(&folder, entry, err);
    }
    for (uint32_t i = 0; rc == DL_OK && i < theirs.index.count; i++) {
        const struct sy_entry *entry = &theirs.index.entries[i];
        struct dl_err failure;
        if (sy_entry_is_file(entry) && !is_spare(&folder, entry) &&
            merge_file(&folder, sy_folder_path(&theirs, entry->name, source), entry, &failure) != DL_OK) {
            rc = failure.rc == DL_EFULL || failure.rc == DL_EIO
                     ? dl_err_set(err, failure.rc, "%s", failure.text) /* The mirror must not drop it meanwhile. */
                     : sy_folder_recall(&folder, entry, err);
        }
    }
    return rc == DL_OK ? sy_folder_save(&folder, err) : rc;
}

static enum dl_rc take_back(struct sy_folder *folder, struct sy_entry entry, const char *reason, struct dl_err *err)
{
    char path[PATH_MAX];
    if (entry.kind != SY_ENTRY_FILE) { /* What is lacking from the abandoned training is not missed any more. */
        entry.is_gone = true;
        sy_index_put(&folder->index, &entry);
        return DL_OK;
    }
    if (sy_artifact_version_at(sy_folder_path(folder, entry.name, path)) == 0) { /* It has become a link. */
        return DL_OK;
    }
    enum dl_rc rc = sy_folder_set_aside(folder, path, entry, reason, err);
    return rc == DL_OK ? sy_folder_remove(folder, entry, 0, err) : rc;
}

enum dl_rc sy_artifacts_roll_back(const char *path, const struct sy_results_rollback *rollback, struct dl_err *err)
{
    char reason[SY_REASON_MAX];
    SY_AUTO_FOLDER folder;
    snprintf(reason, sizeof reason, "it was written after checkpoint %s, to which the job was rolled back",
             rollback->checkpoint);
    enum dl_rc rc = open_scanned(&folder, path, rollback->now_ns, err);
    uint64_t serial = folder.index.serial;
    for (uint32_t i = 0, count = folder.index.count; rc == DL_OK && i < count; i++) {
        const struct sy_entry entry = folder.index.entries[i];
        struct dl_err failure;
        bool is_later = !entry.is_gone && entry.kind != SY_ENTRY_REFUSED && entry.written_ns > rollback->checkpoint_ns;
        if (is_later && entry.kind == SY_ENTRY_FILE && fnmatch("revisions/*.json", entry.name, 0) == 0) {
            rc = sy_folder_remove(&folder, entry, 0, err); /* That code has no part in the model any more. */
        } else if (is_later && sy_area_of(entry.name) == SY_AREA_RESULTS &&
                   take_back(&folder, entry, reason, &failure) != DL_OK) {
            fprintf(rollback->warnings, "warning: %s stays, although %s: %s\n", entry.name, reason, failure.text);
        }
    }
    sy_artifacts_warn(&folder.index, serial, rollback->warnings);
    return rc == DL_OK ? sy_folder_save(&folder, err) : rc;
}

void sy_artifacts_warn(const struct sy_index *index, uint64_t serial, FILE *out)
{
    char text[SY_ARTIFACT_NAME_MAX + 2 * SY_REASON_MAX];
    uint32_t count = 0;
    for (int kind = SY_ENTRY_KINDS - 1; kind >= 0; kind--) { /* What is lacking matters more than what is set aside. */
        for (uint32_t i = 0; i < index->count; i++) {
            const struct sy_entry *entry = &index->entries[i];
            if ((int)entry->kind == kind && entry->serial > serial &&
                sy_entry_describe(index, entry, text, sizeof text) && count++ < SY_WARNINGS_MAX) {
                fprintf(out, "warning: %s\n", text);
            }
        }
    }
    if (count > SY_WARNINGS_MAX) {
        fprintf(out, "warning: the same goes for %u more results, which " DL_ARTIFACTS_FOLDER "/%s lists\n",
                count - SY_WARNINGS_MAX, DL_ARTIFACTS_INDEX_FILE);
    }
}
