/* What the network thread asks before it ends a working connection. Call it under the hub's lock. */
#ifndef DL_WORKER_LINK_CORE_CONNECT_H
#define DL_WORKER_LINK_CORE_CONNECT_H

#include "worker/link/core/link.h"

/* Whether a reconnect would cut no transfer, and neither the learner's last pushes nor the job's end. */
bool wk_link_may_reconnect(const struct wk_link *link, uint32_t shard);

#endif
