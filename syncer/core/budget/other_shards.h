/* sy_other_shards: what this shard knows of the other shards' counts of tokens (count.h).
 *
 * Shards do not talk to each other, and one that was away may have missed work that the others have merged. So each
 * learner compares the counts that it hears (worker/link/core/shard_counts.h), and tells every shard how far it is
 * ahead of the lowest, and whether one is out of reach. The lower median of these reports counts, so no minority
 * decides. */
#ifndef DL_SYNCER_CORE_OTHER_SHARDS_H
#define DL_SYNCER_CORE_OTHER_SHARDS_H

#include "syncer/core/members/roster.h"

struct sy_other_shards {
    const struct sy_roster *roster;
    struct dl_wire_lead *reports; /* By member, on its present connection. */
    /* Both stand while no learner reports. */
    uint64_t surplus; /* This shard's count exceeds the job's by so many tokens. */
    bool is_awaited;  /* Another shard is away, or cannot confirm its count yet. */
};

/* Counts that are heard at different times differ by up to `noise` tokens, which is no surplus. */
void sy_other_shards_report(struct sy_other_shards *others, uint32_t m, struct dl_wire_lead report, uint64_t noise);

#endif
