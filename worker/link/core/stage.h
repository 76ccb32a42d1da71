/* wk_stage: where the parameters of a fragment are while the store works on them. Either the trainer has registered its
 * tensors as memory, and they are worked on in place; or it copies them by itself (diloco_use_memory), and they are
 * worked on in staging memory.
 *
 * Memory: two arrays of float32, each as long as the largest fragment, taken when first used; none
 * for tensors in place.
 *
 * A copy that fails is kept as the stage's fault, and nothing is copied from then on: what the tensors hold is unknown.
 * Thread rule: the trainer's thread alone. */
#ifndef DL_WORKER_LINK_CORE_STAGE_H
#define DL_WORKER_LINK_CORE_STAGE_H

#include <stdbool.h>

#include "common/err.h"
#include "common/tensor/layout.h"
#include "worker/link/diloco.h"

struct wk_stage {
    bool pads_with_zeros;           /* See wk_store_pad_with_zeros. */
    bool fills_zeros;               /* See wk_store_fill_zeros. */
    const struct dl_layout *layout; /* Borrowed. */
    float **tensors;                /* Owned; entries are the trainer's arrays. */
    bool copies;                    /* The trainer copies by `memory`; `tensors` has nothing. */
    struct diloco_memory memory;
    struct diloco_piece *pieces; /* Those of one fragment; room for the one that has most. */
    float *now, *later;    /* Staging memory: for work within one boundary, and for a read that goes on over it. */
    bool reading, writing; /* Values are still being copied into `later`; out of `now`. */
    struct dl_err fault;   /* The first copy that failed; rc DL_OK: none. */
};

/* False: no memory. The table of pointers is copied. */
bool wk_stage_init(struct wk_stage *stage, float *const *tensors, uint32_t tensor_count);
void wk_stage_release(struct wk_stage *stage);

/* Where a slice's first element is, once `values` came from wk_stage_read or wk_stage_room. */
float *wk_stage_slice(const struct wk_stage *stage, float *values, const struct dl_slice *slice);

/* Fills stage->pieces with those of a fragment in `values`, which may be NULL. False: it failed (stage->fault). */
bool wk_stage_list(struct wk_stage *stage, uint32_t fragment, float *values);

/* The fragment's parameters as they are now, or just room for them: `*values` is a padded array whose gaps are
 * undefined, or NULL where tensors are worked on in place. False: it failed (stage->fault). */
bool wk_stage_read(struct wk_stage *stage, uint32_t fragment, float **values);
bool wk_stage_room(struct wk_stage *stage, float **values);
/* As wk_stage_read, but the copy may go on: false then (or it failed), and wk_stage_begun has the values, of now. Only
 * one is under way; a next one takes its place. */
bool wk_stage_begin(struct wk_stage *stage, uint32_t fragment, float **values);
float *wk_stage_begun(struct wk_stage *stage);
/* Hands the values to the tensors. They must not change before the next call here. */
void wk_stage_write(struct wk_stage *stage, uint32_t fragment, float *values);
/* Copies a part of the optimiser's state that the trainer keeps for itself, to or from `bytes`; writing NULL: it is
 * nobody's. False: it failed. */
bool wk_stage_state(struct wk_stage *stage, bool writes, uint32_t state, void *bytes);
/* Completes copies that are under way. Called at the start of each boundary, and before the trainer relies on them. */
void wk_stage_finish(struct wk_stage *stage);

#endif
