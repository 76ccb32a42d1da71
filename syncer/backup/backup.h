/* sy_backup: what a syncer does to keep its weights beyond its own volume. It restores from the bucket, refuses to
 * start over after a loss, uploads checkpoints, and serves exports.
 *
 * Owned by the syncer's main thread. Every function but sy_backup_new accepts NULL and then does nothing. */
#ifndef SY_BACKUP_BACKUP_H
#define SY_BACKUP_BACKUP_H

#include "common/spec/spec.h"
#include "common/status/warning_code.h"
#include "common/storage_notices.h"
#include "common/text/metrics.h"
#include "syncer/store/retention.h"

#define SY_BUCKET_LEASE_SECONDS 45
#define SY_BUCKET_LEASE_SECONDS_MIN 3
#define SY_BUCKET_LEASE_SECONDS_MAX 90

struct sy_backup; /* Opaque. */

struct sy_backup_options { /* What the pointers name must outlive the object. */
    struct dl_spec *spec;  /* A restore gives it the stored job's merge rule (dl_rule_adopt). */
    uint32_t shard;
    const char *state_dir, *secret;
    const char *export_listen; /* HOST:PORT of the export server; NULL: none. */
    /* An empty folder looks the same on the first start and after a loss. This file, which is kept elsewhere, exists
     * once the shard has had state. The syncer creates it if it can; on a cluster the operator does. NULL: none. */
    const char *state_marker;
    uint32_t lease_seconds;  /* The length of the lease on the bucket folder. */
    uint64_t volume_bytes;   /* A restore waits for a while until the volume has grown to this size. */
    uint64_t parameters_max; /* DL_ENV_PARAMETERS_MAX; 0: no limit. */
    bool has_term;           /* The shard may be failed over, */
    uint32_t term;           /* and this is its fencing token. */
};

/* `*out` stays NULL for a syncer without a state folder. DL_EINVAL: such a syncer's job names a bucket. */
DL_MUST_CHECK enum dl_rc sy_backup_new(const struct sy_backup_options *options, struct sy_backup **out,
                                       struct dl_err *err);
void sy_backup_free(struct sy_backup *backup);

/* Whether the state folder is empty although the shard has had state. */
bool sy_backup_is_lost(const struct sy_backup *backup);
/* Fills a lost state folder with the bucket's newest checkpoint, if there is one. `backup` must not be NULL. */
DL_MUST_CHECK enum dl_rc sy_backup_restore(struct sy_backup *backup, struct dl_err *err);

/* Call before the store is opened, with SIGINT and SIGTERM blocked. Restores an empty state folder, and fails if the
 * syncer must not start with it. sy_backup_refusal then returns a DL_RESULT_* of common/storage_notices.h. */
DL_MUST_CHECK enum dl_rc sy_backup_prepare(struct sy_backup *backup, struct dl_err *err);
const char *sy_backup_refusal(const struct sy_backup *backup);

/* Call once the store is open. Starts the uploader and the export server. */
DL_MUST_CHECK enum dl_rc sy_backup_start(struct sy_backup *backup, struct dl_err *err);

/* The upload before a planned stop; see sy_uploader_set_final. The last function returns DL_FINAL_UPLOAD_NONE without
 * a bucket, and in `*checkpoint` the id that shard 0 has announced, or 0. */
void sy_backup_begin_final(struct sy_backup *backup, uint64_t checkpoint);
void sy_backup_cancel_final(struct sy_backup *backup);
enum dl_final_upload sy_backup_final(const struct sy_backup *backup, uint64_t *checkpoint);

/* Tells whether automatic checkpoints are skipped for lack of disk space, which leaves the bucket behind. */
void sy_backup_set_disk_short(struct sy_backup *backup, bool is_short);
/* Tells whether the model has diverged or collapsed, so that its checkpoints do not replace all earlier ones, and which
 * checkpoints are from before an edit. */
void sy_backup_set_retention(struct sy_backup *backup, bool is_model_bad, const uint64_t kept[SY_RETENTION_KEPT_MAX]);
uint64_t sy_backup_listings(const struct sy_backup *backup); /* See struct sy_uploader_status. */
/* Tells when the oldest merged work that the bucket lacks should have had its checkpoint; 0: it lacks none. */
void sy_backup_set_due(struct sy_backup *backup, int64_t due_ns);
uint64_t sy_backup_bytes_per_week(const struct sy_backup *backup); /* See struct sy_uploader_status. */
/* Returns the warning for /status, or "". It is valid until the next call. */
const char *sy_backup_warning(struct sy_backup *backup, enum dl_warning_code *code);
/* Returns the last upload's error or "", valid until the next call of either function, and the newest complete
 * checkpoint in the bucket. NULL: there is no bucket. */
const char *sy_backup_progress(struct sy_backup *backup, uint64_t *complete);
void sy_backup_metrics(const struct sy_backup *backup, struct dl_metrics *metrics);

#endif
