/* Takes a snapshot of a folder of artifacts, merges one back, and takes results back to a checkpoint.
 *
 * Each call locks and scans the folder at `path` itself. Blocks; any thread. */
#ifndef SY_ARTIFACTS_COPIES_H
#define SY_ARTIFACTS_COPIES_H

#include <stdio.h>

#include "syncer/artifacts/folder.h"

#define SY_WARNINGS_MAX 100 /* More are only counted. */

struct sy_snapshot_of_artifacts {
    uint64_t digest; /* The index's digest. If the caller already has it, nothing is written. */
    /* The names of files that could not be included, one per line. Earlier copies of them must stay. May be NULL. */
    struct dl_buf *omitted;
    bool saves_index; /* Later scans then need not hash the same files again. */
};
/* Fills the new folder `to` with the files and their index, as hard links where those cannot change. */
DL_MUST_CHECK enum dl_rc sy_artifacts_snapshot(const char *path, const char *to,
                                               struct sy_snapshot_of_artifacts *snapshot, int64_t now_ns,
                                               struct dl_err *err);
/* Moves in the files of the snapshot `from` that are newer than the folder's, and follows its deletions. Results that
 * its index does not list are set aside (committed.h). */
DL_MUST_CHECK enum dl_rc sy_artifacts_merge(const char *path, const char *from, int64_t now_ns, struct dl_err *err);

struct sy_results_rollback {
    int64_t checkpoint_ns, now_ns;
    const char *checkpoint; /* Its id, for messages. */
    FILE *warnings;
};
/* Sets aside the results that were written after the checkpoint, and names them. */
DL_MUST_CHECK enum dl_rc sy_artifacts_roll_back(const char *path, const struct sy_results_rollback *rollback,
                                                struct dl_err *err);
/* Prints what the index lacks or has set aside, from the changes after `serial` on. */
void sy_artifacts_warn(const struct sy_index *index, uint64_t serial, FILE *out);

#endif
