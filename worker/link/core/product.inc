/* The body of product.h. The including file defines PRODUCT, the function's name, and LANES, the floats in a vector. */
#include <string.h>

#include "common/mem.h"
#include "worker/link/core/product.h"

#define TILE_ROWS 8
#define DEPTH 256 /* Rows of a panel of b, which stays in the first-level cache. */

typedef float vector __attribute__((vector_size(LANES * sizeof(float))));

/* Copies LANES columns of b, from row `first` on. */
static void pack(const struct wk_product *p, size_t column, size_t first, size_t depth, float (*panel)[LANES])
{
    for (size_t k = 0; k < depth && !p->transpose_b; k++) {
        memcpy(panel[k], p->b + (first + k) * p->n + column, sizeof panel[k]);
    }
    for (size_t lane = 0; lane < LANES && p->transpose_b; lane++) {
        const float *row = p->b + (column + lane) * p->k + first;
        for (size_t k = 0; k < depth; k++) {
            panel[k][lane] = row[k];
        }
    }
}

/* Adds TILE_ROWS rows of a, times the panel, to c. */
static void add_tile(const struct wk_product *p, const float *a, float (*panel)[LANES], size_t depth, float *c)
{
    vector sums[TILE_ROWS];
#pragma GCC unroll 8
    for (size_t r = 0; r < TILE_ROWS; r++) {
        memcpy(&sums[r], c + r * p->n, sizeof sums[r]);
    }
    for (size_t k = 0; k < depth; k++) {
        vector b;
        memcpy(&b, panel[k], sizeof b);
#pragma GCC unroll 8
        for (size_t r = 0; r < TILE_ROWS; r++) {
            sums[r] += a[r * p->k + k] * b;
        }
    }
#pragma GCC unroll 8
    for (size_t r = 0; r < TILE_ROWS; r++) {
        memcpy(c + r * p->n, &sums[r], sizeof sums[r]);
    }
}

void PRODUCT(const struct wk_product *p)
{
    _Alignas(64) float panel[DEPTH][LANES];
    memset(p->c, 0, p->m * p->n * sizeof *p->c);
    for (size_t first = 0; first < p->k; first += DEPTH) {
        size_t depth = DL_MIN(p->k - first, (size_t)DEPTH);
        for (size_t column = 0; column < p->n; column += LANES) {
            pack(p, column, first, depth, panel);
            for (size_t row = 0; row < p->m; row += TILE_ROWS) {
                add_tile(p, p->a + row * p->k + first, panel, depth, p->c + row * p->n + column);
            }
        }
    }
}
