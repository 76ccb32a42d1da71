/* Mirrors shard 0's results and logs (common/artifacts.h) to the bucket's artifacts/run-ID.
 *
 * A run writes only to its own folder. A state folder first takes in what its run or the nearest ancestor has there, so
 * that a new volume never empties the mirror. The index is an update's commit (syncer/artifacts/committed.h), and until
 * it is written, artifacts/previous/run-ID keeps what the update overwrites. Calls block; one thread at a time. */
#ifndef SY_BACKUP_MIRROR_H
#define SY_BACKUP_MIRROR_H

#include "syncer/backup/archive.h"

/* Merges the bucket's files and index into the state folder, unless that has been done. */
DL_MUST_CHECK enum dl_rc sy_mirror_restore(const struct sy_archive *archive, struct dl_err *err);
/* Uploads the changes since the index had `*digest`, which is 0 at first. Call while holding the lease. */
DL_MUST_CHECK enum dl_rc sy_mirror_update(const struct sy_archive *archive, uint64_t *digest, struct dl_err *err);

#endif
