/* The loop that keeps a bucket up to date with a shard's checkpoints (see uploader.h). */
#include "syncer/backup/uploader.h"

#include <pthread.h>
#include <stdatomic.h>
#include <string.h>

#include "common/lineage.h"
#include "common/log.h"
#include "common/mem.h"
#include "syncer/backup/mirror.h"
#include "syncer/store/known.h"

#define SLEEP_US 100000
#define PAUSE_MIN_NS DL_NS_PER_SECOND
#define PAUSE_MAX_NS (30 * DL_NS_PER_SECOND)
#define PAUSE_FINAL_NS (300 * DL_NS_PER_MS)
#define RELEASE_NS (5 * DL_NS_PER_SECOND) /* Well within a pod's grace period. */
#define SLOWEST_SHARD 3                   /* Another shard's upload may take this many times as long as ours. */
#define REST_UPLOADS 3                    /* The rest after an upload, in multiples of its duration. */
#define FINAL_ATTEMPTS 3                  /* So many failed requests in a row end the final upload. */
#define MIRROR_NS (60 * DL_NS_PER_SECOND)
#define WEEK_SECONDS (7 * 86400.0)

struct request {
    uint64_t number;
    bool is_final;
    uint64_t checkpoint;
};

struct sy_uploader {
    struct sy_archive *archive;
    pthread_t thread;
    atomic_bool is_stopping, is_model_bad;
    uint64_t local[SY_KNOWN_MAX]; /* The shard's checkpoints, newest first. */
    uint32_t local_count;
    struct sy_known known;
    uint64_t uploaded, uploaded_bytes; /* This shard's last upload. */
    uint64_t removed;                  /* The last removal by a user that was seen. */
    int64_t rested_ns;                 /* When the rest after the last upload ends. */
    int64_t look_ns;                   /* When to look at the bucket although nothing is new here. */
    uint64_t settled;       /* The newest of them when there was last nothing to do; UINT64_MAX: look again. */
    struct request request; /* The one that is being served. */
    int64_t progress_ns;    /* When it came, or the last upload succeeded. */
    int64_t upload_ns;      /* How long the last attempt took. */
    uint32_t final_failures;
    int64_t lease_deadline_ns;
    uint64_t mirror_digest;
    int64_t mirror_due_ns;
    struct sy_uploader_status status;
    pthread_mutex_t lock;
    struct request wanted;                /* Guarded by `lock`. */
    uint64_t kept[SY_RETENTION_KEPT_MAX]; /* Guarded by `lock`. */
    struct sy_uploader_status published;  /* Guarded by `lock`. */
};

/* Cancels a request for the lease. Its release comes after the stop, and has only its deadline. */
static bool is_lease_cancelled(void *context)
{
    const struct sy_uploader *uploader = context;
    return dl_now_ns() >= uploader->lease_deadline_ns ||
           (uploader->is_stopping && !uploader->archive->writer.own.is_released);
}

/* Polled while the thread sleeps or waits for rclone, so the lease is renewed during long uploads too. */
static bool is_interrupted(void *context)
{
    struct sy_uploader *uploader = context;
    struct sy_writer *writer = &uploader->archive->writer;
    uploader->lease_deadline_ns = dl_now_ns() + writer->own.duration_ns;
    bool is_lost = !uploader->is_stopping && !sy_writer_renew(writer);
    uploader->lease_deadline_ns = INT64_MAX;
    uploader->settled = is_lost ? UINT64_MAX : uploader->settled;
    return is_lost || uploader->is_stopping;
}

/* Publishes the status, unless a newer request has outdated it. Returns whether one has. */
static bool publish(struct sy_uploader *uploader)
{
    pthread_mutex_lock(&uploader->lock);
    bool is_outdated = uploader->wanted.number != uploader->request.number;
    if (!is_outdated) {
        uploader->published = uploader->status;
    }
    pthread_mutex_unlock(&uploader->lock);
    return is_outdated;
}

static void take_request(struct sy_uploader *uploader)
{
    pthread_mutex_lock(&uploader->lock);
    struct request wanted = uploader->wanted;
    pthread_mutex_unlock(&uploader->lock);
    if (wanted.number != uploader->request.number) {
        uploader->request = wanted;
        uploader->status.final = wanted.is_final ? DL_FINAL_UPLOAD_RUNNING : DL_FINAL_UPLOAD_DUE;
        uploader->status.final_checkpoint = uploader->archive->writer.own.final = wanted.checkpoint;
        uploader->progress_ns = dl_now_ns();
        uploader->final_failures = 0;
        uploader->settled = UINT64_MAX;
    }
}

static enum dl_rc list_local(struct sy_uploader *uploader, struct dl_err *err)
{
    const struct sy_known *known = &uploader->known;
    enum dl_rc rc = sy_known_read_folder(uploader->archive->state_dir, &uploader->known, err);
    uploader->local[0] = uploader->local_count = 0;
    for (uint32_t i = rc == DL_OK ? known->count : 0; i-- > 0;) {
        if (known->items[i].is_local) {
            uploader->local[uploader->local_count++] = known->items[i].id;
        }
    }
    if (known->retention.removed[0] != uploader->removed) {
        uploader->removed = known->retention.removed[0];
        uploader->settled = UINT64_MAX;
    }
    return rc;
}

/* A full volume must not keep checkpoints from the bucket, so a failure waits for the next step. */
static void save_listing(struct sy_uploader *uploader)
{
    struct dl_err err;
    bool has_changed = false;
    struct sy_known_checkpoint *last = sy_known_find(&uploader->known, uploader->uploaded);
    if (last != NULL) {
        last->bucket_bytes = uploader->uploaded_bytes;
    }
    if (sy_known_write_bucket(uploader->archive->state_dir, &uploader->known, &has_changed, &err) != DL_OK) {
        dl_warn_some("the list of the bucket's checkpoints is out of date error=\"%s\"", err.text);
    }
    uploader->status.listings += has_changed ? 1 : 0;
}

/* Reads the lease and both lists of checkpoints. The local one comes last, since listing the bucket may take a while.
 * The lineage is checked before the lease is taken, so that a stray run does not lock the owner out. */
static enum dl_rc refresh(struct sy_uploader *uploader, struct dl_err *err)
{
    struct sy_writer *writer = &uploader->archive->writer;
    if (uploader->status.behind_since_ns == 0) {
        uploader->status.behind_since_ns = dl_now_ns();
        publish(uploader);
    }
    enum dl_rc rc = sy_writer_look(writer, err);
    rc = rc == DL_OK ? sy_archive_list_own(uploader->archive, err) : rc;
    bool is_listed = rc == DL_OK || (rc == DL_ECONFLICT && sy_catalog_is_taken(&uploader->archive->catalog));
    struct dl_err retried; /* `prune` reports it, but comes only after the wait for the lease and an upload. */
    if (rc == DL_OK && sy_archive_learn(uploader->archive, &uploader->known, &retried) == DL_OK) {
        save_listing(uploader);
    } else if (rc == DL_OK) { /* A first list that lacks the older checkpoints would pass for the whole one. */
        is_listed = sy_known_is_listed(uploader->archive->state_dir);
    }
    rc = rc == DL_OK ? sy_writer_take(writer, err) : rc;
    rc = rc == DL_OK ? list_local(uploader, err) : rc;
    if (is_listed && (rc == DL_OK || rc == DL_ECONFLICT)) {
        (void)sy_catalog_mark(&uploader->archive->catalog, &uploader->known);
        save_listing(uploader);
    }
    if (rc != DL_OK) {
        return rc;
    }
    if (uploader->request.is_final && writer->shard != 0) {
        uploader->status.final_checkpoint = writer->seen.final;
    }
    uint64_t complete = sy_catalog_complete(&uploader->archive->catalog), newest = uploader->local[0];
    if (complete != uploader->status.complete || complete >= newest) {
        uploader->status.behind_since_ns = complete >= newest ? 0 : dl_now_ns();
    }
    uploader->status.complete = complete;
    return DL_OK;
}

/* Shard 0 applies the retention limit for all shards, once it knows which checkpoints are named and which are good. */
static enum dl_rc prune(struct sy_uploader *uploader, struct dl_err *err)
{
    struct sy_archive *archive = uploader->archive;
    struct sy_retention *retention = &uploader->known.retention;
    uint32_t keep = archive->spec->bucket.keep;
    if (sy_archive_learn(archive, &uploader->known, err) != DL_OK) {
        return err->rc;
    }
    save_listing(uploader);
    if (sy_retention_bucket_room(keep).extra > 0) { /* With less room, they would displace the good one. */
        pthread_mutex_lock(&uploader->lock);
        memcpy(retention->kept, uploader->kept, sizeof uploader->kept);
        pthread_mutex_unlock(&uploader->lock);
    }
    enum dl_rc rc = DL_OK;
    for (uint32_t left = archive->shard == 0 ? archive->catalog.count : 0; rc == DL_OK && left > 0; left--) {
        uint64_t id = sy_catalog_expired(&archive->catalog, retention, keep, uploader->is_model_bad);
        if (id == 0) {
            break;
        }
        rc = sy_archive_delete(archive, id, err);
        rc = rc == DL_OK ? sy_archive_list_own(archive, err) : rc;
        rc = rc == DL_OK ? sy_archive_learn(archive, &uploader->known, err) : rc;
        if (rc == DL_OK) {
            save_listing(uploader);
        }
    }
    return rc == DL_OK ? DL_OK : dl_err_wrap(err, "deleting old checkpoints");
}

static enum dl_rc upload(struct sy_uploader *uploader, uint64_t id, struct dl_err *err)
{
    struct sy_uploader_status *status = &uploader->status;
    int64_t begun_ns = dl_now_ns();
    uint64_t bytes = 0;
    enum dl_rc rc = sy_archive_upload(uploader->archive, id, &bytes, err);
    uploader->upload_ns = dl_now_ns() - begun_ns;
    if (rc == DL_OK) {
        uploader->progress_ns = dl_now_ns();
        double gap = uploader->archive->spec->syncer.checkpoint_seconds;
        uploader->uploaded = id;
        uploader->uploaded_bytes = bytes;
        status->uploads++;
        status->rest_ns = REST_UPLOADS * uploader->upload_ns;
        double period = DL_MAX(gap, (double)(uploader->upload_ns + status->rest_ns) / 1e9);
        status->bytes_per_week = gap > 0 ? (uint64_t)((double)bytes * WEEK_SECONDS / period) : 0;
        uploader->rested_ns = uploader->progress_ns + status->rest_ns;
    }
    return rc;
}

/* A resting shard still joins an upload that another one has started. */
static bool should_rest(const struct sy_uploader *uploader, uint64_t id)
{
    bool is_wanted = uploader->request.is_final || sy_catalog_has(&uploader->archive->catalog, id);
    for (uint32_t i = 0; i < uploader->local_count && uploader->local[i] > uploader->status.complete; i++) {
        is_wanted = is_wanted || !sy_checkpoint_is_automatic(uploader->local[i]);
    }
    return !is_wanted && dl_now_ns() < uploader->rested_ns;
}

static enum dl_rc rest(struct sy_uploader *uploader)
{
    uploader->settled = uploader->local[0];
    uploader->look_ns = DL_MIN(uploader->rested_ns, dl_now_ns() + PAUSE_MAX_NS);
    uploader->status.behind_since_ns = 0;
    return DL_OK;
}

/* DL_AGAIN: it is the turn of other shards, or the lease is not ours yet. */
static enum dl_rc advance(struct sy_uploader *uploader, struct dl_err *err)
{
    uint64_t id = 0;
    uploader->look_ns = INT64_MAX;
    enum dl_rc rc = refresh(uploader, err);
    if (rc != DL_OK) {
        return rc;
    }
    switch (sy_catalog_next(&uploader->archive->catalog, uploader->local, uploader->local_count, &id)) {
    case SY_CATALOG_IDLE:
        if ((id = sy_catalog_missing(&uploader->archive->catalog, &uploader->known)) != 0) {
            return upload(uploader, id, err);
        }
        uploader->settled = uploader->local[0];
        break;
    case SY_CATALOG_WAIT: return DL_AGAIN;
    case SY_CATALOG_SKIP: return sy_archive_mark(uploader->archive, id, SY_MARK_SKIPPED, err);
    case SY_CATALOG_UPLOAD: return should_rest(uploader, id) ? rest(uploader) : upload(uploader, id, err);
    }
    return DL_OK;
}

/* Decides whether the final upload is over after a step that returned `rc`. Returns `rc`, or a timeout. */
static enum dl_rc judge_final(struct sy_uploader *uploader, enum dl_rc rc, struct dl_err *err)
{
    const struct sy_archive *archive = uploader->archive;
    struct sy_uploader_status *status = &uploader->status;
    int64_t patience_ns = 2 * archive->writer.own.duration_ns + (int64_t)(archive->spec->sync.finish_seconds * 1e9) +
                          SLOWEST_SHARD * uploader->upload_ns;
    bool is_complete = status->final_checkpoint != 0 && status->complete >= status->final_checkpoint;
    /* Only a step that succeeds prunes, and the process may end as soon as the upload is done. */
    bool is_pruned = rc == DL_OK || (rc == DL_AGAIN && archive->shard != 0);
    if (is_complete && is_pruned) {
        status->final = DL_FINAL_UPLOAD_DONE;
    } else if (rc >= 0 && dl_now_ns() - uploader->progress_ns > patience_ns) {
        rc = dl_err_set(err, DL_ETIMEOUT, "the last checkpoint did not become complete: see the other shards' logs");
    }
    uploader->final_failures = rc < 0 ? uploader->final_failures + 1 : 0;
    bool may_retry = rc == DL_ENET && uploader->final_failures < FINAL_ATTEMPTS;
    status->final = rc < 0 && !may_retry ? DL_FINAL_UPLOAD_FAILED : status->final;
    return rc;
}

static enum dl_rc step(struct sy_uploader *uploader, struct dl_err *err)
{
    take_request(uploader);
    bool is_final = uploader->status.final == DL_FINAL_UPLOAD_RUNNING;
    uploader->settled = dl_now_ns() < uploader->look_ns ? uploader->settled : UINT64_MAX;
    enum dl_rc rc = list_local(uploader, err);
    if (rc == DL_OK && uploader->local[0] == uploader->settled && uploader->status.error[0] == 0 && !is_final) {
        save_listing(uploader); /* Verdicts change. */
        return DL_OK;
    }
    rc = rc == DL_OK ? advance(uploader, err) : rc;
    rc = is_final ? judge_final(uploader, rc, err) : rc;
    /* Pruning comes second, so that credentials which may not delete still get checkpoints uploaded. */
    return rc == DL_OK ? prune(uploader, err) : rc;
}

/* After the last checkpoint, scripts may still write results, and the process may end at any moment. */
static enum dl_rc mirror(struct sy_uploader *uploader, struct dl_err *err)
{
    const struct sy_archive *archive = uploader->archive;
    int64_t begun_ns = dl_now_ns();
    uint64_t before = uploader->mirror_digest;
    bool is_due = begun_ns >= uploader->mirror_due_ns || uploader->status.final == DL_FINAL_UPLOAD_DONE;
    if (archive->shard != 0 || !archive->writer.is_held || !is_due ||
        uploader->status.final == DL_FINAL_UPLOAD_RUNNING) {
        return DL_OK;
    }
    enum dl_rc rc = sy_mirror_update(archive, &uploader->mirror_digest, err);
    if (uploader->mirror_digest != before) {
        uploader->mirror_due_ns = dl_now_ns() + DL_MAX(MIRROR_NS, REST_UPLOADS * (dl_now_ns() - begun_ns));
    }
    return rc;
}

static void *run(void *argument)
{
    struct sy_uploader *uploader = argument;
    int64_t pause_ns = PAUSE_MIN_NS;
    while (!uploader->is_stopping) {
        struct dl_err err = {.text = ""};
        enum dl_rc rc = step(uploader, &err);
        rc = rc == DL_OK ? mirror(uploader, &err) : rc;
        bool has_failed = rc < 0 && !uploader->is_stopping;
        if (has_failed) {
            uploader->status.failures++;
            dl_warn("checkpoint upload failed and will be retried error=\"%s\"", err.text);
        }
        snprintf(uploader->status.error, sizeof uploader->status.error, "%s", has_failed ? err.text : "");
        pause_ns = rc == DL_OK ? PAUSE_MIN_NS : DL_MIN(pause_ns * 3 / 2, PAUSE_MAX_NS);
        bool is_final = uploader->status.final == DL_FINAL_UPLOAD_RUNNING;
        int64_t until_ns =
            dl_now_ns() + (is_final ? PAUSE_FINAL_NS + uploader->final_failures * PAUSE_MIN_NS : pause_ns);
        while (!publish(uploader) && !is_interrupted(uploader) && dl_now_ns() < until_ns) {
            usleep(SLEEP_US);
        }
    }
    uploader->lease_deadline_ns = dl_now_ns() + RELEASE_NS;
    sy_writer_release(&uploader->archive->writer);
    return NULL;
}

enum dl_rc sy_uploader_start(struct sy_archive *archive, struct sy_uploader **out, struct dl_err *err)
{
    struct dl_tape_db tape;
    enum dl_rc rc = dl_tape_db_open(&tape, archive->state_dir, err);
    rc = rc == DL_OK ? dl_lineage_latest(&tape, &archive->writer.own.opening, err) : rc;
    dl_tape_db_close(&tape);
    if (rc != DL_OK) {
        return rc;
    }
    DL_AUTO_FREE struct sy_uploader *uploader = calloc(1, sizeof *uploader);
    if (uploader == NULL) {
        return dl_err_set(err, DL_ENOMEM, "starting the uploader: no memory");
    }
    uploader->archive = archive;
    uploader->is_model_bad = true;
    uploader->settled = UINT64_MAX;
    uploader->lease_deadline_ns = INT64_MAX;
    uploader->status.final = uploader->published.final = DL_FINAL_UPLOAD_DUE;
    archive->bucket.is_cancelled = is_interrupted;
    archive->writer.bucket.is_cancelled = is_lease_cancelled;
    archive->bucket.context = archive->writer.bucket.context = uploader;
    pthread_mutex_init(&uploader->lock, NULL);
    int error = pthread_create(&uploader->thread, NULL, run, uploader);
    if (error != 0) {
        return dl_err_errno(err, DL_ENOMEM, error, "starting the uploader");
    }
    *out = dl_take(uploader);
    return DL_OK;
}

void sy_uploader_status(struct sy_uploader *uploader, struct sy_uploader_status *out)
{
    pthread_mutex_lock(&uploader->lock);
    *out = uploader->published;
    pthread_mutex_unlock(&uploader->lock);
}

void sy_uploader_set_model_bad(struct sy_uploader *uploader, bool is_bad)
{
    uploader->is_model_bad = is_bad;
}

void sy_uploader_set_kept(struct sy_uploader *uploader, const uint64_t kept[SY_RETENTION_KEPT_MAX])
{
    pthread_mutex_lock(&uploader->lock);
    memcpy(uploader->kept, kept, sizeof uploader->kept);
    pthread_mutex_unlock(&uploader->lock);
}

void sy_uploader_set_final(struct sy_uploader *uploader, bool is_wanted, uint64_t checkpoint)
{
    pthread_mutex_lock(&uploader->lock);
    uploader->wanted = (struct request){uploader->wanted.number + 1, is_wanted, checkpoint};
    uploader->published.final = is_wanted ? DL_FINAL_UPLOAD_RUNNING : DL_FINAL_UPLOAD_DUE;
    uploader->published.final_checkpoint = checkpoint;
    pthread_mutex_unlock(&uploader->lock);
}

void sy_uploader_stop(struct sy_uploader *uploader)
{
    if (uploader != NULL) {
        uploader->is_stopping = true;
        pthread_join(uploader->thread, NULL);
        pthread_mutex_destroy(&uploader->lock);
        free(uploader);
    }
}
