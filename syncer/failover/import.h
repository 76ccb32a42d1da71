/* sy_import: makes a replacement syncer's state folder from a failover record (election.h).
 *
 * The folder has no weights until the elected learner has uploaded them. Until then it is marked as provisional, and a
 * syncer that restarts discards it and holds a new election. Does I/O; any thread. */
#ifndef SY_FAILOVER_IMPORT_H
#define SY_FAILOVER_IMPORT_H

#include "syncer/failover/record.h"

/* Files of the state folder whose text is part of the record. */
#define SY_GENERATIONS_FILE "generations"

/* Writes the record into an empty folder, and gives `spec` the job's merge rule. `terms` counts the failovers since the
 * record was written. Without a record, pass one that is zero except for its shard. */
DL_MUST_CHECK enum dl_rc sy_import(const char *state_dir, struct dl_spec *spec, const struct sy_failover_record *record,
                                   uint32_t terms, struct dl_err *err);
/* Call once all weights are durable, and before any are sent. */
DL_MUST_CHECK enum dl_rc sy_import_confirm(const char *state_dir, struct dl_err *err);
/* Whether the folder's first weights came from a learner. */
bool sy_import_is_confirmed(const char *state_dir);
/* Empties a provisional folder, and leaves any other as it is. */
DL_MUST_CHECK enum dl_rc sy_import_discard(const char *state_dir, struct dl_err *err);

#endif
