/* What goes out on a connection. Owns link->out and link->evaluations. */
#ifndef DL_WORKER_LINK_CORE_SEND_H
#define DL_WORKER_LINK_CORE_SEND_H

#include "worker/link/core/state.h"

/* Fills `out` for WK_ACT_SEND, or `chunk` for WK_ACT_CHUNK. */
enum wk_act_type wk_send_next(struct wk_link *link, int64_t now_ns, uint32_t shard, struct dl_wire_message *out,
                              struct wk_chunk *chunk);
void wk_send_on_connected(struct wk_link *link, int64_t now_ns, uint32_t shard);
void wk_send_on_lost(struct wk_link *link, uint32_t shard);

#endif
