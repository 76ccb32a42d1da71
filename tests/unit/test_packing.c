/* Tests fragments whose buffers travel as a tail: in a push, in a site's sum, and in an update. */
#include "common/tensor/packing.h"

#include <math.h>
#include <string.h>

#include "common/hash/rng.h"
#include "common/mem.h"
#include "syncer/merge/sum.h"
#include "tests/unit/unit.h"

enum { HEAD = 4096, MEANS = 2560, ELEMENTS = HEAD + MEANS + DL_BLOCK, PUSHES = 3 };

static float values[PUSHES][ELEMENTS];
static uint8_t encoded[PUSHES][(ELEMENTS + DL_BLOCK) * sizeof(float)];

static struct dl_layout *new_layout(void)
{
    static const struct dl_tensor tensors[] = {{"mean", 1, {MEANS}, DL_TENSOR_BUFFER, 0, 0},
                                               {"weight", 1, {HEAD}, DL_TENSOR_WEIGHT, 0, 0},
                                               {"counts", 1, {DL_BLOCK}, DL_TENSOR_DISCRETE, 0, 0}};
    struct dl_layout *layout = NULL;
    struct dl_err err;
    CU_ASSERT_EQUAL_FATAL(dl_layout_new(tensors, DL_COUNT_OF(tensors), 1, DL_LAYOUT_BALANCED, &layout, &err), DL_OK);
    return layout;
}

/* The values of push m lie between 0 and m + 1. */
static struct dl_packed draw(struct dl_packing packing, uint32_t m)
{
    struct dl_rng rng;
    dl_rng_init(&rng, 1, m);
    for (size_t i = 0; i < ELEMENTS; i++) {
        values[m][i] = (float)(m + 1) * dl_rng_uniform(&rng);
    }
    dl_codec_encode(packing.codec, values[m], HEAD / DL_BLOCK, encoded[m]);
    dl_codec_encode(packing.tail_codec, values[m] + HEAD, (ELEMENTS - HEAD) / DL_BLOCK,
                    encoded[m] + dl_codec_bytes(packing.codec, HEAD));
    return (struct dl_packed){packing, encoded[m]};
}

static void test_a_tail_costs_its_own_bytes(void)
{
    for (enum dl_codec codec = DL_CODEC_NONE; codec <= DL_CODEC_INT2; codec++) {
        for (enum dl_codec fine = DL_CODEC_NONE; fine <= codec; fine++) {
            for (uint64_t tail = 0; tail <= MEANS; tail += DL_BLOCK) {
                const struct dl_packing packing = {codec, fine, HEAD, tail};
                uint64_t own = dl_codec_bytes(codec, HEAD) + dl_codec_bytes(fine, tail),
                         unit = dl_codec_block_bytes(codec);
                uint64_t bytes = dl_packing_bytes(packing);
                CU_ASSERT(bytes >= own && bytes < own + unit && bytes % unit == 0);
                CU_ASSERT_EQUAL(dl_packing_blocks_in(packing, bytes), (HEAD + tail) / DL_BLOCK);
                CU_ASSERT_EQUAL(dl_packing_blocks_in(packing, own - 1), (HEAD + tail) / DL_BLOCK - 1);
            }
        }
    }
}

static void test_a_delta_replaces_the_buffers(void)
{
    struct dl_layout *layout = new_layout();
    const struct dl_packed delta = draw(dl_packing_of_delta(layout->fragments, DL_CODEC_INT4), 0);
    for (uint64_t cut = 0; cut <= ELEMENTS; cut += DL_BLOCK) {
        float *copy = values[1];
        for (size_t i = 0; i < ELEMENTS; i++) {
            copy[i] = 10;
        }
        dl_packed_advance(delta, true, 0, cut, copy);
        dl_packed_advance(delta, true, cut, ELEMENTS - cut, copy);
        size_t wrong = 0;
        for (size_t i = 0; i < ELEMENTS; i++) {
            wrong += i < HEAD ? fabsf(copy[i] - 10 - values[0][i]) > 0.072f : copy[i] != values[0][i];
        }
        CU_ASSERT_EQUAL(wrong, 0);
    }
    dl_layout_free(layout);
}

static void test_a_sum_averages_statistics_and_chooses_counters(void)
{
    static float sum[ELEMENTS], median[ELEMENTS];
    struct dl_layout *layout = new_layout();
    CU_ASSERT(sy_sum_suits(layout->fragments, true) && !sy_sum_suits(layout->fragments, false));
    for (enum dl_codec codec = DL_CODEC_NONE; codec <= DL_CODEC_INT2; codec++) {
        const struct dl_packing packing = dl_packing_of_push(layout->fragments, codec, true);
        struct sy_push pushes[PUSHES];
        for (uint32_t m = 0; m < PUSHES; m++) {
            pushes[m] =
                (struct sy_push){.codec = codec, .encoded = draw(packing, m).bytes, .weight = m + 1, .has_tail = true};
        }
        sy_sum_buffers(layout, 0, pushes, PUSHES, encoded[0]);
        dl_packed_advance((struct dl_packed){packing, encoded[0]}, false, 0, ELEMENTS, sum);
        dl_packed_advance((struct dl_packed){packing, encoded[1]}, false, 0, ELEMENTS, median);
        size_t wrong = 0;
        for (size_t i = HEAD; i < ELEMENTS; i++) {
            float mean = (values[0][i] + 2 * values[1][i] + 3 * values[2][i]) / 6;
            wrong += i < HEAD + MEANS ? fabsf(sum[i] - mean) > 0.02f : sum[i] != median[i];
        }
        CU_ASSERT_EQUAL(wrong, 0);
    }
    dl_layout_free(layout);
}

UNIT_MAIN("packing", {"a tail costs its own bytes", test_a_tail_costs_its_own_bytes},
          {"a delta replaces the buffers", test_a_delta_replaces_the_buffers},
          {"a sum averages statistics and chooses counters", test_a_sum_averages_statistics_and_chooses_counters})
