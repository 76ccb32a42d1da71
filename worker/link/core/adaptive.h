/* The learner's rules of the adaptive exchange. */
#ifndef DL_WORKER_LINK_CORE_ADAPTIVE_H
#define DL_WORKER_LINK_CORE_ADAPTIVE_H

#include "worker/link/core/state.h"

void wk_adaptive_on_pull(struct wk_link *link, const struct dl_wire_pull *pull);
/* Handles a RESULT other than "accepted" for an adaptive push. */
void wk_adaptive_on_result(struct wk_link *link, const struct dl_wire_result *result);
/* Decides what an update with flags does to the local progress. */
void wk_adaptive_plan_apply(struct wk_link *link, const struct dl_wire_update *update, struct wk_step *step);
/* Describes that decision for the tape. */
void wk_adaptive_describe(const struct wk_fragment *fragment, const struct dl_wire_update *update,
                          char text[DL_TAPE_TEXT_MAX]);
/* Whether the last rounds have begun and need no further step from this learner. */
bool wk_adaptive_is_finished(const struct wk_link *link);

#endif
