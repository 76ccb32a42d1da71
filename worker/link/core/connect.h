/* What a network thread asks about one of its connections. Call these under the hub's lock. */
#ifndef DL_WORKER_LINK_CORE_CONNECT_H
#define DL_WORKER_LINK_CORE_CONNECT_H

#include "worker/link/core/link.h"

/* Whether a reconnect would cut no transfer, and neither the learner's last pushes nor the job's end. */
bool wk_link_may_reconnect(const struct wk_link *link, uint32_t shard);
/* As wk_link_tick and wk_link_deadline, for what is due on this connection. */
void wk_link_tick_shard(struct wk_link *link, int64_t now_ns, uint32_t shard);
int64_t wk_link_shard_deadline(const struct wk_link *link, uint32_t shard);
uint64_t wk_link_parameters(const struct wk_link *link);

#endif
