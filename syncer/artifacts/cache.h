/* The area `cache`: archives that only save a replacement time, and so give way to everything else. Does I/O. */
#ifndef SY_ARTIFACTS_CACHE_H
#define SY_ARTIFACTS_CACHE_H

#include <stdint.h>

#include "common/err.h"

uint64_t sy_cache_bytes(const char *folder);
/* Removes the oldest archives until at most `bytes` are left. */
DL_MUST_CHECK enum dl_rc sy_cache_shrink(const char *folder, uint64_t bytes, struct dl_err *err);

#endif
