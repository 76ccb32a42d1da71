/* sy_coverage: how completely the passes over the data were trained on. It follows from the ledger's open leases and
 * queue, so it needs no memory for each item. Pure. */
#ifndef DL_SYNCER_CORE_COVERAGE_H
#define DL_SYNCER_CORE_COVERAGE_H

#include "common/status/audit.h"
#include "syncer/core/core.h"

/* The items in a pass if the data's identity (common/data_identity.h) tells; otherwise 0. */
uint64_t sy_coverage_items(const char *identity);
struct dl_coverage sy_coverage_of(const struct sy_ledger *ledger, uint64_t items);
struct dl_coverage sy_core_coverage(const struct sy_core *core, uint64_t items);

#endif
