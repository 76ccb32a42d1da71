/* sy_batches: detects identical batches. A trainer that reads its data without the ledger reports a digest of its first
 * batches. Two processes with the same digest repeat each other's work, which no loss curve shows. Only the user can
 * fix that, so it becomes a warning in the job's status. */
#ifndef DL_SYNCER_CORE_BATCHES_H
#define DL_SYNCER_CORE_BATCHES_H

#include "syncer/core/members/roster.h"

struct sy_first_batches {
    /* The slot's last report. It outlives its process, since a restarted learner may get the same slot. */
    uint64_t digest, nonce;
    uint32_t learner;
    bool has_reported, repeats;
    uint32_t repeated_learner; /* Who reported the same digest before. */
};

struct sy_batches {
    const struct sy_roster *roster;
    struct sy_first_batches *members;
};

void sy_batches_assign(struct sy_batches *batches, uint32_t m);
void sy_batches_report(struct sy_batches *batches, uint32_t m, uint64_t digest);
void sy_batches_warning(const struct sy_batches *batches, char *text, size_t size); /* Fills `text` if it is empty. */

#endif
