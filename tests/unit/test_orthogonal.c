/* Tests the orthogonalization of outer gradients: singular values, blocks, experts, slices, and equal bits. */
#include <math.h>
#include <string.h>

#include "common/hash/rng.h"
#include "common/isa.h"
#include "common/mem.h"
#include "tests/unit/unit.h"
#include "worker/link/core/orthogonal.h"

#define ROOM 40000

static float values[ROOM], expected[ROOM];

static void draw(float *out, size_t count)
{
    struct dl_rng rng;
    dl_rng_init(&rng, 7, count);
    for (size_t i = 0; i < count; i++) {
        out[i] = 0.01f * dl_rng_normal(&rng);
    }
}

static void run(float *in_place, struct wk_matrices shape, uint32_t side)
{
    DL_AUTO_FREE float *scratch = malloc(wk_orthogonal_scratch(shape, side) * sizeof *scratch);
    CU_ASSERT_PTR_NOT_NULL_FATAL(scratch);
    wk_orthogonalize(in_place, NULL, shape, side, scratch);
}

static bool same_bits(const void *one, const void *other, size_t count)
{
    return memcmp(one, other, count * sizeof(float)) == 0;
}

/* Element (i, i + 1 mod n) is a singular value, and the iteration acts on each of those by itself. */
static void test_singular_values_are_evened_out(void)
{
    static const struct wk_matrices shapes[] = {{1, 20, 37}, {1, 37, 20}};
    for (size_t k = 0; k < DL_COUNT_OF(shapes); k++) {
        double before = 0, after = 0, least = INFINITY, most = 0, off = 0;
        memset(values, 0, sizeof values);
        for (size_t i = 0; i < 20; i++) {
            float singular = powf(0.8f, (float)i); /* The largest is 69 times the smallest. */
            values[i * shapes[k].columns + (i + 1) % 20] = singular;
            before += (double)(singular * singular);
        }
        run(values, shapes[k], 128);
        for (size_t i = 0; i < 20; i++) {
            double singular = (double)values[i * shapes[k].columns + (i + 1) % 20];
            least = fmin(least, singular);
            most = fmax(most, singular);
            after += singular * singular;
            values[i * shapes[k].columns + (i + 1) % 20] = 0;
        }
        for (size_t i = 0; i < (size_t)20 * 37; i++) {
            off += fabs((double)values[i]);
        }
        CU_ASSERT(least > 0 && most / least < 1.8);
        CU_ASSERT_DOUBLE_EQUAL(after / before, 1, 1e-5);
        CU_ASSERT_EQUAL(off, 0);
    }
}

static void test_all_instruction_sets_give_equal_bits(void)
{
    const struct wk_matrices shape = {1, 45, 300}; /* Deeper than one panel. */
    enum dl_isa best = dl_isa_current();
    draw(expected, 13500);
    run(expected, shape, 128);
    for (int isa = 0; isa <= (int)best; isa++) {
        CU_ASSERT_TRUE(dl_isa_force((enum dl_isa)isa));
        draw(values, 13500);
        run(values, shape, 128);
        CU_ASSERT_TRUE(same_bits(values, expected, 13500));
    }
}

static void test_a_large_matrix_is_divided_into_blocks_of_rows(void)
{
    draw(values, 2000);
    draw(expected, 2000);
    run(values, (struct wk_matrices){1, 50, 40}, 32);
    run(expected, (struct wk_matrices){2, 25, 40}, 32);
    CU_ASSERT_TRUE(same_bits(values, expected, 2000));
}

static void test_what_has_no_direction_stays_as_it_is(void)
{
    draw(values, 1200);
    for (size_t i = 0; i < 300; i++) {
        values[300 + i] *= 0.01f; /* Only weight decay has moved this expert. */
        values[600 + i] = 0;
    }
    values[900] = NAN;
    memcpy(expected, values, sizeof values);
    run(values, (struct wk_matrices){4, 15, 20}, 128);
    CU_ASSERT_FALSE(same_bits(values, expected, 300));
    CU_ASSERT_TRUE(same_bits(values + 300, expected + 300, 900));
}

static void test_a_fragment_is_divided_where_experts_and_rows_end(void)
{
    struct dl_tensor tensors[] = {{.rank = 3, .shape = {4, 8, 16}, .experts = 4},
                                  {.rank = 4, .shape = {6, 2, 3, 3}},
                                  {.rank = 2, .shape = {16, 16}, .role = DL_TENSOR_EMBEDDING},
                                  {.rank = 1, .shape = {256}}};
    /* Rows 5 to 27 of the experts, and the convolution from the middle of its first output on. */
    struct dl_slice slices[] = {{0, 80, 368, 0}, {1, 9, 99, 512}, {2, 0, 256, 768}, {3, 0, 256, 1024}};
    struct dl_fragment fragment = {.slice_count = 4};
    const struct dl_layout layout = {.tensors = tensors, .slices = slices, .fragments = &fragment};
    draw(values, 1280);
    draw(expected, 1280);
    DL_AUTO_FREE float *scratch = malloc(wk_fragment_orthogonal_scratch(&layout, 0, 128) * sizeof *scratch);
    CU_ASSERT_PTR_NOT_NULL_FATAL(scratch);
    wk_fragment_orthogonalize(&layout, 0, values, NULL, 128, scratch);
    run(expected, (struct wk_matrices){1, 3, 16}, 128);
    run(expected + 48, (struct wk_matrices){2, 8, 16}, 128);
    run(expected + 304, (struct wk_matrices){1, 4, 16}, 128);
    run(expected + 521, (struct wk_matrices){1, 5, 18}, 128);
    CU_ASSERT_TRUE(same_bits(values, expected, 1280));
}

static void test_the_work_stays_below_a_hundredth_of_training(void)
{
    CU_ASSERT_EQUAL(wk_orthogonal_side(0), 128);
    CU_ASSERT_EQUAL(wk_orthogonal_side(UINT64_MAX), 1024);
    for (uint64_t tokens = 64000; tokens < 10000000; tokens += tokens / 7) {
        CU_ASSERT(5.0 * 6 * wk_orthogonal_side(tokens) <= 0.01 * 6 * (double)tokens);
    }
}

/* The base has few large singular values, so decay that went through the iteration would change its shape. */
static void test_weight_decay_passes_unchanged(void)
{
    enum { ROWS = 40, COLUMNS = 50, COUNT = ROWS * COLUMNS };
    const struct wk_matrices shape = {1, ROWS, COLUMNS};
    static float base[COUNT], scratch[ROOM], decayed[COUNT];
    double along = 0, squares = 0, error = 0;
    draw(values, COUNT);
    for (size_t i = 0; i < COUNT; i++) {
        base[i] = (float)(i / COLUMNS % 3 + 1) * (float)(i % 7) - 4.5f;
        along += (double)(values[i] * base[i]);
        squares += (double)(base[i] * base[i]);
    }
    for (size_t i = 0; i < COUNT; i++) {
        expected[i] = values[i] - (float)(along / squares) * base[i];
        decayed[i] = expected[i] + 0.01f * base[i];
        values[i] = expected[i] - 0.01f * base[i];
    }
    run(expected, shape, 128);
    wk_orthogonalize(decayed, base, shape, 128, scratch);
    for (size_t i = 0; i < COUNT; i++) {
        error = fmax(error, fabs((double)(decayed[i] - expected[i] - 0.01f * base[i])));
    }
    CU_ASSERT(error < 1e-5);

    memcpy(expected, values, sizeof *values * COUNT); /* Growth is orthogonalized with the rest. */
    run(expected, shape, 128);
    wk_orthogonalize(values, base, shape, 128, scratch);
    for (size_t i = 0; i < COUNT; i++) {
        error = fmax(error, fabs((double)(values[i] - expected[i])));
    }
    CU_ASSERT(error < 1e-5);
}

UNIT_MAIN("orthogonal", {"singular values are evened out", test_singular_values_are_evened_out},
          {"weight decay passes unchanged", test_weight_decay_passes_unchanged},
          {"all instruction sets give equal bits", test_all_instruction_sets_give_equal_bits},
          {"a large matrix is divided into blocks of rows", test_a_large_matrix_is_divided_into_blocks_of_rows},
          {"what has no direction stays as it is", test_what_has_no_direction_stays_as_it_is},
          {"a fragment is divided where experts and rows end", test_a_fragment_is_divided_where_experts_and_rows_end},
          {"the work stays below a hundredth of training", test_the_work_stays_below_a_hundredth_of_training})
