/* Copies artifacts between a state folder and the bucket, through the scratch folder (see mirror.h). */
#include "syncer/backup/mirror.h"

#include <inttypes.h>
#include <string.h>

#include "common/clock.h"
#include "common/export_folder.h"
#include "common/lineage.h"
#include "common/mem.h"
#include "common/os/atomic_file.h"
#include "common/os/folder.h"
#include "syncer/artifacts/committed.h"
#include "syncer/artifacts/copies.h"

#define RESTORED_FILE DL_ARTIFACTS_FOLDER "/.restored"
#define LISTING_BYTES_MAX (1u << 20)

static const char *folder_of(uint64_t run, char out[PATH_MAX])
{
    char name[DL_EXPORT_SUBFOLDER_MAX];
    return dl_path_join(DL_ARTIFACTS_FOLDER, dl_export_subfolder(run, name), out);
}

static const char *previous_of(uint64_t run, char out[PATH_MAX])
{
    char name[DL_EXPORT_SUBFOLDER_MAX];
    return dl_path_join(DL_ARTIFACTS_FOLDER "/previous", dl_export_subfolder(run, name), out);
}

/* Finds the latest run of this lineage that has a mirror. Each has a DL_ARTIFACTS_RUN_FILE, which the listing shows. */
static enum dl_rc find_source(const struct sy_archive *archive, uint64_t *source, struct dl_err *err)
{
    struct dl_tape_db tape = {0};
    struct dl_buf listing;
    dl_buf_init(&listing, LISTING_BYTES_MAX);
    enum dl_rc rc = dl_bucket_list(&archive->bucket, DL_ARTIFACTS_FOLDER, &listing, err);
    rc = rc == DL_OK ? dl_tape_db_open(&tape, archive->state_dir, err) : rc;
    char *rest = listing.size > 0 ? listing.data : NULL;
    for (const char *line; rc == DL_OK && (line = strsep(&rest, "\n")) != NULL;) {
        uint64_t run = 0;
        bool is_ours = false;
        if (sscanf(line, DL_EXPORT_SUBFOLDER "%19" SCNu64, &run) == 1) {
            rc = dl_lineage_includes(&tape, run, &is_ours, err);
        }
        *source = is_ours ? DL_MAX(*source, run) : *source;
    }
    dl_tape_db_close(&tape);
    dl_buf_release(&listing);
    return rc;
}

static enum dl_rc download(const struct sy_archive *archive, uint64_t run, const char *scratch, struct dl_err *err)
{
    char from[PATH_MAX], to[PATH_MAX];
    enum dl_rc rc = dl_bucket_download(&archive->bucket, folder_of(run, from), scratch, err);
    if (rc != DL_OK) {
        return rc;
    }
    rc = dl_bucket_download(&archive->bucket, previous_of(run, from), dl_path_join(scratch, SY_PREVIOUS_FOLDER, to),
                            err);
    return rc == DL_ENOTFOUND ? DL_OK : rc;
}

enum dl_rc sy_mirror_restore(const struct sy_archive *archive, struct dl_err *err)
{
    char scratch[PATH_MAX], path[PATH_MAX];
    uint64_t source = 0;
    if (archive->shard != 0 || access(dl_path_join(archive->state_dir, RESTORED_FILE, path), F_OK) == 0) {
        return DL_OK;
    }
    enum dl_rc rc = find_source(archive, &source, err);
    if (rc == DL_OK && source != 0) {
        rc = dl_folder_reset(dl_path_join(archive->state_dir, SY_ARCHIVE_SCRATCH, scratch), err);
        rc = rc == DL_OK ? download(archive, source, scratch, err) : rc;
        dl_path_join(archive->state_dir, DL_ARTIFACTS_FOLDER, path);
        rc = rc == DL_OK ? sy_artifacts_merge(path, scratch, dl_wall_ns(), err) : rc;
        dl_folder_remove(scratch);
    }
    rc = rc == DL_OK ? sy_artifact_make_path(archive->state_dir, RESTORED_FILE, path, err) : rc;
    return rc == DL_OK ? dl_atomic_file_put(path, "", 0, err) : dl_err_wrap(err, "restoring results and logs");
}

/* The mirror gets its DL_ARTIFACTS_RUN_FILE after its index, so that a restore prefers the ancestor's
 * to an incomplete one. */
static enum dl_rc upload(const struct sy_archive *archive, const char *scratch, const struct dl_buf *omitted,
                         bool is_first, struct dl_err *err)
{
    char folder[PATH_MAX], previous[PATH_MAX], update[24], from[PATH_MAX], to[PATH_MAX];
    struct dl_tape_db tape = {0};
    uint64_t run = 0;
    enum dl_rc rc = dl_tape_db_open(&tape, archive->state_dir, err);
    rc = rc == DL_OK ? dl_lineage_run(&tape, &run, err) : rc;
    dl_tape_db_close(&tape);
    folder_of(run, folder);
    snprintf(update, sizeof update, "%" PRId64, dl_wall_ns());
    dl_path_join(previous_of(run, previous), update, to);
    rc = rc == DL_OK ? sy_writer_fence(&archive->writer, err) : rc;
    rc = rc == DL_OK ? dl_bucket_copy_subfolders(&archive->bucket, scratch, folder, to, err) : rc;
    rc = rc == DL_OK ? sy_writer_fence(&archive->writer, err) : rc; /* The copy may have taken long. */
    dl_path_join(scratch, DL_ARTIFACTS_INDEX_FILE, from);
    rc = rc == DL_OK ? dl_bucket_put(&archive->bucket, from, dl_path_join(folder, DL_ARTIFACTS_INDEX_FILE, to), err)
                     : rc;
    dl_path_join(folder, DL_ARTIFACTS_RUN_FILE, to);
    rc = rc == DL_OK && is_first ? dl_bucket_touch(&archive->bucket, to, err) : rc;
    rc = rc == DL_OK ? dl_bucket_prune_subfolders(&archive->bucket, scratch, folder, omitted->data, err) : rc;
    return rc == DL_OK ? dl_bucket_clear(&archive->bucket, previous, err) : rc;
}

/* Whether a script or an earlier start has left anything to mirror. */
static bool has_artifacts(const char *path)
{
    SY_AUTO_FOLDER folder;
    sy_folder_init(&folder, path);
    if (sy_folder_lock(&folder, dl_wall_ns(), NULL) != DL_OK) {
        return true;
    }
    if (folder.index.count == 0) {
        sy_folder_scan(&folder);
    }
    return folder.index.count > 0;
}

enum dl_rc sy_mirror_update(const struct sy_archive *archive, uint64_t *digest, struct dl_err *err)
{
    char folder[PATH_MAX], scratch[PATH_MAX];
    struct dl_buf omitted;
    struct sy_snapshot_of_artifacts snapshot = {.digest = *digest, .omitted = &omitted, .saves_index = true};
    dl_buf_init(&omitted, SY_INDEX_BYTES_MAX);
    dl_path_join(archive->state_dir, DL_ARTIFACTS_FOLDER, folder);
    bool restores = *digest == 0 && (archive->writer.own.term > 0 || has_artifacts(folder)); /* A term: a failover. */
    enum dl_rc rc = restores ? sy_mirror_restore(archive, err) : DL_OK;
    dl_folder_remove(dl_path_join(archive->state_dir, SY_ARCHIVE_SCRATCH, scratch));
    if (rc == DL_OK && (restores || *digest != 0)) {
        rc = sy_artifacts_snapshot(folder, scratch, &snapshot, dl_wall_ns(), err);
    }
    if (rc == DL_OK && snapshot.digest != *digest) {
        rc = omitted.failed ? dl_err_set(err, DL_ENOMEM, "no memory")
                            : upload(archive, scratch, &omitted, *digest == 0, err);
        /* What was left out is tried again, although the index may not change. */
        *digest = rc == DL_OK ? snapshot.digest + (omitted.size > 0) : *digest;
    }
    dl_folder_remove(scratch);
    dl_buf_release(&omitted);
    return rc == DL_OK ? DL_OK : dl_err_wrap(err, "results and logs");
}
