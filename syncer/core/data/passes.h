/* sy_passes: sizes leases and times the job's end so that every pass that the token budget pays for is complete.
 *
 * With leases of a fixed length, fast learners spend the budget on the next pass while slow ones still hold a part of
 * this one. For learners that report their progress (holder->is_paced), four rules prevent that:
 *
 *   1. Leases shrink toward the end of a pass, in proportion to each learner's speed.
 *   2. Once a pass is handed out, a slow learner keeps only its next few steps, and an absent one keeps nothing.
 *   3. Data loaders prefetch, so some leases lie beyond the last pass. A learner pauses before it trains on those.
 *   4. Steps that were spent beyond that pass or were lost in it do not end the job before the pass is complete.
 *
 * Rules 3 and 4 hold the job up for a limited time only. Pure; it reads the ledger, and leases.h acts on the answers.
 * Positions are the ledger's, from data_first on. */
#ifndef DL_SYNCER_CORE_PASSES_H
#define DL_SYNCER_CORE_PASSES_H

#include "syncer/core/budget/count.h"

#define SY_NO_LIMIT UINT64_MAX

struct sy_passes {
    const struct sy_claims *claims;
    const struct sy_count *count;
    const struct sy_ledger *ledger;
    uint64_t length;            /* Positions in one pass, as learners report it; 0: unknown. */
    uint64_t part_used;         /* In a stream of parts: the most positions that one has turned out to use. */
    double tokens, positions;   /* Trained together, which gives the tokens per position. */
    uint64_t limit;             /* Rule 3: training on positions from here on has to wait. */
    uint64_t owed;              /* Untrained positions below the limit. */
    int64_t waits_ns, moved_ns; /* When the job began to wait for those, 0 if it does not; when they last fell. */
    bool is_waived;             /* It has waited for too long. */
};

/* Where the passes end that are handed out completely. */
uint64_t sy_passes_handed_out(const struct sy_passes *passes);
/* Rule 1, for a holder that would otherwise get `usual` positions. */
uint64_t sy_passes_lease_length(const struct sy_passes *passes, const struct sy_holder *holder, uint64_t usual);
/* Rule 2: how many untaken positions a holder may keep, and when an absent one loses its leases (or INT64_MAX). */
uint64_t sy_passes_kept(const struct sy_passes *passes, const struct sy_holder *holder);
int64_t sy_passes_recall_ns(const struct sy_passes *passes, const struct sy_holder *holder);

/* Records the progress in a META. `tokens` were trained since the previous one. */
void sy_passes_progress(struct sy_passes *passes, struct sy_holder *holder, const struct dl_wire_meta *meta,
                        uint64_t tokens);

/* Updates `limit`. Call after every event, before the others. `is_paused`: a learner stands at the limit. */
void sy_passes_run(struct sy_passes *passes, bool is_paused);
bool sy_passes_delay_end(const struct sy_passes *passes); /* Rule 4. */
int64_t sy_passes_deadline(const struct sy_passes *passes);

#endif
