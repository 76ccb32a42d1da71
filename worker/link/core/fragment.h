/* The transitions that a fragment's pushes and updates share. link->fragments is changed only here, by push.c and
 * update.c, and by the rules that those apply: missed.c, adaptive.c and deferred.c. */
#ifndef DL_WORKER_LINK_CORE_FRAGMENT_H
#define DL_WORKER_LINK_CORE_FRAGMENT_H

#include "worker/link/core/state.h"

void wk_fragments_on_step(struct wk_link *link, uint64_t tokens);
void wk_fragments_on_lost(struct wk_link *link, uint32_t shard); /* Its pulls and partial transfers end. */
bool wk_fragments_forget_newer(struct wk_link *link, const struct dl_wire_welcome *welcome);
void wk_fragments_forget_all(struct wk_link *link);                    /* Every fragment has to be taken anew. */
void wk_fragment_on_reported(struct wk_link *link, uint32_t fragment); /* A META carries its state. */
/* Version held: applied, or complete and waiting for its boundary. */
uint64_t wk_version_held(const struct wk_fragment *fragment);
void wk_fragment_wire(const struct wk_link *link, uint32_t fragment, struct dl_wire_fragment *out);

/* Drops a push that has not been sent in full. */
void wk_push_drop(struct wk_link *link, uint32_t fragment);
/* Whoever worked on a dropped push's bytes is done with them. */
void wk_push_dropped(struct wk_link *link, uint32_t fragment);
/* What a push that is taken now says of itself, as the difference to `base_version`. */
struct dl_push_facts wk_push_facts(const struct wk_link *link, uint32_t fragment, uint64_t base_version);
/* Answers a pull of the values, if there is one. Its bytes are the base copy's: no snapshot is needed, but it
 * must be there and not change; else this is called again when it is (WK_STEP_SEED), when the update is applied, when
 * the push's memory is free. */
void wk_push_seed(struct wk_link *link, uint32_t fragment);

#endif
