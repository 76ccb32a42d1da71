/* Finds the versions that a checkpoint descends from, and how much of each lease their pushes had seen. Rollbacks and
 * the pruning of leases must agree on that. Call with the store's lock held, inside a transaction. */
#ifndef SY_STORE_ANCESTRY_H
#define SY_STORE_ANCESTRY_H

#include "syncer/store/store.h"

/* Fills the temporary table surviving(fragment, low, high) with the stretches of versions. */
DL_MUST_CHECK enum dl_rc sy_store_note_ancestors(struct sy_store *store, uint64_t checkpoint, struct dl_err *err);

/* The rows of `table` that belong to those versions. */
#define SY_SURVIVING(table) " FROM temp.surviving JOIN " table " USING(fragment) WHERE version BETWEEN low AND high"

/* Fills temp.seen with how far their pushes had read. `pushes` is `participants`, or a selection from it. */
#define SY_NOTE_SEEN(pushes)                                                                                           \
    "CREATE TEMP TABLE IF NOT EXISTS seen(uid TEXT, nonce TEXT, lease INTEGER, cursor INTEGER,"                        \
    " PRIMARY KEY(uid, nonce, lease)) WITHOUT ROWID; DELETE FROM temp.seen;"                                           \
    "INSERT INTO temp.seen SELECT uid, nonce, lease, max(cursor) FROM (SELECT uid, nonce, lease, cursor" SY_SURVIVING( \
        pushes) " UNION ALL SELECT uid, nonce, lease, cursor" SY_SURVIVING("pruned_leases") ") WHERE lease > 0 GROUP " \
                                                                                            "BY 1, 2, 3;"

/* How many positions of the lease `l` they had seen. It counts in full if a push has seen a later lease of the same
 * process. Otherwise the pushes that name it say how much. A lease without a holder was counted before a failover. */
#define SY_SEEN_POSITIONS                                                                                              \
    "CASE WHEN l.uid = '' THEN l.counted WHEN l.counted = l.count AND EXISTS(SELECT 1 FROM temp.seen s"                \
    " WHERE s.uid = l.uid AND s.nonce = l.nonce AND s.lease > l.lease) THEN l.count"                                   \
    " ELSE min(l.counted, coalesce((SELECT cursor FROM temp.seen s"                                                    \
    " WHERE s.uid = l.uid AND s.nonce = l.nonce AND s.lease = l.lease), 0)) END"

#endif
