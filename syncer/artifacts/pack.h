/* Presents many artifacts as one file, because each request through port forwarding takes a dozen round trips.
 *
 * A pack has, for each artifact, the line "SIZE NAME" and then its bytes. It is never written on the server.
 * Does I/O; any thread. */
#ifndef SY_ARTIFACTS_PACK_H
#define SY_ARTIFACTS_PACK_H

#include <stddef.h>

#include "syncer/artifacts/files.h"

#define SY_PACK_ALL "artifacts.pack"
#define SY_PACK_LOGS "logs.pack"
#define SY_PACK_INDEX "artifacts.index" /* The index travels beside the pack, where older clients do not look. */

/* The areas in the pack of this name; 0: it names no pack. */
unsigned sy_pack_areas(const char *name);
/* Reads up to `*size` bytes of a pack, and fewer only at its end. The folder must not change between calls. */
DL_MUST_CHECK enum dl_rc sy_pack_read(const char *folder, unsigned areas, uint64_t offset, char *out, size_t *size,
                                      struct dl_err *err);
/* Makes `folder` hold exactly the pack's files. DL_ECORRUPT: it is malformed, or names a file outside the areas. */
DL_MUST_CHECK enum dl_rc sy_pack_extract(const char *pack, const char *folder, struct dl_err *err);

#endif
