/* The arithmetic between a fragment's parameters, base copy, push and update. wk_store owns the memory.
 *
 * `values` holds the parameters as a padded array, or is NULL for the stage's tensors in place. No allocation; any
 * thread that owns the arrays. */
#ifndef DL_WORKER_LINK_CORE_ARITHMETIC_H
#define DL_WORKER_LINK_CORE_ARITHMETIC_H

#include "common/tensor/packing.h"
#include "worker/link/core/stage.h"

/* Its rounding error stays in the parameters and goes into the next push. */
#define WK_ORIGINAL_CODEC DL_CODEC_BF16

struct wk_apply {
    struct dl_packed update, push;
    struct dl_encoded base;
    const uint8_t *original; /* If the push was orthogonalized: the outer gradient before that, in WK_ORIGINAL_CODEC. */
    float *copy;             /* The base copy, when a quantized update changes it in place. */
    float *correction;       /* What rebasing adds to the weights, if it was computed beforehand. */
    bool rebase, is_difference;
    float alpha;
    bool mixes_equal_values; /* As older learners did, although rounding changes such a weight. */
};

/* Copies the parameters to a padded array, whose gaps stay as they are. */
void wk_fragment_copy(const struct wk_stage *stage, uint32_t fragment, float *values, float *out);
/* Encodes base - parameters. */
void wk_fragment_encode(const struct wk_stage *stage, uint32_t fragment, float *values, struct dl_encoded base,
                        struct dl_packing packing, uint8_t *out);
/* Overwrites the parameters. */
void wk_fragment_take(const struct wk_stage *stage, uint32_t fragment, float *values, struct dl_encoded from);
/* Applies an update of the basic exchange, with `rebase` or `alpha`. */
void wk_fragment_mix(const struct wk_stage *stage, uint32_t fragment, float *values, struct wk_apply *apply);
/* Applies an update of the adaptive exchange. The bits are the same with and without `correction`. */
void wk_fragment_rebase(const struct wk_stage *stage, uint32_t fragment, float *values, struct wk_apply *apply);
/* Fills apply->correction, for an update that is not a difference. Does not touch the parameters. */
void wk_fragment_correction(const struct wk_stage *stage, uint32_t fragment, struct wk_apply *apply);

/* Encodes `elements` values with another codec, or the same. */
void wk_encoded_convert(struct dl_encoded from, uint64_t elements, enum dl_codec codec, uint8_t *out);
/* Hashes the decoded values. */
uint64_t wk_encoded_hash(struct dl_encoded from, uint64_t elements, uint64_t seed);

#endif
