/* sy_coverage: how completely the passes over the data were trained on. It follows from the ledger's open leases and
 * queue, so it needs no memory for each item. Pure. */
#ifndef DL_SYNCER_CORE_COVERAGE_H
#define DL_SYNCER_CORE_COVERAGE_H

#include "common/status/audit.h"
#include "syncer/core/core.h"

struct sy_pass_shape {
    uint64_t length; /* Positions in one pass; 0: unknown. */
    uint64_t part;   /* In a stream of parts: the positions of each span that hold data. */
    uint64_t block;  /* Items at each position. */
};

/* The items in a pass if the data's identity (common/data_identity.h) tells; otherwise 0. */
uint64_t sy_coverage_items(const char *identity);
/* The items at one position of a stream, at most; 0 if the identity is not that of a stream. */
uint64_t sy_coverage_block(const char *identity);
struct dl_coverage sy_coverage_of(const struct sy_ledger *ledger, struct sy_pass_shape shape);
/* `reported_items`: the length of a pass in a script's own order, or 0. */
struct dl_coverage sy_core_coverage(const struct sy_core *core, uint64_t reported_items);

#endif
