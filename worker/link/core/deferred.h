/* Which work on pushes and updates may overlap training. */
#ifndef DL_WORKER_LINK_CORE_DEFERRED_H
#define DL_WORKER_LINK_CORE_DEFERRED_H

#include "worker/link/core/state.h"

/* Whether the work on this fragment's push, or on its update, may go on while the trainer takes further steps. */
bool wk_may_defer_push(const struct wk_link *link, uint32_t fragment);
bool wk_may_defer_update(const struct wk_link *link, uint32_t fragment);
/* Looks at the deferred updates: true when `step` says to apply one, or to wait for it. */
bool wk_deferred_next(struct wk_link *link, struct wk_step *step);

#endif
