/* sy_stall: detects a job whose learners train while a fragment is no longer merged, for example because every push is
 * rejected or the quorum is never reached. The token budget still runs out, but the model lacks that training. So the
 * job warns while this lasts, and fails instead of succeeding if it lasts to the end. */
#ifndef DL_SYNCER_CORE_STALL_H
#define DL_SYNCER_CORE_STALL_H

#include "syncer/core/trust/claims.h"

struct sy_stall {
    const struct sy_shard *shard;
    const struct sy_claims *claims;
    struct sy_guard *guard;            /* Stores the token count at each fragment's last merge. */
    int64_t since_ns;                  /* When a fragment became overdue; 0: none is. */
    bool is_reported;                  /* It has been overdue for long enough to warn. */
    uint64_t finish_tokens;            /* The job's tokens when it began to finish; 0: it has not. */
    uint64_t job_tokens;               /* As a shard that has finished counted them; 0: unknown. */
    uint64_t start_tokens, start_step; /* The job's, as this shard knew them when this process began. */
    bool has_merged;                   /* In this process. */
    int64_t merged_ns;                 /* When it last did. */
    uint64_t first_merge_tokens;       /* The job's at its first merge. */
    uint64_t away_tokens;              /* The job's at the last merge before this shard's latest outage. */
};

void sy_stall_start(struct sy_stall *stall); /* At the first event. */
void sy_stall_run(struct sy_stall *stall);   /* After every event. */
/* A round is merged whose longest push covers `steps` after clipping, not counting new learners. `was_spent`: the
 * budget was spent when this process began. */
void sy_stall_merged(struct sy_stall *stall, uint32_t local, uint32_t steps, bool was_spent);
/* Returns the job's tokens. Learners that ended while this shard was down never report theirs, but the model is whole
 * if another one has brought its work for that time. The other shards' count then holds for this one too. */
uint64_t sy_stall_accept_survivor(struct sy_stall *stall);
/* Whether the job would fail for training that this shard missed, and that absent learners may still bring. */
bool sy_stall_awaits_work(const struct sy_stall *stall);
/* Whether the fragment still lacks the training of an outage. */
bool sy_stall_lacks_outage(const struct sy_stall *stall, uint32_t local);
/* Whether it does, and a push of so many steps brings that training. */
bool sy_stall_brings_work(const struct sy_stall *stall, uint32_t local, uint32_t steps);
bool sy_stall_is_behind(const struct sy_stall *stall); /* See sy_core_is_behind. */
/* Call before STOP is sent. Returns whether the model lacks so much training that the job must fail. */
bool sy_stall_spoils_result(struct sy_stall *stall, uint64_t rounds_merged);
void sy_stall_text(const struct sy_stall *stall, char *text, size_t size);

#endif
