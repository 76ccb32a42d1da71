/* The learner's part in a syncer failover. Owns link->failover. */
#ifndef DL_WORKER_LINK_CORE_FAILOVER_H
#define DL_WORKER_LINK_CORE_FAILOVER_H

#include "worker/link/core/state.h"

/* Returns false, and closes the connection, if the syncer that sent this WELCOME has been replaced. */
bool wk_failover_admits(struct wk_link *link, uint32_t shard, const struct dl_wire_welcome *welcome);
void wk_failover_on_record(struct wk_link *link, uint32_t shard, const struct dl_wire_record *part);
/* Puts the next part of a record that was asked for into `out`; false: there is none. */
bool wk_failover_send(struct wk_link *link, uint32_t shard, struct dl_wire_message *out);
void wk_failover_on_lost(struct wk_link *link, uint32_t shard);

#endif
