/* What arrives on a connection. Owns link->in. */
#ifndef DL_WORKER_LINK_CORE_INBOUND_H
#define DL_WORKER_LINK_CORE_INBOUND_H

#include "worker/link/core/state.h"

void wk_inbound_on_lost(struct wk_link *link, uint32_t shard);

#endif
