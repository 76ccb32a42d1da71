/* The gap that a failover leaves in a fragment's version numbers (syncer/failover/election.h). */
#ifndef DL_SYNCER_CORE_GAP_H
#define DL_SYNCER_CORE_GAP_H

#include <stdint.h>

/* Versions that are skipped per term. The old syncer may still merge with learners on its side of a partition. */
#define SY_FAILOVER_VERSION_GAP 10000

/* The version that a fragment would have without any gap, for schedules that count merges. `merges` is the mean over
 * the shard's fragments. */
static inline uint64_t sy_version_without_gaps(uint64_t version, uint64_t merges)
{
    return version > merges + SY_FAILOVER_VERSION_GAP / 2 ? merges + 1 : version;
}

#endif
