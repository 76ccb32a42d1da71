/* sy_restore: rebuilds a shard's state folder from the newest complete checkpoint in the bucket. Blocks; one thread. */
#ifndef SY_BACKUP_RESTORE_H
#define SY_BACKUP_RESTORE_H

#include "syncer/backup/archive.h"

/* The state folder must have no tape.db, and has none after a failure or a crash. `*id` gets the checkpoint, or 0 if
 * the bucket has none. DL_EINVAL: it belongs to a different job, or a new job finds the export of one that has
 * finished with its budget. DL_ECORRUPT: it is damaged. DL_ECONFLICT: another
 * run is writing to the bucket. DL_ENOTFOUND: there is no such bucket. */
DL_MUST_CHECK enum dl_rc sy_restore(struct sy_archive *archive, bool is_new_job, uint64_t *id, struct dl_err *err);

/* For a syncer that the operator may still replace. DL_AGAIN: the checkpoint that sy_restore would take has other
 * shards, or more than `parameters_max` (0: any number), and `err` describes it by DL_STORED_SHAPE_FORMAT. */
DL_MUST_CHECK enum dl_rc sy_restore_check_size(struct sy_archive *archive, uint64_t parameters_max, struct dl_err *err);

#endif
