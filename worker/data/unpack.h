/* wk_unpack: unpacks a whole file of any known packing into a spool.
 *
 * Any thread. Layer: worker/data. */
#ifndef WK_DATA_UNPACK_H
#define WK_DATA_UNPACK_H

#include <stddef.h>
#include <stdint.h>

#include "common/err.h"
#include "worker/data/look.h"
#include "worker/data/spool.h"

/* Fills the empty spool `out` with the content, checked against the checksums in the file. DL_ECORRUPT: damaged,
 * truncated, or followed by something else. Other errors are the spool's. */
DL_MUST_CHECK enum dl_rc wk_unpack(enum wk_packing packing, const uint8_t *packed, size_t packed_size,
                                   struct wk_spool *out, struct dl_err *err);

#endif
