/* Copies artifacts between a state folder and the bucket, through the scratch folder (see mirror.h). */
#include "syncer/backup/mirror.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <string.h>

#include "common/export_folder.h"
#include "common/lineage.h"
#include "common/mem.h"
#include "common/os/atomic_file.h"
#include "common/os/folder.h"
#include "syncer/artifacts/files.h"

#define RESTORED_FILE DL_ARTIFACTS_FOLDER "/.restored"
#define LISTING_BYTES_MAX (1u << 20)

static const char *folder_of(uint64_t run, char out[PATH_MAX])
{
    char name[DL_EXPORT_SUBFOLDER_MAX];
    return dl_path_join(DL_ARTIFACTS_FOLDER, dl_export_subfolder(run, name), out);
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
        rc = rc == DL_OK ? dl_bucket_download(&archive->bucket, folder_of(source, path), scratch, err) : rc;
        dl_path_join(archive->state_dir, DL_ARTIFACTS_FOLDER, path);
        rc = rc == DL_OK ? sy_artifacts_copy(scratch, path, SY_COPY_LINK_MISSING, err) : rc;
        DL_AUTO_FD int volume = open(scratch, O_RDONLY | O_CLOEXEC);
        if (rc == DL_OK && (volume < 0 || syncfs(volume) != 0)) {
            rc = dl_err_errno(err, DL_EIO, errno, "flushing %s", path);
        }
        dl_folder_remove(scratch);
    }
    rc = rc == DL_OK ? sy_artifact_make_path(archive->state_dir, RESTORED_FILE, path, err) : rc;
    return rc == DL_OK ? dl_atomic_file_put(path, "", 0, err) : dl_err_wrap(err, "restoring results and logs");
}

/* The mirror gets its DL_ARTIFACTS_RUN_FILE last, so that a restore prefers the ancestor's to an incomplete one. */
static enum dl_rc upload(const struct sy_archive *archive, const char *folder, bool is_first, struct dl_err *err)
{
    char scratch[PATH_MAX], path[PATH_MAX], marker[PATH_MAX];
    struct dl_tape_db tape = {0};
    uint64_t run = 0;
    enum dl_rc rc = dl_tape_db_open(&tape, archive->state_dir, err);
    rc = rc == DL_OK ? dl_lineage_run(&tape, &run, err) : rc;
    dl_tape_db_close(&tape);
    dl_path_join(archive->state_dir, SY_ARCHIVE_SCRATCH, scratch);
    dl_path_join(folder_of(run, path), DL_ARTIFACTS_RUN_FILE, marker);
    rc = rc == DL_OK ? dl_folder_reset(scratch, err) : rc;
    rc = rc == DL_OK ? sy_artifacts_copy(folder, scratch, SY_COPY_LINK_MISSING, err) : rc;
    rc = rc == DL_OK ? sy_writer_fence(&archive->writer, err) : rc;
    rc = rc == DL_OK ? dl_bucket_sync_subfolders(&archive->bucket, scratch, path, err) : rc;
    rc = rc == DL_OK && is_first ? sy_writer_fence(&archive->writer, err) : rc;
    rc = rc == DL_OK && is_first ? dl_bucket_touch(&archive->bucket, marker, err) : rc;
    dl_folder_remove(scratch);
    return rc;
}

enum dl_rc sy_mirror_update(const struct sy_archive *archive, uint64_t *digest, struct dl_err *err)
{
    char folder[PATH_MAX];
    SY_AUTO_ARTIFACTS list = {0};
    dl_path_join(archive->state_dir, DL_ARTIFACTS_FOLDER, folder);
    enum dl_rc rc = archive->writer.own.term > 0 ? sy_mirror_restore(archive, err) : DL_OK; /* After a failover. */
    rc = rc == DL_OK ? sy_artifacts_list(folder, SY_AREAS_EXPORTED, &list, err) : rc;
    if (rc == DL_OK && list.digest != *digest) {
        rc = sy_mirror_restore(archive, err);
        rc = rc == DL_OK ? upload(archive, folder, *digest == 0, err) : rc;
        *digest = rc == DL_OK ? list.digest : *digest;
    }
    return rc == DL_OK ? DL_OK : dl_err_wrap(err, "results and logs");
}
