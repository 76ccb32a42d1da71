/* When a leaving learner has pushed all its unmerged work. */
#ifndef DL_WORKER_LINK_CORE_FLUSH_H
#define DL_WORKER_LINK_CORE_FLUSH_H

#include "worker/link/core/state.h"

bool wk_flush_is_on(const struct wk_link *link, uint32_t shard);      /* The shard's pulls are still answered. */
bool wk_flush_is_pending(const struct wk_link *link, uint32_t shard); /* GOODBYE has to wait. */
/* The pull to answer first. In a flush that is the fragment with the most steps, in case time runs out. */
uint32_t wk_flush_first(const struct wk_link *link);

#endif
