/* op_archive: packs a listing as a tar.gz. Equal files give equal bytes, so the hash identifies the code.
 *
 * Reads files; any thread. */
#ifndef OP_SUBMIT_ARCHIVE_H
#define OP_SUBMIT_ARCHIVE_H

#include "operator/submit/listing.h"

struct op_archive {
    uint8_t *data; /* The caller frees it. */
    size_t size;
};

DL_MUST_CHECK enum dl_rc op_archive_make(const struct op_listing *listing, struct op_archive *out, struct dl_err *err);

#endif
