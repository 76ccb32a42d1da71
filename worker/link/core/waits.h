/* What a boundary waits for, and for how long. Owns link->waits. */
#ifndef DL_WORKER_LINK_CORE_WAITS_H
#define DL_WORKER_LINK_CORE_WAITS_H

#include "worker/link/core/state.h"

/* The trainer may take `within_steps` more steps before it has to wait; DL_UNBOUNDED: it never waits. */
void wk_waits_expect_pull(struct wk_link *link, uint32_t shard, uint32_t within_steps, uint32_t wait_ms);
void wk_waits_expect_update(struct wk_link *link, const struct dl_wire_pull *pull, uint32_t fragment, uint64_t round);
void wk_waits_end_pull(struct wk_link *link, uint32_t shard);
void wk_waits_end_update(struct wk_link *link, uint32_t fragment);
void wk_waits_end_shard(struct wk_link *link, uint32_t shard);

/* Both raise `*until_ns` to the end of the wait. The first returns false once `wait_ms` have passed. */
bool wk_waits_hold(struct wk_link *link, int64_t now_ns, uint32_t wait_ms, int64_t *until_ns);
void wk_waits_hold_for_rounds(struct wk_link *link, int64_t now_ns, int64_t *until_ns);
/* Whether the trainer stands at a boundary until some shard's next PULL. */
bool wk_stands_for_pull(const struct wk_link *link);

void wk_waits_on_boundary(struct wk_link *link);
void wk_waits_account(struct wk_link *link, int64_t now_ns); /* Call whenever the boundary is looked at. */
void wk_waits_on_go(struct wk_link *link, int64_t now_ns);

#endif
