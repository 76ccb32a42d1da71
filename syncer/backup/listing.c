/* Reads the bucket's checkpoints into a state folder's list, as the uploader would have (see listing.h). */
#include "syncer/backup/listing.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

#include "common/mem.h"
#include "common/os/file.h"
#include "common/os/folder.h"
#include "common/tape_db.h"
#include "syncer/backup/archive.h"
#include "syncer/export/stored.h"
#include "syncer/failover/import.h"
#include "syncer/store/known.h"

/* Returns NULL unless the list is missing. The commands themselves report a tape that cannot be read. */
static struct dl_spec *spec_if_missing(const char *state_dir)
{
    struct dl_tape_db tape = {0};
    struct dl_spec *spec = NULL;
    struct dl_err ignored;
    bool is_missing = sy_import_is_confirmed(state_dir) && !sy_known_is_listed(state_dir) &&
                      dl_tape_db_open(&tape, state_dir, &ignored) == DL_OK &&
                      dl_tape_db_job(&tape, &spec, &ignored) == DL_OK && spec->bucket.url[0] != 0;
    dl_tape_db_close(&tape);
    if (!is_missing) {
        dl_spec_free(dl_take(spec));
    }
    return spec;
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

static enum dl_rc fetch(const char *state_dir, struct dl_spec *spec, struct dl_err *err)
{
    bool has_changed = false;
    DL_AUTO_FREE struct sy_archive *archive = calloc(1, sizeof *archive);
    DL_AUTO_FREE struct sy_known *known = malloc(sizeof *known);
    if (archive == NULL || known == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory");
    }
    archive->spec = spec;
    archive->state_dir = state_dir;
    archive->catalog.shards = spec->syncer.shards;
    archive->foreign = UINT64_MAX; /* Only a syncer adopts the checkpoints of old versions, because that writes. */
    enum dl_rc rc = dl_bucket_init_job(&archive->bucket, spec, err);
    rc = rc == DL_OK ? sy_archive_list_own(archive, err) : rc;
    /* Another run may have continued in the bucket. The older checkpoints are still this run's. */
    rc = rc == DL_OK || rc == DL_ECONFLICT ? sy_known_read_folder(state_dir, known, err) : rc;
    rc = rc == DL_OK ? learn(archive, known, err) : rc;
    return rc == DL_OK ? sy_known_write_bucket(state_dir, known, &has_changed, err) : rc;
}

enum dl_rc sy_listing_complete(const char *state_dir, struct dl_err *err)
{
    struct dl_spec *spec = spec_if_missing(state_dir);
    enum dl_rc rc = spec != NULL ? fetch(state_dir, spec, err) : DL_OK;
    dl_spec_free(spec);
    if (rc != DL_OK) { /* A client would take a failure of the bucket's network for one of its own. */
        dl_err_wrap(err, "the checkpoints from before the failover are unknown; try again when the bucket answers");
        rc = err->rc = DL_EIO;
    }
    return rc;
}

static void *run(void *argument)
{
    struct sy_listing *listing = argument;
    listing->result.rc = sy_listing_complete(listing->state_dir, &listing->result);
    listing->is_over = true;
    return NULL;
}

enum dl_rc sy_listing_poll(void *context, struct dl_err *err)
{
    struct sy_listing *listing = context;
    if (listing->is_started && listing->is_over) {
        sy_listing_release(listing);
        *err = listing->result;
        return err->rc;
    }
    if (!listing->is_started) {
        struct dl_spec *spec = spec_if_missing(listing->state_dir);
        if (spec == NULL) {
            return DL_OK;
        }
        dl_spec_free(spec);
        listing->is_over = false;
        int error = pthread_create(&listing->thread, NULL, run, listing);
        if (error != 0) {
            return dl_err_errno(err, DL_EIO, error, "listing the bucket's checkpoints");
        }
        listing->is_started = true;
    }
    snprintf(err->text, sizeof err->text, "listing the bucket's checkpoints");
    return DL_AGAIN;
}

void sy_listing_release(struct sy_listing *listing)
{
    if (listing->is_started) {
        pthread_join(listing->thread, NULL);
        listing->is_started = false;
    }
}
