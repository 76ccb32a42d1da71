/* wk_orthogonal: orthogonalizes the matrices of an outer gradient before it is pushed (docs/algorithm.md).
 *
 * A few large singular values dominate the difference that local steps leave in a matrix. The learners have already
 * settled along those directions, so an outer momentum would overshoot there. Muon's Newton-Schulz iteration evens the
 * singular values out. Every block then gets its L2 norm back, so the guard and the codecs see the usual scale.
 *
 * Weight decay must pass unchanged, or the syncer could not apply it once (syncer/merge/decay.h). So for
 * DL_RULE_FAITHFUL, the multiple of the base copy by which a block shrinks it is set aside, and added back afterwards.
 * Elements that have not changed take no part in that. The iteration mixes all elements, so these are set to zero again
 * before the norm is restored: frozen and pruned weights stay as they are.
 *
 * The library links no BLAS, and replay needs equal bits on every instruction set, so the products are computed here.
 * Pure; any thread; no allocation. */
#ifndef DL_WORKER_LINK_CORE_ORTHOGONAL_H
#define DL_WORKER_LINK_CORE_ORTHOGONAL_H

#include "common/tensor/layout.h"

/* `count` row-major matrices that follow each other in memory. Several are the experts of one layer. */
struct wk_matrices {
    uint64_t count, rows, columns;
};

/* The longest short side of a block for a push that covers `tokens`. The work per parameter is proportional to it, and
 * stays below 1 % of the work of training those tokens, except at the lower limit. */
uint32_t wk_orthogonal_side(uint64_t tokens);

/* The floats of scratch memory that wk_orthogonalize needs. */
uint64_t wk_orthogonal_scratch(struct wk_matrices shape, uint32_t side);

/* Orthogonalizes each matrix in place, in blocks of rows if both its sides exceed `side`. These stay as they are: a
 * single row or column, a block that is zero or not finite, and an expert that moved far less than the busiest one.
 * `base` is the base copy of the same elements, or NULL for the rules before DL_RULE_FAITHFUL. */
void wk_orthogonalize(float *values, const float *base, struct wk_matrices shape, uint32_t side, float *scratch);

/* The same two functions for the matrices in a fragment's padded array. A convolution counts as [outputs, the rest]. */
uint64_t wk_fragment_orthogonal_scratch(const struct dl_layout *layout, uint32_t fragment, uint32_t side);
void wk_fragment_orthogonalize(const struct dl_layout *layout, uint32_t fragment, float *values, const float *base,
                               uint32_t side, float *scratch);

#endif
