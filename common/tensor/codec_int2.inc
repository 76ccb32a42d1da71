/* The kernels of the 2-bit codec, included by codec_kernels.inc. codec.h describes the format.
 *
 * The two magnitudes of a block come from two iterations of Lloyd's algorithm. Each is the mean of the elements that it
 * stands for, so the error is always smaller than the input, which keeps error feedback stable. Fixed levels spaced by
 * the RMS would turn the zeros of a sparse block (unused embedding rows, idle experts) into noise.
 *
 * A block that contains a zero has 0 as its low magnitude, and so three levels. Otherwise frozen and pruned weights
 * would drift. That costs no bytes, and other blocks are not affected.
 *
 * The iterations work on integers, so the result does not depend on the order of summation. */

#define QUARTER (DL_BLOCK / 4)
#define INT2_GRID 2047.0f /* The squares of 256 such integers fit into int32. */
#define INT2_ZERO ((INT2_GRID + 1) * DL_NEGLIGIBLE)

struct int2_levels {
    float low, high;
};

/* Returns the means of the magnitudes below `threshold` and of the others, which include at least the largest. */
INLINE struct int2_levels int2_means(const int32_t *magnitudes, int32_t total, int32_t threshold, bool has_zero)
{
    int32_t count = 0, sum = 0;
    for (size_t i = 0; i < DL_BLOCK; i++) {
        int32_t mask = -(magnitudes[i] >= threshold);
        count -= mask;
        sum += magnitudes[i] & mask;
    }
    bool has_low = count < DL_BLOCK && !has_zero;
    return (struct int2_levels){.low = has_low ? (float)(total - sum) / (float)(DL_BLOCK - count) : 0.0f,
                                .high = (float)sum / (float)count};
}

/* Truncates to bfloat16, because rounding up could overflow. */
INLINE void int2_put_levels(struct int2_levels levels, uint8_t *block)
{
    uint32_t low, high;
    memcpy(&low, &levels.low, sizeof low);
    memcpy(&high, &levels.high, sizeof high);
    *(word *)(void *)block = low >> 16 | (high & 0xffff0000);
}

INLINE void int2_encode(const float *values, bool keeps_zeros, uint8_t *out)
{
    float scale;
    float factor = choose_scale(values, INT2_GRID, &scale);
    if (factor == 0.0f) {
        int2_put_levels((struct int2_levels){scale, scale}, out);
        memset(out + 4, 0, QUARTER);
        return;
    }
    _Alignas(64) int32_t magnitudes[DL_BLOCK];
    int32_t total = 0, squares = 0, zeros = 0;
    for (size_t i = 0; i < DL_BLOCK; i++) {
        float scaled = fabsf(values[i]) * factor;
        magnitudes[i] = (int32_t)(nearest(scaled) & 0xfff);
        zeros += scaled <= INT2_ZERO;
        total += magnitudes[i];
        squares += magnitudes[i] * magnitudes[i];
    }
    bool has_zero = keeps_zeros && zeros > 0;
    /* For normally distributed values the best threshold is 0.98 times the RMS. */
    struct int2_levels levels = int2_means(magnitudes, total, (int32_t)sqrtf((float)squares / DL_BLOCK), has_zero);
    int32_t threshold = (int32_t)((levels.low + levels.high) * 0.5f);
    levels = int2_means(magnitudes, total, threshold, has_zero);
    int2_put_levels((struct int2_levels){levels.low * scale, levels.high * scale}, out);

    const word *bits = (const void *)values;
#pragma GCC ivdep
    for (size_t i = 0; i < QUARTER; i++) {
        uint32_t codes = 0;
        for (size_t k = 0; k < 4; k++) {
            size_t at = i + k * QUARTER;
            codes |= (bits[at] >> 31 << 1 | (uint32_t)(magnitudes[at] >= threshold)) << 2 * k;
        }
        out[4 + i] = (uint8_t)codes;
    }
}

INLINE void encode_block_int2(const float *values, uint8_t *out)
{
    int2_encode(values, true, out);
}

INLINE void encode_block_int2_filling(const float *values, uint8_t *out)
{
    int2_encode(values, false, out);
}

INLINE void decode_block_int2(const uint8_t *block, float *values)
{
    uint32_t levels = *(const word *)(const void *)block;
    word *bits = (void *)values;
#pragma GCC ivdep
    for (size_t i = 0; i < QUARTER; i++) {
        uint32_t codes = block[4 + i];
        for (size_t k = 0; k < 4; k++) {
            bits[i + k * QUARTER] = dl_codec_int2_bits(levels, codes >> 2 * k);
        }
    }
}

static void decode_int2(const uint8_t *encoded, size_t blocks, float *values)
{
    for (size_t b = 0; b < blocks; b++) {
        decode_block_int2(encoded + b * (4 + QUARTER), values + b * DL_BLOCK);
    }
}

static double sum_squares_int2(const uint8_t *encoded, size_t blocks, double before)
{
    for (size_t b = 0; b < blocks; b++) {
        _Alignas(64) float values[DL_BLOCK];
        decode_block_int2(encoded + b * (4 + QUARTER), values);
        before += (double)block_sum_squares(values);
    }
    return before;
}
