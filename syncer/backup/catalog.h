/* sy_catalog: which checkpoints a bucket holds, and what a shard should do about them next. Pure; any thread.
 *
 *   checkpoints/3.17/shard-0-of-2/...                     the shard's snapshot
 *   checkpoints/3.17/shard-0-of-2.JOB-OPENING.started     empty markers; this one names the writer (writer.h)
 *   checkpoints/3.17/shard-0-of-2.done
 *
 * A shard writes `done` after its last file, and a checkpoint is complete only when every shard has. Shards do
 * not talk to each other, and uploads may take longer than the time between checkpoints. If each shard simply
 * uploaded its newest one, they might never finish the same. So all shards join the oldest upload that any of
 * them has `started`, and a shard that cannot contribute to it marks it `skipped`. Uploads never skip a
 * checkpoint that a user has requested.
 *
 * Ids repeat between runs, so only a marker's writer tells whose checkpoint it is. Earlier versions named none. */
#ifndef SY_BACKUP_CATALOG_H
#define SY_BACKUP_CATALOG_H

#include <stdbool.h>
#include <stdint.h>

#include "common/checkpoint_space.h"
#include "syncer/store/good.h"

#define SY_CATALOG_FOLDER DL_BUCKET_CHECKPOINTS
#define SY_CATALOG_MAX 2048 /* Beyond this, the oldest checkpoints are ignored until others are deleted. */
#define SY_CATALOG_PATH_MAX 128
#define SY_CATALOG_MARK_MAX 48
#define SY_MARK_STARTED ".started"
#define SY_MARK_DONE ".done"
#define SY_MARK_SKIPPED ".skipped"

struct sy_catalog_entry {
    uint64_t id;
    uint64_t done;    /* One bit per shard. */
    uint64_t job;     /* The job that wrote it; 0: unknown. */
    uint64_t opening; /* The opening that wrote our shard's part; 0: unknown. */
    bool is_skipped;
    bool is_mixed;      /* Two jobs have written to it. */
    bool is_named;      /* A user has named it. sy_catalog_mark sets this. */
    bool is_in_lineage; /* Our run or an ancestor wrote it. The caller of sy_catalog_parse looks that up. */
};

struct sy_catalog {
    uint32_t shard, shards; /* Who reads the catalog. Set these and `job` before parsing. */
    uint64_t job;
    uint32_t count;
    uint32_t foreign_shards;                         /* Some checkpoint has this other number of shards; 0: none has. */
    struct sy_catalog_entry entries[SY_CATALOG_MAX]; /* Newest first. */
};

/* Reads a listing of SY_CATALOG_FOLDER, one path per line. Anything that is not a marker is ignored. */
void sy_catalog_parse(const char *listing, struct sy_catalog *catalog);

/* Write "checkpoints/3.17", and that followed by "/shard-0-of-2" and `mark`. Both return `out`. */
const char *sy_catalog_folder(uint64_t id, char out[SY_CATALOG_PATH_MAX]);
const char *sy_catalog_path(const struct sy_catalog *catalog, uint64_t id, uint32_t shard, const char *mark,
                            char out[SY_CATALOG_PATH_MAX]);

/* Writes the mark with which a writer starts an upload, and returns `out`. */
const char *sy_catalog_started(uint64_t job, uint64_t opening, char out[SY_CATALOG_MARK_MAX]);

bool sy_catalog_is_complete(const struct sy_catalog *catalog, const struct sy_catalog_entry *entry);
/* Whether our run or an ancestor wrote it. For a partial upload, which nobody can restore, our job is enough. */
bool sy_catalog_is_ours(const struct sy_catalog *catalog, const struct sy_catalog_entry *entry);

bool sy_catalog_has(const struct sy_catalog *catalog, uint64_t id); /* Complete or not. */
/* Returns the newest complete checkpoint, or 0. */
uint64_t sy_catalog_complete(const struct sy_catalog *catalog);
/* Whether that checkpoint is another run's. Uploads would then change what its owner restores. */
bool sy_catalog_is_taken(const struct sy_catalog *catalog);

/* Notes in `known` which of its checkpoints the bucket has, and in the catalog which have names. Returns the newest of
 * our complete checkpoints that `known` lacks, or 0. */
uint64_t sy_catalog_mark(struct sy_catalog *catalog, struct sy_known *known);

/* Returns one of our checkpoints to delete, or 0: a superseded partial one, one that a user has removed, or one without
 * a name for which `keep` leaves no room. The newest one of each earlier job stays, because that job may only be
 * suspended. While the model is bad, or a rollback has undone the newest checkpoint, an earlier one stays beside it
 * whatever `keep` is. */
uint64_t sy_catalog_expired(const struct sy_catalog *catalog, const struct sy_retention *retention, uint32_t keep,
                            bool is_model_bad);

enum sy_catalog_step {
    SY_CATALOG_IDLE,   /* There is nothing to do until the shard has a new checkpoint. */
    SY_CATALOG_WAIT,   /* Other shards have to act first. */
    SY_CATALOG_UPLOAD, /* Some shard has started it, or else it is requested, or this shard's newest. */
    SY_CATALOG_SKIP,
};

/* Decides a shard's next step and the checkpoint `*id` that it concerns. `local` has the ids of the shard's own
 * checkpoints, newest first. */
enum sy_catalog_step sy_catalog_next(const struct sy_catalog *catalog, const uint64_t *local, uint32_t local_count,
                                     uint64_t *id);
/* For an idle shard: returns an older, named checkpoint of which the bucket lacks this shard's part, or 0. It was named
 * before the job got its bucket, or an earlier release has pruned it. Only shard 0 knows names, so it goes first. */
uint64_t sy_catalog_missing(const struct sy_catalog *catalog, const struct sy_known *known);

#endif
