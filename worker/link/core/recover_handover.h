/* wk_link, the handover of training state: confirms to the syncers what this learner has, and decides how long a
 * learner that has joined without a peer's state keeps asking for one.
 *
 * One round of that search is wk_handover_ask, an answer from shard 0, a fetch from the peers that it names, and
 * wk_handover_conclude. Pure, as all of wk_link; under the same lock. */
#ifndef DL_WORKER_LINK_CORE_RECOVER_HANDOVER_H
#define DL_WORKER_LINK_CORE_RECOVER_HANDOVER_H

#include "worker/link/core/link.h"

enum wk_search {
    WK_SEARCH_AGAIN,
    WK_SEARCH_NOBODY,   /* The state exists nowhere, as far as the syncer knows. */
    WK_SEARCH_GIVEN_UP, /* Another learner has it. */
};

void wk_handover_confirm(struct wk_link *link, struct dl_handover handover);
struct dl_handover wk_handover_confirmed(const struct wk_link *link);

/* Begins a round. */
void wk_handover_ask(struct wk_link *link, int64_t now_ns);
const struct dl_wire_peers *wk_handover_answer(const struct wk_link *link); /* NULL: none yet. */
/* Ends a round that has brought no state. The whole search may take `limit_ns`. */
enum wk_search wk_handover_conclude(struct wk_link *link, int64_t now_ns, int64_t limit_ns);

/* For the other modules of the core. */
void wk_handover_on_welcome(struct wk_link *link, uint32_t shard);
void wk_handover_on_peers(struct wk_link *link, const struct dl_wire_peers *peers);
bool wk_handover_is_due(const struct wk_link *link, uint32_t shard); /* A HEARTBEAT has to tell something new. */
void wk_handover_fill(struct wk_link *link, uint32_t shard, struct dl_wire_heartbeat *heartbeat);

#endif
