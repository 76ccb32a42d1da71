/* sy_replicate: keeps copies of the shard's failover record (syncer/failover/record.h) on its learners. Without a term,
 * which only the operator gives, nothing is sent. Network thread only. */
#ifndef SY_SERVER_REPLICATE_H
#define SY_SERVER_REPLICATE_H

#include "syncer/server/process.h"

/* Call once the state is restored. */
DL_MUST_CHECK enum dl_rc sy_replicate_open(struct sy_server *server, struct dl_err *err);
void sy_replicate_close(struct sy_server *server);

void sy_replicate_tick(struct sy_server *server, const struct sy_core_view *view);
/* Call before a LEASE is sent, so that a successor does not lease the same data to somebody else. */
void sy_replicate_lease(struct sy_conn *conn);
/* Whether the state folder began with a takeover. Call the first when one has been confirmed. */
void sy_replicate_read_source(struct sy_server *server);
bool sy_replicate_is_from_learners(const struct sy_server *server);
/* Whether a replacement syncer could continue from this learner alone. */
bool sy_replicate_is_standby(const struct sy_conn *conn);

#endif
