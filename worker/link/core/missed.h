/* Pushes of the basic exchange that missed their round. */
#ifndef DL_WORKER_LINK_CORE_MISSED_H
#define DL_WORKER_LINK_CORE_MISSED_H

#include "worker/link/core/state.h"

/* Whether no learner waits for the round of this pull, nor for its update. */
bool wk_nobody_waits(const struct dl_wire_pull *pull);
/* Whether an update would replace work on the fragment that no push has carried, and there is a place to keep it. */
bool wk_is_unheard(const struct wk_link *link, uint32_t fragment);
/* A PULL came: true when a push that is here goes out for its round, instead of a new one. */
bool wk_missed_offer(struct wk_link *link, uint32_t fragment, const struct dl_wire_pull *pull);
/* The push of this round was late: true when it is kept for the next one. */
bool wk_missed_late(struct wk_link *link, uint32_t fragment, uint64_t round);

#endif
