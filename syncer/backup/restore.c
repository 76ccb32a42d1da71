/* Downloads a snapshot, rolls it back to its checkpoint, and moves it into the state folder (see restore.h). */
#include "syncer/backup/restore.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <string.h>
#include <sys/statvfs.h>

#include "common/clock.h"
#include "common/log.h"
#include "common/mem.h"
#include "common/os/atomic_file.h"
#include "common/os/file.h"
#include "common/os/folder.h"
#include "common/spec/rule.h"
#include "common/storage_notices.h"
#include "common/tape_db.h"
#include "syncer/store/store.h"

#define WATCH_US 1000000
#define EXPANSION_NS (180 * DL_NS_PER_SECOND)
#define USABLE_SHARE 0.85             /* A file system keeps some of its volume for itself. */
#define REFUSED_FILE "bucket-refused" /* Holds the URL at which this state folder met a live run of another job. */

static enum dl_rc skip_epochs(const struct sy_archive *archive, const struct dl_tape_db *tape, struct dl_err *err)
{
    DL_AUTO_QUERY *update = NULL;
    enum dl_rc rc =
        dl_tape_db_query(tape, "UPDATE meta SET value = max(value + 0, ?) + ? WHERE key = 'epoch'", &update, err);
    if (rc != DL_OK) {
        return rc;
    }
    SQL_BIND(update, SQL_INT((archive->catalog.entries[0].id >> SY_CHECKPOINT_COUNTER_BITS)),
             SQL_INT(SY_STORE_EPOCH_GAP));
    bool is_done =
        sqlite3_step(update) == SQLITE_DONE &&
        sqlite3_exec(sqlite3_db_handle(update), "DELETE FROM meta WHERE key = 'run'", NULL, NULL, NULL) == SQLITE_OK;
    return is_done ? DL_OK : dl_tape_db_fail(tape, "the epoch", err);
}

static enum dl_rc adopt_tape(const struct sy_archive *archive, const char *folder, struct dl_layout **layout,
                             struct dl_err *err)
{
    struct dl_tape_db tape;
    struct dl_spec *stored = NULL;
    enum dl_rc rc = dl_tape_db_open(&tape, folder, err);
    rc = rc == DL_OK ? dl_tape_db_job(&tape, &stored, err) : rc;
    if (rc == DL_OK) {
        /* This path may differ between machines, and a restored job does not read it. */
        memcpy(stored->training.initial_weights, archive->spec->training.initial_weights, DL_SPEC_WEIGHTS_MAX);
        if (dl_rule_adopt(archive->spec, stored, err) != DL_OK ||
            dl_spec_check_frozen(stored, archive->spec, err) != DL_OK) {
            rc = dl_err_wrap(err, "it belongs to a different job, so use another job name or bucket.url");
        }
    }
    rc = rc == DL_OK ? dl_tape_db_layout(&tape, layout, err) : rc;
    rc = rc == DL_OK ? skip_epochs(archive, &tape, err) : rc;
    dl_spec_free(stored);
    dl_tape_db_close(&tape);
    return rc;
}

/* The tape also lists checkpoints whose files were not uploaded with this one. */
static enum dl_rc unpin_others(struct sy_store *store, uint64_t id, struct dl_err *err)
{
    for (;;) {
        struct sy_store_checkpoint newest[2];
        uint32_t count = 0;
        enum dl_rc rc = sy_store_checkpoints(store, newest, DL_COUNT_OF(newest), &count, err);
        if (rc != DL_OK || count < DL_COUNT_OF(newest)) {
            return rc;
        }
        rc = sy_store_unpin(store, newest[newest[0].id == id ? 1 : 0].id, err);
        if (rc != DL_OK) {
            return rc;
        }
    }
}

/* The tape was copied a little after the checkpoint. A rollback resets counters and data leases to the checkpoint, and
 * verifies every file on the way. */
static enum dl_rc roll_back(const struct sy_archive *archive, const char *folder, uint64_t id, struct dl_err *err)
{
    struct dl_layout *layout = NULL;
    struct sy_store *store = NULL;
    const struct sy_store_options options = {.dir = folder, .job = archive->spec->name, .shard = archive->shard};
    enum dl_rc rc = adopt_tape(archive, folder, &layout, err);
    rc = rc == DL_OK ? sy_store_open(&options, &store, err) : rc;
    rc = rc == DL_OK ? sy_store_restore(store, id, layout, archive->spec->syncer.shards, err) : rc;
    rc = rc == DL_OK ? unpin_others(store, id, err) : rc;
    sy_store_close(store);
    dl_layout_free(layout);
    return rc;
}

static enum dl_rc move_file(const char *folder, const char *name, const char *state_dir, struct dl_err *err)
{
    char from[PATH_MAX], to[PATH_MAX];
    enum dl_rc rc = dl_path_sync(dl_path_join(folder, name, from), err);
    if (rc == DL_OK && rename(from, dl_path_join(state_dir, name, to)) != 0) {
        rc = dl_err_errno(err, dl_file_rc(errno), errno, "moving %s", from);
    }
    return rc;
}

/* tape.db moves last, because its presence means that the folder has state. */
static enum dl_rc install(const char *folder, const char *state_dir, struct dl_err *err)
{
    char path[PATH_MAX];
    unlink(dl_path_join(state_dir, "tape.db-wal", path)); /* SQLite would apply the log of the lost database. */
    DL_AUTO_FD int marker = open(dl_path_join(state_dir, SY_RESTORED_FILE, path), O_WRONLY | O_CREAT | O_CLOEXEC, 0640);
    DIR *listing = marker >= 0 ? opendir(folder) : NULL;
    if (listing == NULL) {
        return dl_err_errno(err, dl_file_rc(errno), errno, "writing to %s", state_dir);
    }
    enum dl_rc rc = DL_OK;
    for (const struct dirent *entry; rc == DL_OK && (entry = readdir(listing)) != NULL;) {
        if (entry->d_name[0] != '.' && strcmp(entry->d_name, "tape.db") != 0) {
            rc = move_file(folder, entry->d_name, state_dir, err);
        }
    }
    closedir(listing);
    rc = rc == DL_OK ? dl_path_sync(state_dir, err) : rc;
    rc = rc == DL_OK ? move_file(folder, "tape.db", state_dir, err) : rc;
    return rc == DL_OK ? dl_path_sync(state_dir, err) : rc;
}

static bool was_refused(const struct sy_archive *archive, const char *path)
{
    DL_AUTO_FREE char *url = NULL;
    struct dl_err ignored;
    size_t size = 0;
    return dl_file_read(path, DL_BUCKET_PATH_MAX, &url, &size, &ignored) == DL_OK &&
           strcmp(url, archive->bucket.url) == 0;
}

/* Waits until the bucket's last writer is known to be gone. A job that was refused once stays refused, or its retries
 * would take the bucket over as soon as the other run is suspended or restarts. */
static enum dl_rc await_writer(struct sy_archive *archive, struct dl_err *err)
{
    char path[PATH_MAX];
    struct sy_writer *writer = &archive->writer;
    const char *url = archive->bucket.url;
    dl_path_join(archive->state_dir, REFUSED_FILE, path);
    if (!was_refused(archive, path)) {
        enum dl_rc rc = sy_writer_look(writer, err);
        if (rc == DL_AGAIN) {
            dl_info("waiting to see if another run is writing to=%s seconds=%.0f", url,
                    (double)writer->seen.duration_ns / 1e9);
        }
        for (; rc == DL_AGAIN; rc = sy_writer_look(writer, err)) {
            usleep(WATCH_US);
        }
        if (rc != DL_ECONFLICT || writer->seen.job == writer->own.job) {
            return rc;
        }
        if (dl_make_folders(archive->state_dir, 0750) != 0 ||
            dl_atomic_file_put(path, url, strlen(url), err) != DL_OK) {
            dl_warn("the refusal could not be recorded file=%s", path);
        }
    }
    return dl_err_set(err, DL_ECONFLICT,
                      "another run was writing to %s when this job started: change bucket.url or the job's name. To "
                      "move that run, suspend or stop it, and then create this job anew",
                      url);
}

static bool is_too_small(const struct sy_archive *archive)
{
    struct statvfs volume;
    return statvfs(archive->state_dir, &volume) == 0 &&
           (double)volume.f_blocks * (double)volume.f_frsize < USABLE_SHARE * (double)archive->volume_bytes;
}

/* A new claim has the size that the job began with, and can only be expanded once its pod is scheduled. If its storage
 * class cannot do that, the checkpoint may still fit. */
static void await_expansion(const struct sy_archive *archive)
{
    if (is_too_small(archive)) {
        dl_info("waiting for the volume to be expanded bytes=%" PRIu64, archive->volume_bytes);
    }
    for (int64_t until_ns = dl_now_ns() + EXPANSION_NS; is_too_small(archive) && dl_now_ns() < until_ns;) {
        usleep(WATCH_US);
    }
}

/* Reads the tape of shard 0, which is a small part of a checkpoint. */
static enum dl_rc read_size(const struct sy_archive *archive, uint64_t id, uint32_t *fragments, uint64_t *parameters,
                            struct dl_err *err)
{
    char folder[PATH_MAX], file[PATH_MAX], path[SY_CATALOG_PATH_MAX];
    struct dl_tape_db tape = {0};
    struct dl_spec *stored = NULL;
    struct dl_layout *layout = NULL;
    sy_catalog_path(&archive->catalog, id, 0, "/tape.db", path);
    enum dl_rc rc = dl_folder_reset(dl_path_join(archive->state_dir, SY_ARCHIVE_SCRATCH, folder), err);
    rc = rc == DL_OK ? dl_bucket_get(&archive->bucket, path, dl_path_join(folder, "tape.db", file), err) : rc;
    rc = rc == DL_OK ? dl_tape_db_open(&tape, folder, err) : rc;
    rc = rc == DL_OK ? dl_tape_db_job(&tape, &stored, err) : rc;
    rc = rc == DL_OK ? dl_tape_db_layout(&tape, &layout, err) : rc;
    if (rc == DL_OK) {
        *fragments = stored->sync.tuned.fragments ? 0 : stored->sync.fragments;
        *parameters = layout->elements;
    }
    dl_layout_free(layout);
    dl_spec_free(stored);
    dl_tape_db_close(&tape);
    dl_folder_remove(folder);
    return rc;
}

enum dl_rc sy_restore_check_size(struct sy_archive *archive, uint64_t parameters_max, struct dl_err *err)
{
    char path[SY_CATALOG_PATH_MAX];
    struct sy_catalog *catalog = &archive->catalog;
    uint32_t own = catalog->shards, fragments = 0;
    uint64_t parameters = 0;
    enum dl_rc rc = await_writer(archive, err);
    if (rc != DL_OK) {
        return rc == DL_ECONFLICT ? rc : dl_err_wrap(err, "looking for checkpoints in %s", archive->bucket.url);
    }
    rc = sy_archive_list(archive, err);
    if (rc == DL_EINVAL && catalog->foreign_shards != 0) {
        catalog->shards = catalog->foreign_shards;
        rc = sy_archive_list(archive, err);
    }
    uint64_t id = rc == DL_OK ? sy_catalog_complete(catalog) : 0;
    uint32_t shards = catalog->shards;
    rc = id != 0 ? read_size(archive, id, &fragments, &parameters, err) : rc;
    catalog->shards = own;
    if (rc != DL_OK) {
        return id != 0 ? dl_err_wrap(err, "reading %s/%s", archive->bucket.url, sy_catalog_folder(id, path))
                       : dl_err_wrap(err, "looking for checkpoints in %s", archive->bucket.url);
    }
    bool fits = id == 0 || (shards == own && (parameters_max == 0 || parameters <= parameters_max));
    if (!fits) {
        (void)dl_err_set(err, DL_EFULL, DL_STORED_SHAPE_FORMAT, shards, fragments, (unsigned long long)parameters);
    }
    return fits ? DL_OK : DL_AGAIN;
}

/* A run that has not uploaded its export has not succeeded, so a restore may complete it. */
static enum dl_rc refuse_finished(const struct sy_archive *archive, struct dl_err *err)
{
    char folder[PATH_MAX];
    enum dl_rc rc = dl_bucket_find_finished(&archive->bucket, archive->spec, folder, err);
    if (rc != DL_OK) {
        return rc == DL_AGAIN ? DL_OK : dl_err_wrap(err, "looking for exports in %s", archive->bucket.url);
    }
    return dl_err_set(err, DL_EINVAL,
                      "an earlier run of this job has finished, and its model is in %s/%s. To train a new one, change "
                      "the job's name or bucket.url. To continue that one, raise the budget",
                      archive->bucket.url, folder);
}

enum dl_rc sy_restore(struct sy_archive *archive, bool is_new_job, uint64_t *id, struct dl_err *err)
{
    char folder[PATH_MAX], path[SY_CATALOG_PATH_MAX];
    enum dl_rc rc = await_writer(archive, err);
    rc = rc == DL_OK ? sy_archive_list(archive, err) : rc;
    if (rc != DL_OK) {
        return rc == DL_ECONFLICT ? rc : dl_err_wrap(err, "looking for checkpoints in %s", archive->bucket.url);
    }
    *id = sy_catalog_complete(&archive->catalog);
    if (*id == 0) {
        return DL_OK;
    }
    if (is_new_job && refuse_finished(archive, err) != DL_OK) {
        return err->rc;
    }
    await_expansion(archive);
    dl_info("restoring from=%s/%s", archive->bucket.url,
            sy_catalog_path(&archive->catalog, *id, archive->shard, "", path));
    rc = dl_folder_reset(dl_path_join(archive->state_dir, SY_ARCHIVE_SCRATCH, folder), err);
    rc = rc == DL_OK ? dl_bucket_download(&archive->bucket, path, folder, err) : rc;
    rc = rc == DL_OK ? roll_back(archive, folder, *id, err) : rc;
    rc = rc == DL_OK ? install(folder, archive->state_dir, err) : rc;
    dl_folder_remove(folder);
    if (rc == DL_ECORRUPT || rc == DL_ENOTFOUND) { /* Falling back silently would leave the shards at different ages. */
        dl_err_wrap(err, "it is damaged, so delete it to restore the previous one");
    }
    return rc == DL_OK ? DL_OK : dl_err_wrap(err, "restoring %s/%s", archive->bucket.url, sy_catalog_folder(*id, path));
}
