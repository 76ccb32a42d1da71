/* Reads one shard's event tape into a sim_record. Only record.c and record_db.c include this header. */
#ifndef DL_REPLAY_RECORD_DB_H
#define DL_REPLAY_RECORD_DB_H

#include "sim/replay/record.h"

/* Adds what the tape in `folder` says; the tape itself says which shard it belongs to. The first tape gives job and
 * layout, and the others must have the same. */
DL_MUST_CHECK enum dl_rc sim_record_read(struct sim_record *record, const char *folder, struct dl_err *err);
/* Makes room for one more element of `size` bytes and returns it, zeroed. NULL: no memory. */
void *sim_record_grow(void **array, uint32_t *count, size_t size);

#endif
