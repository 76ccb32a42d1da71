/* The transitions of a fragment's updates. See fragment.h for who may change a fragment. */
#ifndef DL_WORKER_LINK_CORE_UPDATE_H
#define DL_WORKER_LINK_CORE_UPDATE_H

#include "worker/link/core/state.h"

void wk_update_on_head(struct wk_link *link, uint32_t shard, const struct dl_wire_update *update);
void wk_update_on_chunk(struct wk_link *link, uint32_t fragment, uint32_t slot, uint32_t bytes);
void wk_update_on_received(struct wk_link *link, uint32_t fragment, uint32_t slot, bool intact);
/* The trainer is about to apply a version that it has fetched from a peer. */
void wk_update_adopt(struct wk_link *link, uint32_t fragment, const struct wk_offer *offer);
/* Returns true when `step` says what the trainer has to do next. */
bool wk_update_next_apply(struct wk_link *link, struct wk_step *step);
void wk_update_on_applied(struct wk_link *link, uint32_t fragment);

#endif
