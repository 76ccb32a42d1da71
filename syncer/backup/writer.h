/* sy_writer: the lease that gives a job's bucket folder one writer at a time.
 *
 * Shard 0 holds it for all shards, in the object writer.json, and rewrites it regularly. Object stores offer no
 * portable compare-and-swap, so the holder reads the object before each write and yields if it has changed hands. A
 * newcomer takes over a lease that was released, or that it has watched stand still for its whole duration.
 *
 * A failover does not wait for that. The replacement of a shard writes its term (common/terms.h) to an object
 * under terms/, and a syncer that finds a higher term than its own there never writes again.
 *
 * Calls block, and fail as those of common/bucket/bucket.h do. One thread at a time. */
#ifndef SY_BACKUP_WRITER_H
#define SY_BACKUP_WRITER_H

#include "common/bucket/bucket.h"

struct sy_writer_record {
    uint64_t job;     /* Derived from the job's secret, so it is the same for all shards. 0: there is no lease. */
    uint64_t opening; /* The holder (common/lineage.h). */
    uint32_t term;    /* The holder's. */
    int64_t written_ns, duration_ns;
    uint64_t final; /* The checkpoint of a planned stop, which the other shards are to join; 0: none. */
    bool is_released;
};

struct sy_writer {
    struct dl_bucket bucket;
    const char *state_dir;
    uint32_t shard;
    struct sy_writer_record own; /* Set `opening` before the lease is taken, and `final` before it is written. */
    struct sy_writer_record seen;
    uint64_t stale_opening; /* The holder whose `final` was there at the first look, and so is of an earlier stop. */
    int64_t seen_since_ns;  /* When `seen` was first read (monotonic). */
    int64_t due_ns;         /* The next renewal. */
    bool is_held;
    bool is_contested; /* Somebody else was seen to renew it, and it has not expired. */
    bool has_term;     /* The shard may be failed over, and `own.term` is its term. */
};

void sy_writer_init(struct sy_writer *writer, const struct dl_bucket *bucket, uint32_t lease_seconds, uint32_t shard,
                    const char *state_dir, const char *secret);

/* Call before writing. Publishes this shard's term if need be. DL_ECONFLICT: a later syncer has replaced this one. */
DL_MUST_CHECK enum dl_rc sy_writer_fence(const struct sy_writer *writer, struct dl_err *err);

/* Checks the fence and reads the lease. DL_OK: it is free or ours. DL_AGAIN: whether its holder is alive will show.
 * DL_ECONFLICT: it is. */
DL_MUST_CHECK enum dl_rc sy_writer_look(struct sy_writer *writer, struct dl_err *err);
/* Call after sy_writer_look returned DL_OK. Shard 0 looks again and writes the lease, unless it is up to date. The
 * others get DL_AGAIN until it has. */
DL_MUST_CHECK enum dl_rc sy_writer_take(struct sy_writer *writer, struct dl_err *err);
/* Renews a held lease if that is due. Returns false if it has gone to somebody else. */
bool sy_writer_renew(struct sy_writer *writer);
/* Lets a successor take over at once. After a failure it waits until the lease expires instead. */
void sy_writer_release(struct sy_writer *writer);

#endif
