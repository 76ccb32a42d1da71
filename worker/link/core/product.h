/* The float32 matrix product of orthogonal.c, once per instruction set. Every element is summed in the order of k and
 * without fused operations, so all versions give the same bits. Pure; any thread. */
#ifndef DL_WORKER_LINK_CORE_PRODUCT_H
#define DL_WORKER_LINK_CORE_PRODUCT_H

#include <stdbool.h>
#include <stddef.h>

#define WK_PRODUCT_ALIGN 16 /* m, n and k are multiples of it. */

/* c[m][n] = a[m][k] b[k][n], all row-major. With `transpose_b`, b is stored as [n][k]. */
struct wk_product {
    const float *a, *b;
    float *c;
    size_t m, n, k;
    bool transpose_b;
};

typedef void wk_product_fn(const struct wk_product *product);
wk_product_fn wk_product_portable, wk_product_avx2, wk_product_avx512;

#endif
