/* Gives simulator.py and liars.py the product's orthogonalization, codecs and weight decay on flat arrays. */
#include "common/mem.h"
#include "common/tensor/codec.h"
#include "syncer/merge/decay.h"
#include "worker/link/core/orthogonal.h"

int shim_orthogonalize(float *values, const float *base, uint32_t rows, uint32_t columns);
void shim_quantize(uint32_t codec, float *values, uint32_t blocks);
void shim_decay(float *gradient, const float *theta, const uint16_t *momentum, uint32_t blocks,
                struct sy_momentum step);

int shim_orthogonalize(float *values, const float *base, uint32_t rows, uint32_t columns)
{
    const struct wk_matrices shape = {1, rows, columns};
    uint32_t side = wk_orthogonal_side(0);
    DL_AUTO_FREE float *scratch = malloc(wk_orthogonal_scratch(shape, side) * sizeof *scratch);
    if (scratch == NULL) {
        return -1;
    }
    wk_orthogonalize(values, base, shape, side, scratch);
    return 0;
}

/* Replaces the values by what a receiver decodes. */
void shim_quantize(uint32_t codec, float *values, uint32_t blocks)
{
    for (size_t block = 0; block < blocks; block++) {
        _Alignas(64) uint8_t encoded[DL_BLOCK * sizeof(float)];
        dl_codec_encode((enum dl_codec)codec, values + block * DL_BLOCK, 1, encoded);
        dl_codec_decode((enum dl_codec)codec, encoded, 1, values + block * DL_BLOCK);
    }
}

/* Measures all blocks, and takes the excess of weight decay out of the merged gradient. */
void shim_decay(float *gradient, const float *theta, const uint16_t *momentum, uint32_t blocks, struct sy_momentum step)
{
    struct sy_radial sums = {0};
    for (size_t block = 0; block < blocks; block++) {
        sy_radial_add(&sums, gradient + block * DL_BLOCK, theta + block * DL_BLOCK);
    }
    const struct sy_decay decay = sy_decay_plan(sums, step);
    if (decay.scale > 0) {
        sy_decay_correct(&decay, theta, momentum, (size_t)blocks * DL_BLOCK, gradient);
    }
}
