/* How the integer codecs (codec.h) scale and round a block, for kernels that quantize. Pure; any thread. */
#ifndef DL_COMMON_TENSOR_QUANTIZE_H
#define DL_COMMON_TENSOR_QUANTIZE_H

#include <math.h>
#include <stdint.h>
#include <string.h>

#define DL_INFINITE_BITS INT32_C(0x7f800000)
#define DL_QUANTIZE_SMALLEST 0x1p-100f /* Below it 127 / magnitude might leave float32. */
/* A difference below this share of the largest one beside it counts as zero. Rebasing a small weight from one lossy
 * base copy onto another leaves such a rounding error, which 2 bits and orthogonalization would amplify. */
#define DL_NEGLIGIBLE 0x1p-20f
/* 1.5 * 2^23: adding it leaves the nearest integer in the low bits, ties to even. */
#define DL_QUANTIZE_ROUND 12582912.0f

/* The factor that makes integers -limit..limit of a block's values, and the scale that undoes it: both zero for a block
 * of zeros; the scale NaN, the factor zero, when any value is not finite. `largest_bits` are the bits of the largest
 * magnitude: magnitudes order like their bits, infinities and NaNs above all. */
static inline float dl_quantize_factor(int32_t largest_bits, float limit, float *scale)
{
    float largest;
    memcpy(&largest, &largest_bits, sizeof largest);
    if (largest_bits >= DL_INFINITE_BITS || largest < DL_QUANTIZE_SMALLEST) {
        *scale = largest_bits >= DL_INFINITE_BITS ? NAN : 0.0f;
        return 0.0f;
    }
    *scale = largest / limit;
    return limit / largest;
}

#endif
