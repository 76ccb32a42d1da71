/* The learner's store, boundary after boundary, against arithmetic written out an element at a time: what a push
 * carries, what an update makes of tensors and base copy, what seeds, hashes and peers get of it; to the bit, for every
 * codec on either way, and for tensors in memory as for those that the trainer copies by itself. */
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "common/hash/hash.h"
#include "common/hash/rng.h"
#include "common/mem.h"
#include "common/tensor/mirror.h"
#include "tests/unit/unit.h"
#include "worker/link/core/store.h"

#define TENSORS 3
#define FRAGMENTS 2
#define ROUNDS 4
#define GUARD 16

/* No multiple of a block or a line anywhere, so that slices begin and end within them. */
static const struct dl_tensor declared[TENSORS] = {
    {.name = "embed", .role = DL_TENSOR_EMBEDDING, .rank = 2, .shape = {61, 97}},
    {.name = "w", .rank = 2, .shape = {53, 67}, .layer = 1},
    {.name = "norm", .rank = 1, .shape = {67}, .layer = 2},
};

static struct dl_layout *layout;
static struct wk_store *store;
static struct dl_rng rng;
static float *memory[TENSORS], *tensors[TENSORS];         /* The store's; between guards. */
static float *theta[FRAGMENTS], *base[FRAGMENTS], *spare; /* What they should be, as padded arrays. */
static uint8_t *pushed[FRAGMENTS], *update, *encoded;     /* The last push of each; the last update; anything. */
static enum dl_codec base_codec[FRAGMENTS];               /* As what the base copy came. */

/* How the store gets at the tensors. */
static enum { IN_PLACE, COPIED, COPYING, WAYS } way;
static struct copies { /* The trainer's own; those that are under way are made by finish(). */
    struct diloco_piece pieces[64];
    uint32_t count;
    bool writes, under_way;
    uint32_t reads, written;
    int fails_at; /* This call fails; 0: none. */
} copies;

static void copy_pieces(bool writes, const struct diloco_piece *pieces, uint32_t count)
{
    for (uint32_t i = 0; i < count; i++) {
        float *values = tensors[pieces[i].tensor] + pieces[i].first;
        CU_ASSERT_FATAL(pieces[i].count > 0 && pieces[i].reserved == 0);
        CU_ASSERT_EQUAL_FATAL((uintptr_t)pieces[i].values % 64, 0);
        memcpy(writes ? values : pieces[i].values, writes ? pieces[i].values : values, pieces[i].count * sizeof(float));
    }
}

static int copy(bool writes, const struct diloco_piece *pieces, uint32_t count)
{
    CU_ASSERT_FATAL(count >= 1 && count <= DL_COUNT_OF(copies.pieces) && !copies.under_way);
    if (copies.fails_at > 0 && (int)(copies.reads + copies.written) >= copies.fails_at) {
        return -7;
    }
    if (way == COPIED) {
        copy_pieces(writes, pieces, count);
        return DILOCO_COPIED;
    }
    memcpy(copies.pieces, pieces, count * sizeof *pieces);
    copies.count = count;
    copies.writes = writes;
    copies.under_way = true;
    return DILOCO_COPYING;
}

static int read_tensors(void *context, uint32_t fragment, const struct diloco_piece *pieces, uint32_t count)
{
    CU_ASSERT_FATAL(context == &copies && fragment < FRAGMENTS);
    copies.reads++;
    return copy(false, pieces, count);
}

static int write_tensors(void *context, uint32_t fragment, const struct diloco_piece *pieces, uint32_t count)
{
    CU_ASSERT_FATAL(context == &copies && fragment < FRAGMENTS);
    copies.written++;
    return copy(true, pieces, count);
}

static int finish_copies(void *context)
{
    CU_ASSERT_FATAL(context == &copies && copies.under_way);
    copy_pieces(copies.writes, copies.pieces, copies.count);
    copies.under_way = false;
    return 0;
}

static const struct diloco_memory by_copies = {.struct_size = sizeof by_copies,
                                               .context = &copies,
                                               .read = read_tensors,
                                               .write = write_tensors,
                                               .finish = finish_copies};

static uint64_t elements_of(uint32_t p)
{
    return layout->fragments[p].padded_elements;
}

static float *new_array(void)
{
    float *array = calloc(layout->padded_elements_max, sizeof *array);
    CU_ASSERT_PTR_NOT_NULL_FATAL(array);
    return array;
}

static void begin(void)
{
    dl_rng_init(&rng, 3, dl_rng_stream("store", 0, 0));
    CU_ASSERT_EQUAL_FATAL(dl_layout_new(declared, TENSORS, FRAGMENTS, DL_LAYOUT_BALANCED, &layout, NULL), DL_OK);
    for (int t = 0; t < TENSORS; t++) {
        uint64_t count = dl_tensor_elements(&declared[t]);
        memory[t] = malloc((count + 2 * GUARD) * sizeof(float));
        CU_ASSERT_PTR_NOT_NULL_FATAL(memory[t]);
        memset(memory[t], 0xa5, (count + 2 * GUARD) * sizeof(float));
        tensors[t] = memory[t] + GUARD;
        for (uint64_t i = 0; i < count; i++) {
            tensors[t][i] = dl_rng_normal(&rng);
        }
    }
    for (uint32_t p = 0; p < FRAGMENTS; p++) {
        theta[p] = new_array();
        base[p] = new_array();
        pushed[p] = (uint8_t *)new_array();
        base_codec[p] = DL_CODEC_NONE;
        dl_layout_gather(layout, p, tensors, theta[p]);
        dl_layout_gather(layout, p, tensors, base[p]);
    }
    spare = new_array();
    update = (uint8_t *)new_array();
    encoded = (uint8_t *)new_array();
    static float *const nothing[TENSORS];
    copies = (struct copies){.count = 0};
    store = wk_store_new(way == IN_PLACE ? tensors : nothing, TENSORS);
    CU_ASSERT_PTR_NOT_NULL_FATAL(store);
    if (way != IN_PLACE) {
        wk_store_use_memory(store, &by_copies);
    }
    wk_store_prepare(store, layout);
    for (uint32_t p = 0; p < FRAGMENTS; p++) {
        CU_ASSERT_EQUAL_FATAL(wk_store_seed(store, p, NULL), DL_OK);
    }
}

static void end(void)
{
    wk_store_free(store);
    for (int t = 0; t < TENSORS; t++) {
        free(memory[t]);
    }
    for (uint32_t p = 0; p < FRAGMENTS; p++) {
        free(theta[p]);
        free(base[p]);
        free(pushed[p]);
    }
    free(spare);
    free(update);
    free(encoded);
    dl_layout_free(layout);
}

/* Tensors are what they should be, and nothing beside them was written. */
static void check_tensors(void)
{
    wk_store_finish(store);
    CU_ASSERT_PTR_NULL_FATAL(wk_store_fault(store));
    for (uint32_t p = 0; p < FRAGMENTS; p++) {
        memset(spare, 0, elements_of(p) * sizeof(float));
        dl_layout_gather(layout, p, tensors, spare);
        CU_ASSERT_FATAL(unit_same_bits(spare, theta[p], elements_of(p) * sizeof(float)));
    }
    for (int t = 0; t < TENSORS; t++) {
        const uint8_t *before = (const uint8_t *)memory[t];
        const uint8_t *after = before + (GUARD + dl_tensor_elements(&declared[t])) * sizeof(float);
        for (size_t i = 0; i < GUARD * sizeof(float); i++) {
            CU_ASSERT_FATAL(before[i] == 0xa5 && after[i] == 0xa5);
        }
    }
}

/* The base copy, in every way in which it is shown. */
static void check_base(void)
{
    uint64_t hash = 0;
    for (uint32_t p = 0; p < FRAGMENTS; p++) {
        hash ^= dl_hash64(base[p], elements_of(p) * sizeof(float), p);
        for (int codec = DL_CODEC_NONE; codec <= DL_CODEC_INT4; codec++) {
            uint64_t bytes = dl_codec_bytes((enum dl_codec)codec, elements_of(p));
            wk_store_encode_base(store, p, (enum dl_codec)codec, encoded);
            dl_codec_encode((enum dl_codec)codec, base[p], elements_of(p) / DL_BLOCK, (uint8_t *)spare);
            /* As it came, where it came so: an encoder need not find the same bytes again for quantised values. */
            bool is_again = (enum dl_codec)codec == base_codec[p] && codec >= DL_CODEC_INT8;
            CU_ASSERT_FATAL(is_again || unit_same_bits(encoded, spare, bytes));
        }
    }
    CU_ASSERT_EQUAL_FATAL(wk_store_hash(store), hash);
}

static void train(void)
{
    for (uint32_t p = 0; p < FRAGMENTS; p++) {
        for (uint32_t s = 0; s < layout->fragments[p].slice_count; s++) {
            const struct dl_slice *slice = &layout->slices[layout->fragments[p].first_slice + s];
            for (uint64_t i = 0; i < slice->count; i++) {
                float step = dl_rng_normal(&rng) * 1e-2f;
                tensors[slice->tensor][slice->tensor_offset + i] += step;
                theta[p][slice->fragment_offset + i] += step;
            }
        }
    }
}

/* A push is the encoded difference, and decodes to what the syncer and a rebase take it for. */
static void push(uint32_t p, enum dl_codec codec)
{
    const struct wk_step step = {.type = WK_STEP_SNAPSHOT, .fragment = p, .codec = codec};
    for (uint64_t i = 0; i < elements_of(p); i++) {
        spare[i] = base[p][i] - theta[p][i];
    }
    dl_codec_encode(codec, spare, elements_of(p) / DL_BLOCK, pushed[p]);
    CU_ASSERT_EQUAL_FATAL(wk_store_snapshot(store, &step, NULL), DL_OK);
    CU_ASSERT_FATAL(unit_same_bits(wk_store_push(store, p, false), pushed[p], dl_codec_bytes(codec, elements_of(p))));
}

/* A syncer's next version, into `update`; its values into the reference's base once `next` has been made of them. */
static void make_update(uint32_t p, enum dl_codec codec)
{
    memset(spare, 0, elements_of(p) * sizeof(float));
    for (uint32_t s = 0; s < layout->fragments[p].slice_count; s++) {
        const struct dl_slice *slice = &layout->slices[layout->fragments[p].first_slice + s];
        for (uint64_t i = 0; i < slice->count; i++) {
            spare[slice->fragment_offset + i] = dl_rng_normal(&rng);
        }
    }
    dl_codec_encode(codec, spare, elements_of(p) / DL_BLOCK, update);
    dl_codec_decode(codec, update, elements_of(p) / DL_BLOCK, spare);
}

static void expect_applied(uint32_t p, const struct wk_step *step)
{
    float *delta = (float *)(void *)encoded;
    dl_codec_decode(step->push_codec, pushed[p], elements_of(p) / DL_BLOCK, delta);
    for (uint64_t i = 0; i < elements_of(p); i++) {
        float next = spare[i], now = theta[p][i];
        if (step->rebase) {
            next += now - (base[p][i] - delta[i]);
        }
        theta[p][i] = step->alpha > 0 ? step->alpha * now + (1.0f - step->alpha) * next : next;
        base[p][i] = spare[i];
    }
    base_codec[p] = step->codec;
}

static void apply(const struct wk_step *step)
{
    uint32_t p = step->fragment;
    uint64_t bytes = dl_codec_bytes(step->codec, elements_of(p));
    make_update(p, step->codec);
    uint8_t *slot = wk_store_slot(store, p, step->slot, bytes);
    CU_ASSERT_PTR_NOT_NULL_FATAL(slot);
    memcpy(slot, update, bytes);
    expect_applied(p, step);
    wk_store_apply(store, step);
}

static void rounds(enum dl_codec up, enum dl_codec down, bool rebase, float alpha)
{
    begin();
    for (uint32_t round = 0; round < ROUNDS; round++) {
        for (uint32_t p = 0; p < FRAGMENTS; p++) {
            train();
            push(p, up);
            train();
            const struct wk_step step = {.type = WK_STEP_APPLY,
                                         .fragment = p,
                                         .slot = round % 3 == 2, /* Now and then the other one. */
                                         .codec = down,
                                         .alpha = alpha,
                                         .rebase = rebase,
                                         .push_codec = up};
            apply(&step);
            check_tensors();
            check_base();
        }
    }
    end();
}

static void every_codec_and_way_to_apply(void)
{
    for (int up = DL_CODEC_NONE; up <= DL_CODEC_INT4; up++) {
        for (int down = DL_CODEC_NONE; down <= DL_CODEC_INT4; down++) {
            rounds((enum dl_codec)up, (enum dl_codec)down, false, 0);
            rounds((enum dl_codec)up, (enum dl_codec)down, true, 0);
            rounds((enum dl_codec)up, (enum dl_codec)down, false, 0.25f);
            rounds((enum dl_codec)up, (enum dl_codec)down, true, 0.5f);
        }
    }
}

static void test_every_codec_and_way_to_apply(void)
{
    for (way = IN_PLACE; way < WAYS; way++) {
        every_codec_and_way_to_apply();
    }
    way = IN_PLACE;
}

/* The store touches nothing from then on, and says what failed. */
static void test_a_failed_copy_is_told(void)
{
    way = COPIED;
    begin();
    copies.fails_at = (int)copies.reads + 1;
    const struct wk_step snapshot = {.type = WK_STEP_SNAPSHOT, .fragment = 1, .codec = DL_CODEC_INT4};
    struct dl_err err;
    CU_ASSERT_EQUAL(wk_store_snapshot(store, &snapshot, &err), DL_EIO);
    CU_ASSERT_PTR_NOT_NULL(strstr(err.text, "fragment 1: read the tensors"));
    uint32_t calls = copies.reads + copies.written;
    wk_store_restore(store);
    CU_ASSERT_EQUAL(copies.reads + copies.written, calls);
    CU_ASSERT_PTR_NOT_NULL_FATAL(wk_store_fault(store));
    CU_ASSERT_STRING_EQUAL(wk_store_fault(store)->text, err.text);
    end();
    way = IN_PLACE;
}

static void expect_seed(uint32_t p)
{
    const uint8_t *seed = wk_store_push(store, p, true);
    CU_ASSERT_PTR_NOT_NULL_FATAL(seed);
    CU_ASSERT(unit_same_bits(seed, base[p], elements_of(p) * sizeof(float)));
    CU_ASSERT_PTR_EQUAL(wk_store_push(store, p, true), seed); /* Chunk after chunk. */
}

/* Before any update, and for a syncer that lost its state after some: each time the values of that time. */
static void test_seeds(void)
{
    for (int down = DL_CODEC_NONE; down <= DL_CODEC_BF16; down++) {
        begin();
        expect_seed(0);
        for (uint32_t round = 0; round < ROUNDS; round++) {
            const struct wk_step step = {.type = WK_STEP_APPLY, .codec = (enum dl_codec)down};
            train();
            apply(&step);
            expect_seed(0);
            expect_seed(1);
            train();
            push(0, DL_CODEC_INT4); /* In the memory in which a seed may lie. */
            expect_seed(0);
        }
        end();
    }
}

/* A peer's fragments, one after the other through the same memory. */
static void test_adopted_memory_changes_places(void)
{
    begin();
    struct wk_memory staging = {.bytes = NULL};
    for (uint32_t round = 0; round < ROUNDS; round++) {
        for (uint32_t p = 0; p < FRAGMENTS; p++) {
            const struct wk_step step = {.codec = DL_CODEC_BF16};
            make_update(p, DL_CODEC_BF16);
            expect_applied(p, &step);
            uint64_t bytes = dl_codec_bytes(DL_CODEC_BF16, elements_of(p));
            CU_ASSERT_PTR_NOT_NULL_FATAL(wk_memory_grow(&staging, bytes));
            memcpy(staging.bytes, update, bytes);
            wk_store_adopt(store, p, DL_CODEC_BF16, &staging);
            CU_ASSERT_PTR_NOT_NULL(staging.bytes); /* The base copy's, of before. */
            check_tensors();
            check_base();
        }
    }
    free(staging.bytes);
    train();
    push(0, DL_CODEC_INT8);
    push(1, DL_CODEC_NONE);
    end();
}

/* One round with a syncer that has this learner alone. `base[0]` is its mirror, and `global` its parameters. */
static void exchange_in_two_bits(float *global, bool trains)
{
    size_t blocks = elements_of(0) / DL_BLOCK;
    struct wk_step step = {.codec = DL_CODEC_INT2,
                           .push_codec = DL_CODEC_INT2,
                           .keeps = true,
                           .rebase = true,
                           .quantized = true,
                           .is_difference = true};
    CU_ASSERT_EQUAL_FATAL(wk_store_snapshot(store, &step, NULL), DL_OK);
    if (trains) {
        train();
    }
    dl_codec_decode(DL_CODEC_INT2, wk_store_push(store, 0, false), blocks, spare);
    for (uint64_t i = 0; i < elements_of(0); i++) {
        global[i] -= spare[i];
    }
    uint8_t *slot = wk_store_slot(store, 0, 0, dl_codec_bytes(DL_CODEC_INT2, elements_of(0)));
    dl_mirror_encode((struct dl_encoder){.codec = DL_CODEC_INT2}, global, base[0], blocks, slot);
    dl_mirror_advance((struct dl_encoded){DL_CODEC_INT2, slot}, true, blocks, base[0]);
    wk_store_apply(store, &step);
    wk_store_finish(store);
    check_base();
}

/* Every step is taken while an exchange is in flight. In the end syncer and learner hold the sum of all steps. */
static void test_error_feedback_loses_nothing(void)
{
    for (way = IN_PLACE; way < WAYS; way++) {
        begin();
        float *global = new_array();
        memcpy(global, base[0], elements_of(0) * sizeof *global);
        for (int round = 0; round < 60; round++) {
            exchange_in_two_bits(global, round < 10);
        }
        dl_layout_gather(layout, 0, tensors, spare);
        for (uint64_t i = 0; i < elements_of(0); i++) {
            bool is_padding = theta[0][i] == 0;
            CU_ASSERT_FATAL(is_padding ||
                            (fabsf(global[i] - theta[0][i]) < 1e-5f && fabsf(spare[i] - theta[0][i]) < 1e-5f));
        }
        free(global);
        end();
    }
    way = IN_PLACE;
}

/* One round of the adaptive exchange, with steps while the push and the update are in the background. */
static void exchange_deferred(struct wk_step step)
{
    struct wk_step snapshot = {.type = WK_STEP_SNAPSHOT, .codec = step.push_codec, .later = step.later};
    push(0, step.push_codec);
    wk_store_push_over(store, 0);
    enum dl_rc rc = wk_store_snapshot(store, &snapshot, NULL);
    CU_ASSERT_EQUAL_FATAL(rc == DL_AGAIN ? wk_store_encode(store, &snapshot, NULL) : rc, DL_OK);
    CU_ASSERT_EQUAL_FATAL(wk_store_has_deferred(store, &snapshot), step.later);
    train();
    CU_ASSERT_FATAL(!step.later || wk_store_complete(store, &snapshot, NULL) == DL_OK);
    make_update(0, step.codec);
    uint64_t bytes = dl_codec_bytes(step.codec, elements_of(0));
    memcpy(wk_store_slot(store, 0, 0, bytes), update, bytes);
    if (step.later) {
        wk_store_apply(store, &step);
        CU_ASSERT_FATAL(wk_store_has_deferred(store, &step) && wk_store_complete(store, &step, NULL) == DL_OK);
        check_base();
        train();
        step.later = false;
        step.staged = true;
    }
    wk_store_apply(store, &step);
    float *delta = (float *)(void *)encoded;
    dl_codec_decode(step.push_codec, pushed[0], elements_of(0) / DL_BLOCK, delta);
    dl_codec_decode(step.codec, update, elements_of(0) / DL_BLOCK, spare);
    for (uint64_t i = 0; i < elements_of(0); i++) {
        float fresh = step.is_difference ? base[0][i] + spare[i] : spare[i];
        theta[0][i] += fresh - (base[0][i] - (step.rebase ? delta[i] : 0));
        base[0][i] = fresh;
    }
    check_tensors();
    check_base();
}

static void test_background_work_gives_the_same_bits(void)
{
    for (way = IN_PLACE; way < WAYS; way++) {
        begin();
        wk_store_defer_from(store, 0, false);
        for (int i = 0; i < 16; i++) {
            enum dl_codec codec = (enum dl_codec)(i % 4);
            exchange_deferred((struct wk_step){.type = WK_STEP_APPLY,
                                               .codec = codec,
                                               .push_codec = (enum dl_codec)(i / 3 % 4),
                                               .keeps = true,
                                               .rebase = i / 4 % 2 == 0,
                                               .later = i >= 8,
                                               .quantized = codec >= DL_CODEC_INT8,
                                               .is_difference = codec == DL_CODEC_INT4});
        }
        end();
    }
    way = IN_PLACE;
}

UNIT_MAIN("link_store", {"background work gives the same bits", test_background_work_gives_the_same_bits},
          {"error feedback", test_error_feedback_loses_nothing},
          {"every codec and way to apply", test_every_codec_and_way_to_apply}, {"seeds", test_seeds},
          {"a failed copy is told", test_a_failed_copy_is_told}, {"adopted memory", test_adopted_memory_changes_places})
