/* What the link's other modules need of a joiner's recovery. Owns link->recover. */
#ifndef DL_WORKER_LINK_CORE_RECOVER_INTERNAL_H
#define DL_WORKER_LINK_CORE_RECOVER_INTERNAL_H

#include "worker/link/core/state.h"

void wk_recover_on_peers(struct wk_link *link, int64_t now_ns, uint32_t shard, const struct dl_wire_peers *peers);
void wk_recover_on_held(struct wk_link *link, const struct dl_wire_held *held);
void wk_recover_on_welcome(struct wk_link *link, int64_t now_ns, uint32_t shard);
void wk_recover_forget(struct wk_link *link, uint32_t shard);
bool wk_recover_asks(const struct wk_link *link); /* HELLO's `recover`. */
/* The next message about recovery on this connection; false: none. */
bool wk_recover_send(struct wk_link *link, uint32_t shard, struct dl_wire_message *out);
/* Looks whether the next thing to do is to fetch. False: recovery is over, or was never on; or it waits, until
 * `*until_ns`. */
bool wk_recover_step(struct wk_link *link, int64_t now_ns, int64_t *until_ns);
bool wk_recover_is_over(const struct wk_link *link);
/* Before the base copy is made: a peer is asked first, since it takes as long for its snapshot. False:
 * nobody is to be asked. */
bool wk_recover_goes_first(struct wk_link *link, int64_t now_ns, struct wk_step *step);

#endif
