/* wk_tasks: hands the work on fragments to a trainer that keeps its own base copy (diloco_use_shards).
 *
 * A failure becomes the stage's fault, and no task begins after it. The trainer's thread, except for wk_tasks_wait. */
#ifndef DL_WORKER_LINK_CORE_TASKS_H
#define DL_WORKER_LINK_CORE_TASKS_H

#include "worker/link/core/link.h"
#include "worker/link/core/stage.h"

struct wk_under_way { /* The tasks of one fragment that have to be waited for, by their `fragment`. */
    uint32_t count, fragments[2];
};

/* The protocol's features that the trainer lacks an ability for. */
uint32_t wk_tasks_lacking(const struct diloco_shards *shards);
/* Begins the tasks of this kind for a step's fragment, codec and way of applying: one for the weights and one for the
 * buffers, or one for both. `bytes` is the encoded fragment or room for it. Only step->later leaves any under way. */
struct wk_under_way wk_tasks_begin(const struct diloco_shards *shards, struct wk_stage *stage,
                                   enum diloco_task_kind kind, const struct wk_step *step, uint8_t *bytes);
DL_MUST_CHECK enum dl_rc wk_tasks_wait(const struct diloco_shards *shards, struct wk_under_way tasks,
                                       struct dl_err *err);

#endif
