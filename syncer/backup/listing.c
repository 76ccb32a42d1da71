/* Reads the bucket's checkpoints into a state folder's list, as the uploader would have (see listing.h). */
#include "syncer/backup/listing.h"

#include <errno.h>
#include <stdlib.h>

#include "common/mem.h"
#include "common/os/file.h"
#include "common/os/folder.h"
#include "common/tape_db.h"
#include "syncer/backup/archive.h"
#include "syncer/export/stored.h"
#include "syncer/failover/import.h"
#include "syncer/store/known.h"

bool sy_listing_is_missing(const char *state_dir)
{
    return sy_import_is_confirmed(state_dir) && !sy_known_is_listed(state_dir);
}

/* The downloads get a folder of their own, since a syncer or another command may be using the usual one. */
static enum dl_rc learn(struct sy_archive *archive, struct sy_known *known, struct dl_err *err)
{
    char parent[PATH_MAX], scratch[PATH_MAX];
    const char *state_dir = archive->state_dir;
    dl_path_join(dl_path_join(state_dir, SY_STORED_SCRATCH, parent), "listing-XXXXXX", scratch);
    if (dl_make_folders(parent, 0750) != 0 || mkdtemp(scratch) == NULL) {
        return dl_err_errno(err, dl_file_rc(errno), errno, "writing to %s", state_dir);
    }
    archive->state_dir = scratch;
    enum dl_rc rc = sy_archive_learn(archive, known, err);
    archive->state_dir = state_dir;
    dl_folder_remove(scratch);
    rmdir(parent); /* It stays if a rollback has a download in it. */
    return rc;
}

static enum dl_rc fetch(struct sy_archive *archive, struct dl_err *err)
{
    bool has_changed = false;
    DL_AUTO_FREE struct sy_known *known = malloc(sizeof *known);
    if (known == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory");
    }
    archive->catalog.shards = archive->spec->syncer.shards;
    archive->foreign = UINT64_MAX; /* Only a syncer adopts the checkpoints of old versions, because that writes. */
    enum dl_rc rc = dl_bucket_init_job(&archive->bucket, archive->spec, err);
    rc = rc == DL_OK ? sy_archive_list_own(archive, err) : rc;
    /* Another run may have continued in the bucket. The older checkpoints are still this run's. */
    rc = rc == DL_OK || rc == DL_ECONFLICT ? sy_known_read_folder(archive->state_dir, known, err) : rc;
    rc = rc == DL_OK ? learn(archive, known, err) : rc;
    return rc == DL_OK ? sy_known_write_bucket(archive->state_dir, known, &has_changed, err) : rc;
}

enum dl_rc sy_listing_fetch(const char *state_dir, struct dl_err *err)
{
    struct dl_tape_db tape;
    DL_AUTO_FREE struct sy_archive *archive = calloc(1, sizeof *archive);
    if (archive == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory");
    }
    archive->state_dir = state_dir;
    enum dl_rc rc = dl_tape_db_open(&tape, state_dir, err);
    rc = rc == DL_OK ? dl_tape_db_job(&tape, &archive->spec, err) : rc;
    dl_tape_db_close(&tape);
    rc = rc == DL_OK && archive->spec->bucket.url[0] != 0 ? fetch(archive, err) : rc;
    dl_spec_free(archive->spec);
    return rc;
}
