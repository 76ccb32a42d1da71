/* sy_leases: the learners' leases of data, on shard 0 (ledger.h). A learner that is merely cut off keeps what it has.
 * One that said goodbye, was superseded, or has been gone for longer than an outage may last gives it back, but not
 * while one of its pushes waits in an open round. Near the end of a pass over the data, passes.h has stricter rules.
 *
 * Only a learner knows how far its data loader has read. So a lease is shortened in three messages: the syncer recalls
 * its rest, the learner offers what it has not taken and stays out of that, and the syncer tells the new length once
 * it is durable. Older learners make no offer, and keep their leases. */
#ifndef DL_SYNCER_CORE_LEASES_H
#define DL_SYNCER_CORE_LEASES_H

#include "syncer/core/data/passes.h"
#include "syncer/core/data/revisions.h"
#include "syncer/core/rounds/rounds.h"

struct sy_lease_stop { /* A learner pauses before position `cursor` of `lease`. Lease 0: it does not. */
    uint64_t lease, cursor;
};

struct sy_lessee {
    struct sy_lease_stop stop;    /* Every LEASE carries it. */
    uint64_t lost_lease;          /* It is yet to be told that this lease is revoked; 0: none. */
    struct sy_revision *outdated; /* The earlier revision whose data it has; NULL: it has the current one's. */
    uint64_t outdated_span;
    uint32_t holder;  /* Its number in the ledger; SY_NO_HOLDER: none. */
    bool has_asked;   /* On this connection. Until then, it is unknown which grants it has missed. */
    bool was_stinted; /* The log has said that it got less data than it asked for. */
};

struct sy_leases {
    const struct sy_shard *shard;
    const struct sy_roster *roster;
    const struct sy_claims *claims;
    const struct sy_rounds *rounds;
    const char *identity; /* Describes the job's data. */
    struct sy_lessee *members;
    struct sy_ledger ledger; /* Empty except on shard 0. */
    struct sy_passes passes;
    bool is_queued;   /* A LEDGER action waits. */
    uint64_t awaited; /* The serial number of the change that is being written; 0: none is. */
};

DL_MUST_CHECK enum dl_rc sy_lease_restore(struct sy_leases *leases, const struct sy_ledger_state *state,
                                          struct dl_err *err);
void sy_lease_start(struct sy_leases *leases); /* At the first event. */
void sy_lease_assign(struct sy_leases *leases, uint32_t m);
/* Call before sy_lease_admit. The leases of a learner with `outdated` data are in no ledger. `identity` is HELLO's. */
void sy_lease_set_outdated(struct sy_leases *leases, uint32_t m, struct sy_revision *outdated, const char *identity);
void sy_lease_admit(struct sy_leases *leases, uint32_t m);
void sy_lease_leave(struct sy_leases *leases, uint32_t m, enum sy_leave why);
void sy_lease_progress(struct sy_leases *leases, uint32_t m, const struct dl_wire_meta *meta); /* Before its reports. */
void sy_lease_plan(struct sy_leases *leases); /* After every event, before the budget is checked, */
void sy_lease_run(struct sy_leases *leases);  /* and after that and the pulls. */
int64_t sy_lease_deadline(const struct sy_leases *leases);
void sy_lease_request(struct sy_leases *leases, uint32_t m, const struct dl_wire_lease_request *request);
void sy_lease_changes(struct sy_leases *leases, struct sy_ledger_changes *changes);
void sy_lease_durable(struct sy_leases *leases, uint64_t serial);
enum dl_verdict sy_lease_judge(const struct sy_leases *leases, uint32_t m, const struct dl_wire_push *push);
void sy_lease_count(struct sy_leases *leases, const struct sy_participant *who);

#endif
