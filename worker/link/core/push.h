/* The transitions of a fragment's push. See fragment.h for who may change a fragment. */
#ifndef DL_WORKER_LINK_CORE_PUSH_H
#define DL_WORKER_LINK_CORE_PUSH_H

#include "worker/link/core/state.h"

void wk_push_on_pull(struct wk_link *link, const struct dl_wire_pull *pull); /* For the basic exchange and seeds. */

/* Each returns true when `step` says what the trainer has to do next. */
bool wk_push_next_seed(struct wk_link *link, struct wk_step *step);
bool wk_push_next_snapshot(struct wk_link *link, struct wk_step *step);
bool wk_push_next_encode(struct wk_link *link, struct wk_step *step);
bool wk_push_rescue(struct wk_link *link, uint32_t fragment, const struct dl_wire_update *update, struct wk_step *step);

bool wk_push_on_copying(struct wk_link *link, uint32_t fragment); /* False: the push was dropped meanwhile. */
void wk_push_abandon_copies(struct wk_link *link);

void wk_push_on_none_sent(struct wk_link *link, uint32_t fragment);
void wk_push_on_head_sent(struct wk_link *link, uint32_t fragment, uint64_t transfer);
void wk_push_on_chunk(struct wk_link *link, uint32_t fragment, uint32_t bytes); /* The shell begins to read it. */
int32_t wk_push_on_chunk_sent(struct wk_link *link, uint32_t fragment, uint32_t bytes); /* As wk_link_on_chunk_sent. */

#endif
