/* op_archive: packs a listing as a tar.gz, and reads that back. Equal files give equal bytes, so the
 * hash identifies the code.
 *
 * Reads files; any thread. */
#ifndef OP_SUBMIT_ARCHIVE_H
#define OP_SUBMIT_ARCHIVE_H

#include "cli/submit/listing.h"

struct op_archive {
    uint8_t *data; /* The caller frees it. */
    size_t size;
};

DL_MUST_CHECK enum dl_rc op_archive_make(const struct op_listing *listing, struct op_archive *out, struct dl_err *err);

struct op_entry {
    char *path;
    const char *content; /* Not terminated. */
    size_t size;
    bool is_executable;
};
struct op_entries {
    struct op_entry *items; /* Sorted by path. */
    size_t count, capacity;
    char *tar; /* Holds the contents. */
};
/* DL_EINVAL: the archive is damaged, or too large. Release `*out` after a failure too. */
DL_MUST_CHECK enum dl_rc op_archive_read(const struct op_archive *archive, struct op_entries *out, struct dl_err *err);
const struct op_entry *op_entries_find(const struct op_entries *entries, const char *path); /* NULL: there is none. */
void op_entries_release(struct op_entries *entries);

#endif
