/* Connects restore, uploader and export server to the life of a syncer (see backup.h). */
#include "syncer/backup/backup.h"

#include <errno.h>
#include <fcntl.h>
#include <string.h>

#include "common/log.h"
#include "common/mem.h"
#include "common/os/folder.h"
#include "syncer/backup/mirror.h"
#include "syncer/backup/restore.h"
#include "syncer/backup/uploader.h"
#include "syncer/export/serve.h"
#include "syncer/export/stored.h"
#include "syncer/store/known.h"

#define RESTORE_SHOWN_NS (300 * DL_NS_PER_SECOND)
#define NO_ROOM "the volume has no room for another checkpoint: raise syncer.storage.size, or remove named ones"

struct sy_backup {
    struct sy_backup_options options;
    bool has_bucket, is_disk_short;
    struct sy_archive archive;
    struct sy_uploader *uploader;
    struct sy_export_server *server;
    const char *refusal;
    uint64_t restored; /* The checkpoint that this process restored; 0: none. */
    int64_t started_ns, due_ns;
    char warning[DL_ERR_TEXT_MAX + sizeof DL_WARNING_UPLOAD];
};

enum dl_rc sy_backup_new(const struct sy_backup_options *options, struct sy_backup **out, struct dl_err *err)
{
    bool has_bucket = options->spec->bucket.url[0] != 0;
    if (options->state_dir == NULL || options->state_dir[0] == 0) {
        return has_bucket ? dl_err_set(err, DL_EINVAL, "spec.bucket.url needs --state-dir") : DL_OK;
    }
    DL_AUTO_FREE struct sy_backup *backup = calloc(1, sizeof *backup);
    if (backup == NULL) {
        return dl_err_set(err, DL_ENOMEM, "starting: no memory");
    }
    backup->options = *options;
    backup->has_bucket = has_bucket;
    backup->archive.spec = options->spec;
    backup->archive.state_dir = options->state_dir;
    backup->archive.shard = options->shard;
    backup->archive.volume_bytes = options->volume_bytes;
    enum dl_rc rc = has_bucket ? dl_bucket_init_job(&backup->archive.bucket, options->spec, err) : DL_OK;
    if (rc == DL_OK) {
        struct sy_archive *archive = &backup->archive;
        sy_writer_init(&archive->writer, &archive->bucket, options->lease_seconds, options->shard, options->state_dir,
                       options->secret);
        archive->writer.has_term = options->has_term;
        archive->writer.own.term = options->term;
        archive->catalog.shard = options->shard;
        archive->catalog.shards = options->spec->syncer.shards;
        archive->catalog.job = archive->writer.own.job;
        *out = dl_take(backup);
    }
    return rc;
}

void sy_backup_free(struct sy_backup *backup)
{
    if (backup != NULL) {
        sy_uploader_stop(backup->uploader);
        sy_export_server_stop(backup->server);
        free(backup);
    }
}

/* Only ENOENT counts as missing: a disk that fails is not an empty one. */
static bool is_missing(const struct sy_backup *backup, const char *name)
{
    char path[PATH_MAX];
    return access(dl_path_join(backup->options.state_dir, name, path), F_OK) != 0 && errno == ENOENT;
}

/* A job that starts from scratch reuses checkpoint ids, and must not complete the partial uploads
 * of its predecessor. */
static enum dl_rc delete_partial_uploads(const struct sy_archive *archive, struct dl_err *err)
{
    enum dl_rc rc = DL_OK;
    for (uint32_t i = 0; rc == DL_OK && archive->shard == 0 && i < archive->catalog.count; i++) {
        const struct sy_catalog_entry *entry = &archive->catalog.entries[i];
        rc = sy_catalog_is_ours(&archive->catalog, entry) ? sy_archive_delete(archive, entry->id, err) : DL_OK;
    }
    return rc;
}

bool sy_backup_is_lost(const struct sy_backup *backup)
{
    const char *marker = backup != NULL ? backup->options.state_marker : NULL;
    return marker != NULL && is_missing(backup, "tape.db") && access(marker, F_OK) == 0;
}

static enum dl_rc restore(struct sy_backup *backup, bool is_new_job, struct dl_err *err)
{
    enum dl_rc rc = backup->has_bucket ? sy_restore(&backup->archive, is_new_job, &backup->restored, err) : DL_OK;
    backup->refusal = rc != DL_OK ? DL_RESULT_RESTORE_FAILED : NULL;
    return rc;
}

enum dl_rc sy_backup_restore(struct sy_backup *backup, struct dl_err *err)
{
    return restore(backup, false, err);
}

static bool is_provisional(const struct sy_backup *backup)
{
    char path[PATH_MAX];
    const char *marker = backup->options.state_marker, *slash = marker != NULL ? strrchr(marker, '/') : NULL;
    return slash != NULL &&
           snprintf(path, sizeof path, "%.*s/" DL_PROVISIONAL_FILE, (int)(slash - marker), marker) < (int)sizeof path &&
           access(path, F_OK) == 0;
}

enum dl_rc sy_backup_prepare(struct sy_backup *backup, struct dl_err *err)
{
    char path[PATH_MAX];
    if (backup != NULL && !backup->has_bucket) { /* The job may have had one. */
        unlink(dl_path_join(backup->options.state_dir, SY_KNOWN_FILE, path));
    }
    if (backup == NULL || !is_missing(backup, "tape.db")) {
        return DL_OK;
    }
    const struct sy_backup_options *options = &backup->options;
    enum dl_rc rc = backup->has_bucket && is_provisional(backup)
                        ? sy_restore_check_size(&backup->archive, options->parameters_max, err)
                        : DL_OK;
    if (rc != DL_OK) {
        backup->refusal = rc == DL_AGAIN ? DL_RESULT_NEEDS_SIZING : DL_RESULT_RESTORE_FAILED;
        return err->rc;
    }
    rc = restore(backup, !sy_backup_is_lost(backup), err);
    bool is_empty = rc == DL_OK && backup->restored == 0;
    bool is_lost = is_empty && sy_backup_is_lost(backup);
    if (is_lost && !options->spec->syncer.allow_empty) {
        backup->refusal = DL_RESULT_STATE_LOST;
        return dl_err_set(err, DL_ENOTFOUND,
                          "the state of shard %u is lost and %s: put the volume or folder back, or set "
                          "spec.syncer.storage.allowEmpty to continue without it",
                          options->shard,
                          backup->has_bucket ? "the bucket has no checkpoint" : "the job has no bucket");
    }
    if (is_lost) {
        dl_warn("the state is lost; starting without it because of syncer.storage.allowEmpty");
    }
    rc = is_empty ? delete_partial_uploads(&backup->archive, err) : rc;
    backup->refusal = rc != DL_OK ? DL_RESULT_RESTORE_FAILED : NULL;
    return rc;
}

const char *sy_backup_refusal(const struct sy_backup *backup)
{
    return backup != NULL ? backup->refusal : NULL;
}

enum dl_rc sy_backup_start(struct sy_backup *backup, struct dl_err *err)
{
    char scratch[PATH_MAX];
    if (backup == NULL) {
        return DL_OK;
    }
    const struct sy_backup_options *options = &backup->options;
    backup->started_ns = dl_now_ns();
    dl_folder_remove(dl_path_join(options->state_dir, SY_ARCHIVE_SCRATCH, scratch)); /* Left by a crash. */
    dl_folder_remove(dl_path_join(options->state_dir, SY_STORED_SCRATCH, scratch));  /* Left by a check. */
    if (options->state_marker != NULL) {
        int fd = open(options->state_marker, O_WRONLY | O_CREAT | O_CLOEXEC, 0644);
        dl_cleanup_fd(&fd);
    }
    if (backup->restored != 0 && sy_mirror_restore(&backup->archive, err) != DL_OK) { /* Before scripts ask for them. */
        dl_warn("results and logs will be restored later error=\"%s\"", err->text);
    }
    const struct sy_export_server_options serve = {.listen = options->export_listen,
                                                   .state_dir = options->state_dir,
                                                   .secret = options->secret,
                                                   .name = "syncer",
                                                   .shard = options->shard};
    enum dl_rc rc = serve.listen != NULL ? sy_export_server_start(&serve, &backup->server, err) : DL_OK;
    return rc == DL_OK && backup->has_bucket ? sy_uploader_start(&backup->archive, &backup->uploader, err) : rc;
}

void sy_backup_begin_final(struct sy_backup *backup, uint64_t checkpoint)
{
    if (backup != NULL && backup->uploader != NULL) {
        sy_uploader_set_final(backup->uploader, true, checkpoint);
    }
}

void sy_backup_cancel_final(struct sy_backup *backup)
{
    if (backup != NULL && backup->uploader != NULL) {
        sy_uploader_set_final(backup->uploader, false, 0);
    }
}

enum dl_final_upload sy_backup_final(const struct sy_backup *backup, uint64_t *checkpoint)
{
    struct sy_uploader_status status = {.final = DL_FINAL_UPLOAD_NONE};
    if (backup != NULL && backup->uploader != NULL) {
        sy_uploader_status(backup->uploader, &status);
    }
    *checkpoint = status.final_checkpoint;
    return status.final;
}

void sy_backup_set_disk_short(struct sy_backup *backup, bool is_short)
{
    if (backup != NULL) {
        backup->is_disk_short = is_short;
    }
}

void sy_backup_set_retention(struct sy_backup *backup, bool is_model_bad, const uint64_t kept[SY_RETENTION_KEPT_MAX])
{
    if (backup != NULL && backup->uploader != NULL) {
        sy_uploader_set_kept(backup->uploader, kept);
        sy_uploader_set_model_bad(backup->uploader, is_model_bad);
    }
}

uint64_t sy_backup_listings(const struct sy_backup *backup)
{
    struct sy_uploader_status status = {0};
    if (backup != NULL && backup->uploader != NULL) {
        sy_uploader_status(backup->uploader, &status);
    }
    return status.listings;
}

void sy_backup_set_due(struct sy_backup *backup, int64_t due_ns)
{
    if (backup != NULL) {
        backup->due_ns = due_ns;
    }
}

uint64_t sy_backup_bytes_per_week(const struct sy_backup *backup)
{
    struct sy_uploader_status status = {0};
    if (backup != NULL && backup->uploader != NULL) {
        sy_uploader_status(backup->uploader, &status);
    }
    return status.bytes_per_week;
}

const char *sy_backup_warning(struct sy_backup *backup, enum dl_warning_code *code)
{
    char path[SY_CATALOG_PATH_MAX];
    struct sy_uploader_status status;
    *code = DL_CODE_NONE;
    if (backup != NULL && backup->is_disk_short) {
        *code = backup->has_bucket ? DL_CODE_UPLOAD : DL_CODE_OTHER;
        return backup->has_bucket ? DL_WARNING_UPLOAD NO_ROOM : NO_ROOM;
    }
    if (backup == NULL || backup->uploader == NULL) {
        return "";
    }
    sy_uploader_status(backup->uploader, &status);
    backup->warning[0] = 0;
    if (status.error[0] != 0) {
        *code = DL_CODE_UPLOAD;
        snprintf(backup->warning, sizeof backup->warning, DL_WARNING_UPLOAD "%s", status.error);
    } else if (backup->restored != 0 && dl_now_ns() - backup->started_ns < RESTORE_SHOWN_NS) {
        *code = DL_CODE_RESTORED;
        snprintf(backup->warning, sizeof backup->warning,
                 DL_WARNING_RESTORED "shard %u had no state and resumed from %s", backup->options.shard,
                 sy_catalog_folder(backup->restored, path));
    }
    return backup->warning;
}

const char *sy_backup_progress(struct sy_backup *backup, uint64_t *complete)
{
    struct sy_uploader_status status;
    if (backup == NULL || backup->uploader == NULL) {
        return NULL;
    }
    sy_uploader_status(backup->uploader, &status);
    *complete = status.complete;
    snprintf(backup->warning, sizeof backup->warning, "%s", status.error);
    return backup->warning;
}

void sy_backup_metrics(const struct sy_backup *backup, struct dl_metrics *metrics)
{
    struct sy_uploader_status status = {0};
    if (backup != NULL && backup->uploader != NULL) {
        sy_uploader_status(backup->uploader, &status);
    }
    int64_t lag_ns = status.behind_since_ns != 0 ? dl_now_ns() - status.behind_since_ns : 0;
    if (backup != NULL && backup->due_ns != 0) {
        lag_ns = DL_MAX(lag_ns, dl_now_ns() - backup->due_ns - status.rest_ns);
    }
    dl_metrics_family(metrics, "diloco_bucket_uploads_total", "counter", "Checkpoints uploaded by this shard.");
    dl_metrics_value(metrics, (double)status.uploads, (char *)NULL);
    dl_metrics_family(metrics, "diloco_bucket_failures_total", "counter", "Failed attempts to update the bucket.");
    dl_metrics_value(metrics, (double)status.failures, (char *)NULL);
    dl_metrics_family(metrics, "diloco_bucket_lag_seconds", "gauge",
                      "How long merged work or a checkpoint has been overdue in the bucket; 0 if on schedule.");
    dl_metrics_value(metrics, (double)lag_ns / 1e9, (char *)NULL);
}
