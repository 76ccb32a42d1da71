/* Delivers the tape's entries to every shard. Owns link->tape. */
#ifndef DL_WORKER_LINK_CORE_TAPE_H
#define DL_WORKER_LINK_CORE_TAPE_H

#include "worker/link/core/state.h"

/* The next TAPE of a connection up to `position`, into `out`; false: all that is sent. */
bool wk_tape_send(struct wk_link *link, uint32_t shard, uint64_t position, struct dl_wire_message *out);
/* A shard says what it has durable: after a (re)connect, when what it lacks is sent again, and later on. */
void wk_tape_welcomed(struct wk_link *link, uint32_t shard, uint64_t acked);
void wk_tape_acked(struct wk_link *link, uint32_t shard, uint64_t acked);

#endif
