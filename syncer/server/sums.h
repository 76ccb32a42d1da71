/* The pushes that a site's relay holds back, and the sums that stand for their data (common/wire/relay.h).
 *
 * Each push is announced, judged and counted as its learner's own. A sum only supplies their data, and only for pushes
 * under the same credential. So it gives a site no power beyond that of its learners' own pushes. */
#ifndef SY_SERVER_SUMS_H
#define SY_SERVER_SUMS_H

#include "syncer/server/incoming.h"

/* Answers a PUSH with `is_held`, once the core has judged it. */
void sy_sums_on_push(struct sy_conn *conn, const struct sy_transfer *transfer);
/* Takes HOLD or SUM. */
DL_MUST_CHECK enum dl_rc sy_sums_on_message(struct sy_conn *conn, const struct dl_wire_message *message,
                                            struct dl_err *err);
/* All data have come that a SUM announced. Tells the core. */
void sy_sums_on_complete(struct sy_conn *conn, const struct sy_transfer *transfer, struct sy_measured measured);
/* Drops a push for its verdict, and tells the relay if that holds it. `conn` may be NULL. */
void sy_sums_drop(struct sy_server *server, struct sy_conn *conn, struct sy_incoming *push);
/* Whether the relay has held a push until its work is too old to be worth anything. */
bool sy_sums_are_overdue(const struct sy_conn *conn, int64_t now_ns);

#endif
