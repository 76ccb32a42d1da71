/* dl_parts: splits a failover record into RECORD messages, and joins them again. Syncers and learners do both.
 *
 * Pure, except that joining allocates; any thread. */
#ifndef DL_COMMON_WIRE_PARTS_H
#define DL_COMMON_WIRE_PARTS_H

#include "common/buf.h"
#include "common/wire/wire.h"

/* Fills `out` with the part of `text` that begins at `offset`, and returns where the next one begins. */
size_t dl_parts_split(const char *text, size_t size, size_t offset, struct dl_wire_record *out);

/* Appends a part to `joined`; one at offset 0 begins anew. DL_OK: the record is complete. DL_AGAIN: parts are missing.
 * DL_EPROTO: the part does not continue the record. DL_ENOMEM. */
DL_MUST_CHECK enum dl_rc dl_parts_join(struct dl_buf *joined, const struct dl_wire_record *part, struct dl_err *err);

#endif
