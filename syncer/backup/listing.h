/* sy_listing: completes a state folder's list of the bucket's checkpoints (syncer/store/known.h) without a syncer.
 *
 * After a failover, the new volume has no such list until the uploader has read the bucket. The job may end before
 * that, and its good checkpoints are then only in the bucket. So the commands that read the volume fetch the list.
 *
 * It only reads from the bucket, and is safe beside a running syncer. Blocks; any thread. */
#ifndef SY_BACKUP_LISTING_H
#define SY_BACKUP_LISTING_H

#include <stdbool.h>

#include "common/err.h"

/* Whether a failover has begun this state folder, and the folder has no list yet. */
bool sy_listing_is_missing(const char *state_dir);
/* Writes the list to the state folder of shard 0. Does nothing for a job without a bucket. */
DL_MUST_CHECK enum dl_rc sy_listing_fetch(const char *state_dir, struct dl_err *err);

#endif
