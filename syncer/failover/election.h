/* sy_election: chooses the learner from whose weights a replacement syncer continues.
 *
 * When a syncer's node is lost, the operator raises the shard's term and starts a syncer with an empty volume. Every
 * learner holds a recent version of each fragment, and the state that is not weights travels in a record (record.h):
 *
 *   election   learners connect, say which versions they hold, and hand in their records
 *   import     the newest record becomes the new state folder (import.h)
 *   seeding    the elected learner uploads its weights, which get version numbers that the old syncer cannot have used
 *
 * The term is the fencing token. A learner that has seen a term refuses all lower ones, and so does the bucket.
 *
 * Pure; owner's thread only. */
#ifndef SY_FAILOVER_ELECTION_H
#define SY_FAILOVER_ELECTION_H

#include "common/spec/spec.h"
#include "common/wire/wire.h"
#include "syncer/core/gap.h"

struct sy_offer { /* The weights that a learner has. */
    uint64_t nonce;
    uint32_t learner;
    bool is_remote;
    uint64_t version_sum, version_max; /* Over the shard's fragments; 0 unless it holds all of them. */
};

struct sy_election {
    const struct dl_spec *spec;
    int64_t deadline_ns;
    uint32_t expected; /* Learners that the newest record knows as connected; 0: unknown. */
    uint32_t count;
    bool has_come[DL_SPEC_LEARNERS_MAX];
    struct sy_offer winner; /* `version_sum` 0: nobody so far. */
};

/* How long a replacement syncer waits for a learner that has weights. */
int64_t sy_election_patience_ns(const struct dl_spec *spec);

struct sy_offer sy_offer_of(const struct dl_spec *spec, const struct dl_wire_hello *hello, bool is_remote);

void sy_election_init(struct sy_election *election, const struct dl_spec *spec, int64_t now_ns);
/* Call once the learner has handed in its record, or is known to have none. A repeat is harmless. */
void sy_election_add(struct sy_election *election, int64_t now_ns, const struct sy_offer *offer);
bool sy_election_is_over(const struct sy_election *election, int64_t now_ns);

/* The version that the winner's weights get. `recorded` is the highest one in the record, written `terms` ago. */
uint64_t sy_election_first_version(const struct sy_election *election, uint64_t recorded, uint32_t terms);

#endif
