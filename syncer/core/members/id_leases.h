/* sy_id_leases: divides an invitation's learner ids among the machines that share it.
 *
 * Each `diloco join` leases consecutive ids from shard 0 under a random holder number, and renews the lease with its
 * status requests. Leases are kept in memory only: after a restart of the syncer, the renewals restore them.
 *
 * The machines also offer their relays (common/relay_offer.h). Each is told the oldest offer that it has not reported
 * as failing. So machines that reach each other agree, and one that reaches nobody displaces no relay. Pure. */
#ifndef DL_SYNCER_CORE_ID_LEASES_H
#define DL_SYNCER_CORE_ID_LEASES_H

#include "common/auth/grants.h"
#include "common/relay_offer.h"

#define SY_ID_LEASE_NS INT64_C(45000000000)

struct sy_id_lease {
    uint64_t holder;
    int64_t until_ns;
    char relay[DL_RELAY_OFFER_BYTES];     /* What its holder offers, */
    int64_t offered_ns;                   /* and since when without a break. */
    uint8_t failed[DL_GRANT_IDS_MAX / 8]; /* By id, as bits: the offers that have failed for its holder. */
    int64_t retry_ns;                     /* When it tries them again. */
    uint32_t retries;
    bool is_connected, is_banned; /* Set by the caller before a claim. */
};

struct sy_id_claim {
    uint64_t holder;
    uint32_t learners;                 /* 0 releases the holder's ids. */
    uint32_t first;                    /* The ids that are being renewed; 0: any. */
    char relay[DL_RELAY_OFFER_BYTES];  /* The address of the machine's relay; empty: it offers none. */
    char failed[DL_RELAY_OFFER_BYTES]; /* An offer that does not work for it; may be empty. */
};

/* Leases ids of `grant`, and sets `claim->first`. `room` is how many remote learners the job may have in all.
 * DL_EFULL: the invitation or the job is full. */
DL_MUST_CHECK enum dl_rc sy_id_leases_claim(struct sy_id_lease leases[DL_GRANT_IDS_MAX], const struct dl_grant *grant,
                                            uint32_t room, int64_t now_ns, struct sy_id_claim *claim,
                                            struct dl_err *err);

/* The relay for the machine whose first id is `asker` (0: any machine); empty: there is none. */
const char *sy_id_leases_relay(const struct sy_id_lease leases[DL_GRANT_IDS_MAX], const struct dl_grant *grant,
                               uint32_t asker, int64_t now_ns);

#endif
