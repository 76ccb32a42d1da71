/* The terms that the syncers set in WELCOME. Owns link->terms. */
#ifndef DL_WORKER_LINK_CORE_WELCOME_H
#define DL_WORKER_LINK_CORE_WELCOME_H

#include "worker/link/core/state.h"

void wk_on_welcome(struct wk_link *link, int64_t now_ns, uint32_t shard, const struct dl_wire_welcome *welcome);

#endif
