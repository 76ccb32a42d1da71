/* dl_terms: the terms of a job's shards as text, such as "0,2". A shard's term counts its failovers and is its fencing
 * token. The operator writes the list into the syncers' pods. Pure; any thread. */
#ifndef DL_COMMON_TERMS_H
#define DL_COMMON_TERMS_H

#include <stdbool.h>
#include <stdint.h>

#include "common/spec/spec.h"

#define DL_TERM_MAX 999999
#define DL_TERMS_TEXT_MAX (DL_SPEC_SHARDS_MAX * 7 + 1)

/* Returns false if the text has no valid entry for this shard. */
bool dl_terms_read(const char *text, uint32_t shard, uint32_t *out);
void dl_terms_write(const uint32_t *terms, uint32_t shards, char out[DL_TERMS_TEXT_MAX]);

#endif
