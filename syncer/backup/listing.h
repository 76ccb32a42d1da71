/* sy_listing: completes a state folder's list of the bucket's checkpoints (syncer/store/known.h) without a syncer.
 *
 * After a failover, the new volume has no such list until the uploader has read the bucket. The job may end before
 * that, and its good checkpoints are then only in the bucket. So the commands that read the volume fetch the list.
 *
 * It only reads from the bucket, and is safe beside a running syncer. One thread at a time. */
#ifndef SY_BACKUP_LISTING_H
#define SY_BACKUP_LISTING_H

#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>

#include "common/err.h"

/* Writes the list to the state folder of shard 0, if a failover has left a job with a bucket without one. Blocks.
 * Every failure is DL_EIO. */
DL_MUST_CHECK enum dl_rc sy_listing_complete(const char *state_dir, struct dl_err *err);

struct sy_listing { /* The same on a thread of its own. Set `state_dir`, and the rest to zero. */
    const char *state_dir;
    pthread_t thread;
    bool is_started;
    atomic_bool is_over;
    struct dl_err result; /* Valid once it is over. */
};

/* Takes a struct sy_listing. DL_AGAIN: ask again soon. After a failure, the next call begins a new attempt. */
DL_MUST_CHECK enum dl_rc sy_listing_poll(void *context, struct dl_err *err);
/* Waits for a running attempt, which a blocked SIGINT or SIGTERM cancels. */
void sy_listing_release(struct sy_listing *listing);

#endif
