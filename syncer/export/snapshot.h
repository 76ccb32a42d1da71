/* sy_snapshot: a frozen view of one shard's state folder, for transfers that take longer than the syncer keeps a
 * version.
 *
 * A snapshot is itself a state folder: a copy of tape.db, and hard links to the files of one version of each
 * fragment (copies, on file systems without hard links). Making it takes no lock that a commit waits for.
 * Does I/O; any thread. */
#ifndef SY_EXPORT_SNAPSHOT_H
#define SY_EXPORT_SNAPSHOT_H

#include <stdbool.h>
#include <stdint.h>

#include "common/err.h"

struct sy_snapshot_options {
    const char *state_dir;
    const char *out;     /* Emptied first. The caller removes it, also after an error. */
    uint64_t checkpoint; /* 0: the newest version of each fragment. */
    bool has_history;    /* Copies the whole event tape, which a restore needs and an export does not. */
};

/* DL_ENOTFOUND: the shard has no state, or the checkpoint is gone. */
DL_MUST_CHECK enum dl_rc sy_snapshot_make(const struct sy_snapshot_options *options, struct dl_err *err);

#endif
