/* sy_retention: when the syncer makes a checkpoint by itself, and which checkpoints stay on the volume and in the
 * bucket. Pure; any thread.
 *
 * A run must be able to go back by minutes, hours and weeks with a dozen copies of its state. So the gaps between the
 * kept checkpoints grow with their age. Automatic checkpoints are numbered in ticks. A tick that is an odd multiple of
 * 2^n has level n, and is needed for 2^(n+1) ticks. At tick 45 these are needed:
 *
 *   0 . . . . . . . . . . . . . . . 16 . . . . . . . . . . . . . . . 32 . . . . . . . 40 . 42 43 44 45
 *
 * Each moment then has a checkpoint before it that is at most three times as old, or three ticks. With hourly ticks,
 * DL_CHECKPOINTS_KEPT copies keep that promise for six weeks. With fewer copies the gaps widen evenly.
 *
 * A checkpoint is only of use if all shards keep it, and shards exchange nothing but its id. So shard 0 puts what they
 * must agree on into the id's number:
 *
 *   tick * 16 + 1    automatic; training went well after the automatic one before, which is now the last good one
 *   tick * 16 + 3    automatic; the last good one stays what it was
 *   even             requested by a user */
#ifndef SY_STORE_RETENTION_H
#define SY_STORE_RETENTION_H

#include <stdbool.h>
#include <stdint.h>

#define SY_RETENTION_ROLLBACKS_MAX 32
#define SY_RETENTION_KEPT_MAX 16

struct sy_rollback {
    uint64_t target, newest; /* It went back to `target` when `newest` was the newest checkpoint. */
};

struct sy_retention {                     /* What decides besides the ids. */
    uint64_t good;                        /* The last good checkpoint; 0: none. */
    uint64_t kept[SY_RETENTION_KEPT_MAX]; /* Those from before edits that are not proven; 0: none. */
    uint32_t rollback_count;
    struct sy_rollback rollbacks[SY_RETENTION_ROLLBACKS_MAX]; /* Newest first. */
};

enum sy_checkpoint_kind {
    SY_CHECKPOINT_REQUESTED,
    SY_CHECKPOINT_SCHEDULED,
    SY_CHECKPOINT_FINAL, /* Automatic, before a planned stop. It begins no tick. */
};

struct sy_checkpoint_order {
    enum sy_checkpoint_kind kind;
    bool confirms; /* Training went well after the last automatic checkpoint. */
    uint64_t epoch;
    uint64_t last; /* The newest id that was used; 0: none. */
};

/* Returns the id of the next checkpoint, which is above `last`. A number that overflows carries into the epoch part. */
uint64_t sy_retention_next_id(const struct sy_checkpoint_order *order);
bool sy_retention_confirms(uint64_t id);
bool sy_retention_is_same_tick(uint64_t a, uint64_t b);

/* Returns the time from the tick of `id` to the next. It begins at a minute, and grows with the run's age to `most_ns`.
 * `id` 0 gives the time to the first checkpoint. */
int64_t sy_retention_gap_ns(uint64_t id, int64_t most_ns);

/* Whether a rollback has undone the training that this checkpoint holds. */
bool sy_retention_is_abandoned(const struct sy_retention *retention, uint64_t id);

struct sy_retention_room {
    uint32_t spare;  /* So many checkpoints stay even if they are not needed, */
    uint32_t needed; /* and at most so many if they are. Both are at least 1. */
};

/* Returns the checkpoint to remove next, or 0. `ids` is in ascending order. It is never the newest, and the last good
 * one (or the one before, if `ids` lacks it) only if nothing but kept ones is left. Those go last. */
uint64_t sy_retention_victim(const struct sy_retention *retention, const uint64_t *ids, uint32_t count,
                             struct sy_retention_room room);

/* The room in a bucket with spec.bucket.keep. */
struct sy_retention_room sy_retention_bucket_room(uint32_t keep);

/* Returns how many automatic checkpoints may stay once a new one is added to `count`, if the volume has room for
 * `free_copies` more. 0: the new one does not fit, even in place of others. */
uint32_t sy_retention_limit(uint32_t count, double free_copies, bool confirms);

#endif
