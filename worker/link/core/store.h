/* wk_store: the memory behind a link, and the arithmetic between the caller's tensors and fragments. The tensors are in
 * host memory, or the trainer copies them (stage.h); the arithmetic is the same, and so are the bits.
 *
 * Memory beside the caller's tensors, for a model of N parameters, updates of b and pushes of c bytes a parameter:
 * the base copy, b N, which is the last update of each fragment as it came; and for the fragments in flight, of F
 * parameters at most, b F for an update, c F for a push until its round is over, 8 F of staging memory (stage.h).
 * An orthogonalized push takes 2 F more until its update, and 4 F and the iteration's scratch memory while it is
 * encoded. A first learner sends its values as 4 F a fragment, few at a time. Buffers go from one fragment to the
 * next, and a few are kept.
 *
 * Thread rule: what a function touches is named by fragment and slot, and the link hands each of them to one thread at
 * a time; wk_store_slot and wk_store_push are the network thread's, wk_store_complete is the background thread's,
 * and everything else the trainer's. */
#ifndef DL_WORKER_LINK_CORE_STORE_H
#define DL_WORKER_LINK_CORE_STORE_H

#include "common/hash/content.h"
#include "common/tensor/layout.h"
#include "worker/link/core/link.h"
#include "worker/link/core/recover.h"
#include "worker/link/diloco.h"

struct wk_store; /* Opaque. */

/* Released with free(); zeroed: none. */
struct wk_memory {
    uint8_t *bytes; /* Aligned to 64 bytes. */
    uint64_t size;
};
/* Memory of `bytes` at least, else NULL. What was in it stays only where it was enough. */
uint8_t *wk_memory_grow(struct wk_memory *memory, uint64_t bytes);

/* `tensors[i]` is the caller's array of tensor i; the table of pointers is copied. NULL: no memory. */
struct wk_store *wk_store_new(float *const *tensors, uint32_t tensor_count);
void wk_store_free(struct wk_store *store); /* NULL is fine. */
/* The trainer copies its tensors by these functions; the table of wk_store_new has nothing. Before wk_store_prepare. */
void wk_store_use_memory(struct wk_store *store, const struct diloco_memory *memory);
/* The trainer keeps the base copy and does the arithmetic (tasks.h). `hashes_updates`: wk_store_hash is needed, and all
 * updates are whole, as an evaluator's are. */
void wk_store_use_shards(struct wk_store *store, const struct diloco_shards *shards, bool hashes_updates);
/* From now on, steps with `later` leave the work on fragments of at least so many elements to wk_store_complete.
 * `only_costly`: only orthogonalized and 2-bit pushes are. */
void wk_store_defer_from(struct wk_store *store, uint64_t elements, bool only_costly);
/* For a replay: learners from before the adaptive exchange also push their base copy's padding, which the update stream
 * leaves nonzero. */
void wk_store_pad_with_zeros(struct wk_store *store, bool pads_with_zeros);
/* For a replay: older learners changed untouched weights when they encoded 2 bits, or mixed with alpha. */
void wk_store_fill_zeros(struct wk_store *store, bool fills_zeros);
/* The first copy that failed, or NULL. What the tensors hold is unknown then, and no function below touches them. */
const struct dl_err *wk_store_fault(const struct wk_store *store);
/* Copies a part of the optimiser's state that the trainer keeps for itself (wk_stage_state). */
bool wk_store_state(struct wk_store *store, bool writes, uint32_t state, void *bytes);
/* Completes the trainer's copies that are under way: at the start of a boundary, and before it relies on them. */
void wk_store_finish(struct wk_store *store);

/* `layout` is borrowed for the store's life. */
void wk_store_prepare(struct wk_store *store, const struct dl_layout *layout);
/* WK_STEP_SEED: makes a fragment's base copy of the tensors' contents. */
DL_MUST_CHECK enum dl_rc wk_store_seed(struct wk_store *store, uint32_t fragment, struct dl_err *err);
/* The values are sent: there is no base copy before the first update. */
void wk_store_seed_sent(struct wk_store *store, uint32_t fragment);

/* `bytes` of memory for an update; NULL: no memory. Contents are kept while `bytes` does not change. */
uint8_t *wk_store_slot(struct wk_store *store, uint32_t fragment, uint32_t slot, uint64_t bytes);

/* Where the network thread keeps the hash of an update's content so far; there once wk_store_slot has given memory. */
struct dl_content *wk_store_content(struct wk_store *store, uint32_t fragment, uint32_t slot);

/* Bytes of a push being sent: the encoded snapshot, or for a seed the base copy's values (float32, little-endian).
 * NULL: no memory, which can be so only for the first bytes of a seed whose base copy came as an update. */
const uint8_t *wk_store_push(struct wk_store *store, uint32_t fragment, bool seed);

/* Nothing of the fragment's push is needed any more (wk_link_push_is_over). */
void wk_store_push_over(struct wk_store *store, uint32_t fragment);

/* WK_STEP_APPLY: one pass over the update, writing tensors. Its slot and the base copy change places. */
void wk_store_apply(struct wk_store *store, const struct wk_step *step);
/* WK_STEP_SNAPSHOT: one pass over base copy and tensors. DL_AGAIN, only with step->later: the trainer's own copy of the
 * tensors is under way. wk_store_encode finishes it (WK_STEP_ENCODE), unless another snapshot takes its place. */
DL_MUST_CHECK enum dl_rc wk_store_snapshot(struct wk_store *store, const struct wk_step *step, struct dl_err *err);
DL_MUST_CHECK enum dl_rc wk_store_encode(struct wk_store *store, const struct wk_step *step, struct dl_err *err);

/* After one of these three has succeeded: whether the step needs wk_store_complete (wk_link_on_deferred). */
bool wk_store_has_deferred(const struct wk_store *store, const struct wk_step *step);
/* Encodes the deferred push, or stages the deferred update. Does not touch the trainer's tensors. */
DL_MUST_CHECK enum dl_rc wk_store_complete(struct wk_store *store, const struct wk_step *step, struct dl_err *err);

/* Writes the base copy over the tensors of every fragment: they hold the newest version of each again, whatever was
 * trained, rebased or mixed in since. Fragments without a base copy stay as they are. One pass over the model. */
void wk_store_restore(struct wk_store *store);

/* A fragment's base values encoded as an UPDATE of it carries them. */
void wk_store_encode_base(struct wk_store *store, uint32_t fragment, enum dl_codec codec, uint8_t *out);
/* As wk_store_apply without rebase or alpha, for an update in memory of the caller's, who gets the
 * base copy's for it. */
void wk_store_adopt(struct wk_store *store, uint32_t fragment, enum dl_codec codec, struct wk_memory *update);

/* XOR over fragments of dl_hash64(base values, seed fragment index). */
uint64_t wk_store_hash(const struct wk_store *store);

#endif
