/* What tape.db records for the retention of checkpoints (retention.h). Does I/O. */
#ifndef SY_STORE_CHECKPOINT_H
#define SY_STORE_CHECKPOINT_H

#include <sqlite3.h>

#include "syncer/store/retention.h"
#include "syncer/store/store.h"

/* Records that training went well after a checkpoint. Does nothing if it has been removed. */
DL_MUST_CHECK enum dl_rc sy_store_confirm(struct sy_store *store, uint64_t id, struct dl_err *err);
DL_MUST_CHECK enum dl_rc sy_store_retention(struct sy_store *store, struct sy_retention *out, struct dl_err *err);
/* The same on any connection, also to an older schema, which records nothing. */
DL_MUST_CHECK enum dl_rc sy_retention_read(sqlite3 *db, struct sy_retention *out, struct dl_err *err);

#endif
