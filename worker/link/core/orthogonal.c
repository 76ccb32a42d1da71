/* The Newton-Schulz iteration of orthogonal.h, and how matrices and fragments are divided into blocks for it. */
#include "worker/link/core/orthogonal.h"

#include <math.h>
#include <string.h>

#include "common/isa.h"
#include "common/mem.h"
#include "common/tensor/quantize.h"
#include "worker/link/core/product.h"

/* An iteration maps each singular value s to LINEAR s + CUBIC s^3 + QUINTIC s^5. Tapes depend on these constants. */
#define LINEAR 3.4445f
#define CUBIC (-4.775f)
#define QUINTIC 2.0315f
#define ITERATIONS 5

#define SIDE_MIN 128u /* Smaller blocks lose much of the gain in loss. */
#define SIDE_MAX 1024u
/* Per parameter, an iteration takes at most 6 * side operations and training takes 6 per token. */
#define TOKENS_PER_SIDE (UINT64_C(100) * ITERATIONS)
/* An expert is idle below this share of the largest norm in its stack. Weight decay alone gives about a hundredth. */
#define IDLE_NORM 0.1
#define NORM_MIN 1e-30

uint32_t wk_orthogonal_side(uint64_t tokens)
{
    uint32_t side = SIDE_MIN;
    while (side < SIDE_MAX && TOKENS_PER_SIDE * 2 * side <= tokens) {
        side *= 2;
    }
    return side;
}

static size_t padded(uint64_t extent)
{
    return (size_t)(extent + WK_PRODUCT_ALIGN - 1) / WK_PRODUCT_ALIGN * WK_PRODUCT_ALIGN;
}

static uint64_t block_count(struct wk_matrices shape, uint32_t side)
{
    return shape.columns <= side ? 1 : (shape.rows + side - 1) / side;
}

uint64_t wk_orthogonal_scratch(struct wk_matrices shape, uint32_t side)
{
    uint64_t rows = shape.columns <= side ? shape.rows : DL_MIN(shape.rows, (uint64_t)side);
    uint64_t n = padded(DL_MIN(rows, shape.columns)), m = padded(DL_MAX(rows, shape.columns));
    return 2 * (n * m + n * n);
}

/* Four partial sums in a fixed order, so that the additions overlap and the bits do not depend on the machine. */
static double norm_of(const float *values, size_t count)
{
    double sums[4] = {0};
    size_t at = 0;
    for (; at + 4 <= count; at += 4) {
        for (size_t i = 0; i < 4; i++) {
            sums[i] += (double)values[at + i] * (double)values[at + i];
        }
    }
    for (; at < count; at++) {
        sums[0] += (double)values[at] * (double)values[at];
    }
    return sqrt((sums[0] + sums[1]) + (sums[2] + sums[3]));
}

/* Sets the differences to zero that only rounding has left. */
static void drop_negligible(float *block, size_t count)
{
    float largest = 0;
    for (size_t i = 0; i < count; i++) {
        largest = DL_MAX(largest, fabsf(block[i]));
    }
    for (size_t i = 0; isfinite(largest) && i < count; i++) {
        block[i] = fabsf(block[i]) <= DL_NEGLIGIBLE * largest ? 0 : block[i];
    }
}

/* The multiple of `base` by which the block shrinks the elements that it changes; 0 if it does not. */
static float shrinkage_of(const float *block, const float *base, size_t count)
{
    double along[4] = {0}, squares[4] = {0};
    for (size_t at = 0; at < count; at += 4) {
        for (size_t i = 0; i < 4; i++) {
            double held = at + i < count && block[at + i] != 0 ? (double)base[at + i] : 0;
            along[i] += held != 0 ? held * (double)block[at + i] : 0;
            squares[i] += held * held;
        }
    }
    float share = (float)(((along[0] + along[1]) + (along[2] + along[3])) /
                          ((squares[0] + squares[1]) + (squares[2] + squares[3])));
    return share > 0 && isfinite(share) ? share : 0;
}

/* One iteration from `x` to `next`, which are n by m. `squares` has room for two n by n matrices. */
static void iterate(const float *x, float *next, size_t n, size_t m, float *squares)
{
    wk_product_fn *multiply = DL_ISA_PICK(wk_product_portable, wk_product_avx2, wk_product_avx512);
    float *gram = squares, *polynomial = squares + n * n;
    multiply(&(struct wk_product){.a = x, .b = x, .c = gram, .m = n, .n = n, .k = m, .transpose_b = true});
    multiply(&(struct wk_product){.a = gram, .b = gram, .c = polynomial, .m = n, .n = n, .k = n});
    for (size_t i = 0; i < n * n; i++) {
        polynomial[i] = QUINTIC * polynomial[i] + CUBIC * gram[i];
    }
    for (size_t i = 0; i < n; i++) {
        polynomial[i * n + i] += LINEAR;
    }
    multiply(&(struct wk_product){.a = polynomial, .b = x, .c = next, .m = n, .n = m, .k = n});
}

/* Works on a zero-padded copy, which is transposed if the block is tall, so that the Gram matrix is the smaller one. */
static void orthogonalize_block(float *block, const float *base, size_t rows, size_t columns, float *scratch)
{
    if (DL_MIN(rows, columns) < 2) {
        return;
    }
    size_t n = padded(DL_MIN(rows, columns)), m = padded(DL_MAX(rows, columns));
    size_t row_stride = rows > columns ? 1 : m, column_stride = rows > columns ? m : 1;
    float *x = scratch, *next = scratch + n * m;
    float shrinkage = 0;
    if (base != NULL) {
        drop_negligible(block, rows * columns);
        shrinkage = shrinkage_of(block, base, rows * columns);
    }
    const bool shrinks = base != NULL && shrinkage > 0;
    for (size_t i = 0; shrinks && i < rows * columns; i++) {
        next[i] = block[i] != 0 ? block[i] - shrinkage * base[i] : 0;
    }
    const float *rest = shrinks ? next : block;
    double norm = norm_of(rest, rows * columns);
    if (!(norm > NORM_MIN && norm < 1 / NORM_MIN)) {
        return;
    }
    float scale = (float)(1 / norm); /* The iteration needs singular values of at most 1. */
    memset(x, 0, n * m * sizeof *x);
    for (size_t r = 0; r < rows; r++) {
        for (size_t c = 0; c < columns; c++) {
            x[r * row_stride + c * column_stride] = scale * rest[r * columns + c];
        }
    }
    for (int iteration = 0; iteration < ITERATIONS; iteration++) {
        iterate(x, next, n, m, scratch + 2 * n * m);
        float *spare = x;
        x = next;
        next = spare;
    }
    for (size_t r = 0; base != NULL && r < rows; r++) {
        for (size_t c = 0; c < columns; c++) {
            if (block[r * columns + c] == 0) {
                x[r * row_stride + c * column_stride] = 0;
            }
        }
    }
    scale = (float)(norm / norm_of(x, n * m));
    for (size_t r = 0; r < rows; r++) {
        for (size_t c = 0; c < columns; c++) {
            size_t i = r * columns + c;
            float value = scale * x[r * row_stride + c * column_stride];
            block[i] = shrinks && block[i] != 0 ? value + shrinkage * base[i] : value;
        }
    }
}

void wk_orthogonalize(float *values, const float *base, struct wk_matrices shape, uint32_t side, float *scratch)
{
    size_t area = (size_t)(shape.rows * shape.columns);
    uint64_t blocks = block_count(shape, side);
    double largest = 0;
    for (uint64_t i = 0; shape.count > 1 && i < shape.count; i++) {
        largest = fmax(largest, norm_of(values + i * area, area));
    }
    for (uint64_t i = 0; i < shape.count; i++) {
        float *block = values + i * area;
        if (shape.count > 1 && norm_of(block, area) < IDLE_NORM * largest) {
            continue;
        }
        for (uint64_t b = 0; b < blocks; b++) {
            size_t rows = (size_t)(shape.rows / blocks + (b < shape.rows % blocks));
            orthogonalize_block(block, base != NULL ? base + (block - values) : NULL, rows, (size_t)shape.columns,
                                scratch);
            block += rows * shape.columns;
        }
    }
}

/* --- fragments ---------------------------------------------------------------------------------------------------- */

struct rows { /* The complete rows of a slice that have not been visited yet. */
    uint64_t first, end, columns;
    uint64_t per_matrix;
};

static struct rows rows_of(const struct dl_layout *layout, const struct dl_slice *slice)
{
    const struct dl_tensor *tensor = &layout->tensors[slice->tensor];
    if (!dl_tensor_is_matrix(tensor)) {
        return (struct rows){0};
    }
    uint64_t elements = dl_tensor_elements(tensor);
    uint64_t columns = tensor->experts > 0 ? tensor->shape[tensor->rank - 1] : elements / tensor->shape[0];
    return (struct rows){.first = (slice->tensor_offset + columns - 1) / columns,
                         .end = (slice->tensor_offset + slice->count) / columns,
                         .columns = columns,
                         .per_matrix = elements / columns / DL_MAX(tensor->experts, 1u)};
}

/* Takes all whole matrices from the front of `rows`, or else the part of one matrix that is there. */
static struct wk_matrices take_matrices(struct rows *rows)
{
    uint64_t left = rows->end - rows->first, begun = rows->first % rows->per_matrix;
    struct wk_matrices shape = {left / rows->per_matrix, rows->per_matrix, rows->columns};
    if (begun > 0 || shape.count == 0) {
        shape = (struct wk_matrices){1, DL_MIN(left, rows->per_matrix - begun), rows->columns};
    }
    rows->first += shape.count * shape.rows;
    return shape;
}

uint64_t wk_fragment_orthogonal_scratch(const struct dl_layout *layout, uint32_t p, uint32_t side)
{
    const struct dl_fragment *fragment = &layout->fragments[p];
    uint64_t most = 0;
    for (uint32_t s = 0; s < fragment->slice_count; s++) {
        for (struct rows rows = rows_of(layout, &layout->slices[fragment->first_slice + s]); rows.first < rows.end;) {
            uint64_t floats = wk_orthogonal_scratch(take_matrices(&rows), side);
            most = DL_MAX(most, floats);
        }
    }
    return most;
}

void wk_fragment_orthogonalize(const struct dl_layout *layout, uint32_t p, float *values, const float *base,
                               uint32_t side, float *scratch)
{
    const struct dl_fragment *fragment = &layout->fragments[p];
    for (uint32_t s = 0; s < fragment->slice_count; s++) {
        const struct dl_slice *slice = &layout->slices[fragment->first_slice + s];
        for (struct rows rows = rows_of(layout, slice); rows.first < rows.end;) {
            uint64_t first = slice->fragment_offset + (rows.first * rows.columns - slice->tensor_offset);
            wk_orthogonalize(values + first, base != NULL ? base + first : NULL, take_matrices(&rows), side, scratch);
        }
    }
}
