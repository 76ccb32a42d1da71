/* Holds the memory behind the link, and has each step's work done: here, in the background or by the trainer. */
#include "worker/link/core/store.h"

#include <assert.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>

#include "common/mem.h"
#include "worker/link/core/arithmetic.h"
#include "worker/link/core/orthogonal.h"
#include "worker/link/core/tasks.h"

struct base {
    struct wk_memory memory; /* Holds a padded array. */
    enum dl_codec codec;
    bool is_in_shards; /* The trainer has it, and `memory` only holds a seed while that is sent. */
    uint64_t hash;     /* The hash of its values then, with `hashes_updates`. */
};

#define ORTHOGONAL_COST 16 /* An orthogonalized push is at least so many times the work of a plain one. */
#define SPARES 3           /* Buffers that were used, and are kept for the next fragment. */

struct wk_store {
    struct wk_stage stage; /* The trainer's tensors. */
    const struct dl_layout *layout;
    struct base bases[DL_SPEC_FRAGMENTS_MAX];
    /* There from the start: the network thread may place an update before the base copy is made. */
    struct wk_memory slots[DL_SPEC_FRAGMENTS_MAX * WK_SLOTS];
    struct dl_content *contents[DL_SPEC_FRAGMENTS_MAX * WK_SLOTS];
    struct wk_memory pushes[DL_SPEC_FRAGMENTS_MAX];
    struct wk_memory originals[DL_SPEC_FRAGMENTS_MAX]; /* See wk_apply.original. */
    bool seeds[DL_SPEC_FRAGMENTS_MAX];                 /* What lies in the push buffer is the base copy's values. */
    struct wk_memory scratch[DL_SPEC_FRAGMENTS_MAX];   /* A deferred push's snapshot, or an update's correction. */
    uint64_t defer_elements_min;
    bool defers_only_costly;
    bool has_deferred;           /* The last push or update was left for wk_store_complete. */
    struct diloco_shards shards; /* `begin` is NULL: the base copy is here. */
    struct wk_under_way under_way[DL_SPEC_FRAGMENTS_MAX];
    bool hashes_updates;
    pthread_mutex_t lock; /* For `spares`, which all threads take from. */
    struct wk_memory spares[SPARES];
};

struct wk_store *wk_store_new(float *const *tensors, uint32_t tensor_count)
{
    struct wk_store *store = calloc(1, sizeof *store);
    if (store == NULL) {
        return NULL;
    }
    if (!wk_stage_init(&store->stage, tensors, tensor_count)) {
        free(store);
        return NULL;
    }
    store->defer_elements_min = UINT64_MAX;
    pthread_mutex_init(&store->lock, NULL);
    return store;
}

void wk_store_use_memory(struct wk_store *store, const struct diloco_memory *memory)
{
    store->stage.copies = true;
    store->stage.memory = *memory;
}

void wk_store_use_shards(struct wk_store *store, const struct diloco_shards *shards, bool hashes_updates)
{
    store->shards = *shards;
    store->hashes_updates = hashes_updates;
}

void wk_store_defer_from(struct wk_store *store, uint64_t elements, bool only_costly)
{
    store->defer_elements_min = elements;
    store->defers_only_costly = only_costly;
}

void wk_store_pad_with_zeros(struct wk_store *store, bool pads_with_zeros)
{
    store->stage.pads_with_zeros = pads_with_zeros;
}

void wk_store_fill_zeros(struct wk_store *store, bool fills_zeros)
{
    store->stage.fills_zeros = fills_zeros;
}

static bool is_sharded(const struct wk_store *store)
{
    return store->shards.begin != NULL;
}

static bool begin_task(struct wk_store *store, enum diloco_task_kind kind, const struct wk_step *step, uint8_t *bytes)
{
    const struct wk_under_way tasks = wk_tasks_begin(&store->shards, &store->stage, kind, step, bytes);
    if (tasks.count > 0) {
        store->under_way[step->fragment] = tasks;
    }
    return tasks.count > 0;
}

static enum dl_rc fault_of(const struct wk_store *store, struct dl_err *err)
{
    if (store->stage.fault.rc != DL_OK) {
        *err = store->stage.fault;
    }
    return store->stage.fault.rc;
}

static float *floats_of(const struct wk_memory *memory)
{
    return (float *)(void *)memory->bytes;
}

const struct dl_err *wk_store_fault(const struct wk_store *store)
{
    return store->stage.fault.rc == DL_OK ? NULL : &store->stage.fault;
}

bool wk_store_state(struct wk_store *store, bool writes, uint32_t state, void *bytes)
{
    return wk_stage_state(&store->stage, writes, state, bytes);
}

void wk_store_finish(struct wk_store *store)
{
    wk_stage_finish(&store->stage);
}

void wk_store_free(struct wk_store *store)
{
    if (store == NULL) {
        return;
    }
    for (uint32_t p = 0; p < DL_SPEC_FRAGMENTS_MAX; p++) {
        free(store->bases[p].memory.bytes);
        free(store->pushes[p].bytes);
        free(store->originals[p].bytes);
        free(store->scratch[p].bytes);
        for (uint32_t i = 0; i < WK_SLOTS; i++) {
            free(store->slots[p * WK_SLOTS + i].bytes);
            free(store->contents[p * WK_SLOTS + i]);
        }
    }
    for (uint32_t i = 0; i < SPARES; i++) {
        free(store->spares[i].bytes);
    }
    pthread_mutex_destroy(&store->lock);
    wk_stage_release(&store->stage);
    free(store);
}

uint8_t *wk_memory_grow(struct wk_memory *memory, uint64_t bytes)
{
    if (memory->size < bytes) {
        free(memory->bytes);
        memory->bytes = dl_alloc_large(bytes); /* Written before it is read: no need for zeros. */
        memory->size = memory->bytes == NULL ? 0 : bytes;
    }
    return memory->bytes;
}

void wk_store_prepare(struct wk_store *store, const struct dl_layout *layout)
{
    assert(store->layout == NULL);
    store->layout = store->stage.layout = layout;
}

void wk_store_seed_sent(struct wk_store *store, uint32_t fragment)
{
    free(store->bases[fragment].memory.bytes);
    store->bases[fragment].memory = (struct wk_memory){.bytes = NULL};
}

/* --- memory of what is in flight ---------------------------------------------------------------------------------- */

/* A buffer is not needed any more. Fragments are about equally long, so another one can use it: fresh memory costs page
 * faults. */
static void put_away(struct wk_store *store, struct wk_memory *memory)
{
    struct wk_memory over = *memory;
    *memory = (struct wk_memory){.bytes = NULL};
    pthread_mutex_lock(&store->lock);
    for (uint32_t i = 0; i < SPARES; i++) { /* The largest are kept. */
        if (over.size > store->spares[i].size) {
            struct wk_memory smaller = store->spares[i];
            store->spares[i] = over;
            over = smaller;
        }
    }
    pthread_mutex_unlock(&store->lock);
    if (is_sharded(store) && over.size >= DL_LARGE_PAGE_BYTES) { /* The heap would keep a burst's pages for good. */
        (void)madvise(over.bytes, over.size / DL_LARGE_PAGE_BYTES * DL_LARGE_PAGE_BYTES, MADV_DONTNEED);
    }
    free(over.bytes);
}

/* As wk_memory_grow, if possible from what was put away; never much more than is needed. */
static uint8_t *take_memory(struct wk_store *store, struct wk_memory *memory, uint64_t bytes)
{
    if (memory->size >= bytes) {
        return memory->bytes;
    }
    pthread_mutex_lock(&store->lock);
    for (uint32_t i = 0; i < SPARES && memory->size < bytes; i++) {
        struct wk_memory *spare = &store->spares[i];
        if (spare->size >= bytes && spare->size / 2 < bytes) {
            struct wk_memory smaller = *memory;
            *memory = *spare;
            *spare = smaller;
        }
    }
    pthread_mutex_unlock(&store->lock);
    return wk_memory_grow(memory, bytes);
}

uint8_t *wk_store_slot(struct wk_store *store, uint32_t fragment, uint32_t slot, uint64_t bytes)
{
    struct dl_content **content = &store->contents[fragment * WK_SLOTS + slot];
    if (*content == NULL) {
        *content = dl_alloc_aligned(sizeof **content);
    }
    return *content == NULL ? NULL : take_memory(store, &store->slots[fragment * WK_SLOTS + slot], bytes);
}

struct dl_content *wk_store_content(struct wk_store *store, uint32_t fragment, uint32_t slot)
{
    return store->contents[fragment * WK_SLOTS + slot];
}

static struct dl_encoded base_of(const struct wk_store *store, uint32_t fragment)
{
    const struct base *base = &store->bases[fragment];
    return (struct dl_encoded){.codec = base->codec, .bytes = base->memory.bytes};
}

/* A seed is asked for after an update only by a syncer that lost what it had sent: then its values have no memory yet,
 * but that of pushes is free. */
const uint8_t *wk_store_push(struct wk_store *store, uint32_t fragment, bool seed)
{
    struct wk_memory *push = &store->pushes[fragment];
    if (!seed) {
        return push->bytes; /* The base copy may be changing meanwhile. */
    }
    const struct dl_encoded base = base_of(store, fragment);
    if (base.codec == DL_CODEC_NONE) {
        return base.bytes;
    }
    if (!store->seeds[fragment]) {
        uint64_t elements = store->layout->fragments[fragment].padded_elements;
        if (take_memory(store, push, elements * sizeof(float)) == NULL) {
            return NULL;
        }
        dl_codec_decode_past(base, elements, (float *)(void *)push->bytes);
        store->seeds[fragment] = true;
    }
    return push->bytes;
}

void wk_store_push_over(struct wk_store *store, uint32_t fragment)
{
    store->seeds[fragment] = false;
    put_away(store, &store->pushes[fragment]);
}

/* --- the base copy ----------------------------------------------------------------------------------------------- */

void wk_store_encode_base(struct wk_store *store, uint32_t fragment, enum dl_codec codec, uint8_t *out)
{
    if (is_sharded(store)) {
        begin_task(store, DILOCO_TASK_READ, &(struct wk_step){.fragment = fragment, .codec = codec}, out);
    } else {
        wk_encoded_convert(base_of(store, fragment), store->layout->fragments[fragment].padded_elements, codec, out);
    }
}

enum dl_rc wk_store_seed(struct wk_store *store, uint32_t p, struct dl_err *err)
{
    struct base *base = &store->bases[p];
    uint64_t bytes = store->layout->fragments[p].padded_elements * sizeof(float);
    float *values = (float *)(void *)wk_memory_grow(&base->memory, bytes);
    if (values == NULL) {
        return dl_err_set(err, DL_ENOMEM, "give fragment %u its first values: no memory for %llu bytes", p,
                          (unsigned long long)bytes);
    }
    base->codec = DL_CODEC_NONE;
    if (is_sharded(store)) {
        wk_store_encode_base(store, p, DL_CODEC_NONE, base->memory.bytes);
        return fault_of(store, err);
    }
    memset(values, 0, bytes); /* The gaps between tensors. */
    float *staged;
    if (!wk_stage_read(&store->stage, p, &staged)) {
        return fault_of(store, err);
    }
    wk_fragment_copy(&store->stage, p, staged, values);
    return DL_OK;
}

/* --- updates ----------------------------------------------------------------------------------------------------- */

/* The tensors get what `from` holds. */
static void take(struct wk_store *store, uint32_t p, struct dl_encoded from)
{
    float *values;
    if (wk_stage_room(&store->stage, &values)) {
        wk_fragment_take(&store->stage, p, values, from);
        wk_stage_write(&store->stage, p, values);
    }
}

/* The update becomes the base copy as it came, and the caller gets the memory of the one before. */
static void exchange_base(struct wk_store *store, uint32_t fragment, enum dl_codec codec, struct wk_memory *update)
{
    struct base *base = &store->bases[fragment];
    struct wk_memory old = base->memory;
    *base = (struct base){.memory = *update, .codec = codec};
    *update = old;
    store->seeds[fragment] = false;
}

/* Returns the base copy as float32, for a quantized update. NULL: no memory, which becomes the store's fault. */
static float *widen_base(struct wk_store *store, uint32_t p)
{
    struct base *base = &store->bases[p];
    if (base->memory.bytes == NULL || base->codec != DL_CODEC_NONE) {
        uint64_t elements = store->layout->fragments[p].padded_elements;
        struct wk_memory wide = {.bytes = NULL};
        if (take_memory(store, &wide, elements * sizeof(float)) == NULL) {
            dl_err_set(&store->stage.fault, DL_ENOMEM, "update fragment %u: no memory for its base copy", p);
            return NULL;
        }
        if (base->memory.bytes != NULL) {
            dl_codec_decode_past(base_of(store, p), elements, (float *)(void *)wide.bytes);
        }
        exchange_base(store, p, DL_CODEC_NONE, &wide);
        put_away(store, &wide);
    }
    return (float *)(void *)base->memory.bytes;
}

static struct wk_memory *slot_of(struct wk_store *store, const struct wk_step *step)
{
    return &store->slots[step->fragment * WK_SLOTS + step->slot];
}

static struct wk_apply operands_of(struct wk_store *store, const struct wk_step *step)
{
    const struct dl_fragment *fragment = &store->layout->fragments[step->fragment];
    return (struct wk_apply){
        .is_difference = step->is_difference,
        .update = {wk_step_packing(store->layout, step), slot_of(store, step)->bytes},
        .base = base_of(store, step->fragment),
        .push = {dl_packing_of_push(fragment, step->push_codec, step->push_has_tail),
                 store->pushes[step->fragment].bytes},
        .original = store->originals[step->fragment].bytes,
        .correction = step->staged ? floats_of(&store->scratch[step->fragment]) : NULL,
        .rebase = step->rebase,
        .alpha = step->alpha,
        .mixes_equal_values = store->stage.fills_zeros,
    };
}

/* Describes an update after stage_update, which has turned a quantized one into the float32 values that it leads to. */
static struct wk_step as_staged(const struct wk_step *step)
{
    struct wk_step staged = *step;
    staged.staged = true;
    staged.codec = step->quantized ? DL_CODEC_NONE : step->codec;
    staged.quantized = staged.is_difference = staged.has_tail = false;
    return staged;
}

/* Leaves the base copy as it is, because a joiner may be served from it before the update is applied. */
static enum dl_rc stage_update(struct wk_store *store, const struct wk_step *step, struct dl_err *err)
{
    uint32_t p = step->fragment;
    if (step->quantized) {
        uint64_t elements = store->layout->fragments[p].padded_elements;
        struct wk_memory fresh = {.bytes = NULL};
        if (take_memory(store, &fresh, elements * sizeof(float)) == NULL) {
            return dl_err_set(err, DL_ENOMEM, "update fragment %u: no memory for its base copy", p);
        }
        dl_codec_decode_past(base_of(store, p), elements, floats_of(&fresh));
        dl_packed_advance(operands_of(store, step).update, step->is_difference, 0, elements, floats_of(&fresh));
        put_away(store, slot_of(store, step));
        *slot_of(store, step) = fresh;
    }
    const struct wk_step staged = as_staged(step);
    struct wk_apply apply = operands_of(store, &staged);
    wk_fragment_correction(&store->stage, p, &apply);
    return DL_OK;
}

static void apply_here(struct wk_store *store, const struct wk_step *step)
{
    uint32_t p = step->fragment;
    float *copy = step->quantized ? widen_base(store, p) : NULL;
    if (step->quantized && copy == NULL) {
        return;
    }
    struct wk_apply apply = operands_of(store, step);
    apply.copy = copy;
    if (step->keeps || step->rebase || step->alpha > 0) {
        float *values;
        if (wk_stage_read(&store->stage, p, &values)) {
            (step->keeps ? wk_fragment_rebase : wk_fragment_mix)(&store->stage, p, values, &apply);
            wk_stage_write(&store->stage, p, values);
        }
    } else if (step->quantized) {
        dl_packed_advance(apply.update, step->is_difference, 0, store->layout->fragments[p].padded_elements, copy);
        take(store, p, apply.base);
    } else {
        take(store, p, dl_packed_at(apply.update, 0));
    }
    if (!step->quantized) {
        exchange_base(store, p, step->codec, slot_of(store, step));
    }
}

/* Returns whether the update is still being staged. */
static bool apply_to_shards(struct wk_store *store, const struct wk_step *step, uint8_t *update)
{
    uint32_t p = step->fragment;
    if (!step->staged && begin_task(store, DILOCO_TASK_STAGE, step, update)) {
        return true;
    }
    begin_task(store, DILOCO_TASK_APPLY, step, NULL);
    wk_store_seed_sent(store, p);
    store->bases[p].is_in_shards = true;
    if (store->hashes_updates) {
        const struct dl_encoded whole = {.codec = step->codec, .bytes = update};
        store->bases[p].hash = wk_encoded_hash(whole, store->layout->fragments[p].padded_elements, p);
    }
    return false;
}

/* Decides whether a step's work goes to the background, and takes the memory for that. Without it, it is done now. */
static bool defers(struct wk_store *store, const struct wk_step *step)
{
    uint32_t p = step->fragment;
    uint64_t least = store->defer_elements_min / (step->side > 0 ? ORTHOGONAL_COST : 1);
    bool is_costly = step->side > 0 || (step->type != WK_STEP_APPLY && step->codec == DL_CODEC_INT2);
    return step->later && (is_costly || !store->defers_only_costly) &&
           store->layout->fragments[p].padded_elements >= least &&
           take_memory(store, &store->scratch[p], store->layout->padded_elements_max * sizeof(float)) != NULL;
}

void wk_store_apply(struct wk_store *store, const struct wk_step *step)
{
    struct wk_memory *slot = slot_of(store, step);
    store->has_deferred = is_sharded(store) ? apply_to_shards(store, step, slot->bytes) : defers(store, step);
    if (store->has_deferred) {
        return;
    }
    if (!is_sharded(store)) {
        const struct wk_step now = step->staged ? as_staged(step) : *step;
        apply_here(store, &now);
    }
    put_away(store, &store->originals[step->fragment]);
    put_away(store, &store->scratch[step->fragment]);
    put_away(store, slot);
}

void wk_store_adopt(struct wk_store *store, uint32_t fragment, enum dl_codec codec, struct wk_memory *update)
{
    if (is_sharded(store)) {
        apply_to_shards(store, &(struct wk_step){.fragment = fragment, .codec = codec}, update->bytes);
        return;
    }
    take(store, fragment, (struct dl_encoded){.codec = codec, .bytes = update->bytes});
    exchange_base(store, fragment, codec, update);
}

void wk_store_restore(struct wk_store *store)
{
    for (uint32_t p = 0; p < store->layout->fragment_count; p++) {
        if (store->bases[p].is_in_shards) {
            begin_task(store, DILOCO_TASK_RESTORE, &(struct wk_step){.fragment = p}, NULL);
        } else if (!is_sharded(store) && store->bases[p].memory.bytes != NULL) {
            take(store, p, base_of(store, p));
        }
    }
}

/* --- pushes ------------------------------------------------------------------------------------------------------ */

/* Encodes base - `values` into the push's memory, orthogonalized if the step says so. */
static enum dl_rc encode_here(struct wk_store *store, const struct wk_step *step, float *values, struct dl_err *err)
{
    uint32_t p = step->fragment;
    const struct dl_packing packing = wk_step_packing(store->layout, step);
    if (step->side == 0) {
        put_away(store, &store->originals[p]);
        wk_fragment_encode(&store->stage, p, values, base_of(store, p), packing, store->pushes[p].bytes);
        return DL_OK;
    }
    uint64_t elements = store->layout->fragments[p].padded_elements;
    bool decodes_base = step->is_faithful && store->bases[p].codec != DL_CODEC_NONE;
    uint64_t arrays = decodes_base ? 2 : 1;
    uint64_t bytes = (arrays * elements + wk_fragment_orthogonal_scratch(store->layout, p, step->side)) * sizeof(float);
    struct wk_memory gradient = {.bytes = NULL};
    if (take_memory(store, &store->originals[p], dl_codec_bytes(WK_ORIGINAL_CODEC, elements)) == NULL ||
        take_memory(store, &gradient, bytes) == NULL) {
        return dl_err_set(err, DL_ENOMEM, "push fragment %u: no memory for %llu bytes to orthogonalize it", p,
                          (unsigned long long)bytes);
    }
    wk_fragment_encode(&store->stage, p, values, base_of(store, p),
                       dl_packing_of_push(&store->layout->fragments[p], DL_CODEC_NONE, false), gradient.bytes);
    dl_codec_encode(WK_ORIGINAL_CODEC, floats_of(&gradient), elements / DL_BLOCK, store->originals[p].bytes);
    const float *base = step->is_faithful ? floats_of(&store->bases[p].memory) : NULL;
    if (decodes_base) {
        dl_codec_decode_past(base_of(store, p), elements, floats_of(&gradient) + elements);
        base = floats_of(&gradient) + elements;
    }
    wk_fragment_orthogonalize(store->layout, p, floats_of(&gradient), base, step->side,
                              floats_of(&gradient) + arrays * elements);
    dl_codec_encode_with((struct dl_encoder){step->codec, store->stage.fills_zeros}, (struct dl_encoded){0},
                         floats_of(&gradient), packing.head / DL_BLOCK, store->pushes[p].bytes);
    dl_codec_encode(packing.tail_codec, floats_of(&gradient) + packing.head, packing.tail / DL_BLOCK,
                    store->pushes[p].bytes + dl_packing_offset(packing, packing.head));
    put_away(store, &gradient);
    return DL_OK;
}

static enum dl_rc encode(struct wk_store *store, const struct wk_step *step, float *values, struct dl_err *err)
{
    uint32_t p = step->fragment;
    const struct dl_packing packing = wk_step_packing(store->layout, step);
    uint64_t bytes = dl_packing_bytes(packing);
    uint8_t *out = take_memory(store, &store->pushes[p], bytes);
    if (out == NULL) {
        return dl_err_set(err, DL_ENOMEM, "push fragment %u: no memory for %llu bytes", p, (unsigned long long)bytes);
    }
    dl_packing_pad(packing, out);
    store->seeds[p] = false;
    if (is_sharded(store)) {
        store->has_deferred = begin_task(store, DILOCO_TASK_PUSH, step, out);
        return fault_of(store, err);
    }
    store->has_deferred = defers(store, step);
    if (!store->has_deferred) {
        return encode_here(store, step, values, err);
    }
    wk_fragment_copy(&store->stage, p, values, floats_of(&store->scratch[p]));
    return DL_OK;
}

enum dl_rc wk_store_snapshot(struct wk_store *store, const struct wk_step *step, struct dl_err *err)
{
    if (is_sharded(store)) {
        return encode(store, step, NULL, err);
    }
    float *values;
    bool is_here = step->later ? wk_stage_begin(&store->stage, step->fragment, &values)
                               : wk_stage_read(&store->stage, step->fragment, &values);
    if (wk_store_fault(store) != NULL) {
        return fault_of(store, err);
    }
    return is_here ? encode(store, step, values, err) : DL_AGAIN;
}

enum dl_rc wk_store_encode(struct wk_store *store, const struct wk_step *step, struct dl_err *err)
{
    float *values = wk_stage_begun(&store->stage);
    if (wk_store_fault(store) != NULL) {
        return fault_of(store, err);
    }
    return encode(store, step, values, err);
}

bool wk_store_has_deferred(const struct wk_store *store, const struct wk_step *step)
{
    return step->later && store->has_deferred;
}

enum dl_rc wk_store_complete(struct wk_store *store, const struct wk_step *step, struct dl_err *err)
{
    uint32_t p = step->fragment;
    if (is_sharded(store)) {
        return wk_tasks_wait(&store->shards, store->under_way[p], err);
    }
    if (step->type == WK_STEP_APPLY) {
        return stage_update(store, step, err);
    }
    struct wk_memory *snapshot = &store->scratch[p];
    enum dl_rc rc = encode_here(store, step, floats_of(snapshot), err);
    put_away(store, snapshot);
    return rc;
}

uint64_t wk_store_hash(const struct wk_store *store)
{
    uint64_t hash = 0;
    for (uint32_t p = 0; p < store->layout->fragment_count; p++) {
        hash ^= is_sharded(store) ? store->bases[p].hash
                                  : wk_encoded_hash(base_of(store, p), store->layout->fragments[p].padded_elements, p);
    }
    return hash;
}
