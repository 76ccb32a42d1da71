/* The merge's inner loops in plain C. Each source for an instruction set includes this file once; KERNELS is the name
 * of its table, and STREAM(to, from) stores sixteen floats past the caches. Every loop works element by element, so
 * that vectors of any width give the same bits. */
#include <float.h>
#include <math.h>
#include <string.h>

#include "common/tensor/codec.h"
#include "syncer/merge/kernels.h"

#define LANES 16
#define HALF (DL_BLOCK / 2)
#define INLINE static inline __attribute__((always_inline))
#define NONE_BYTES (4 * DL_BLOCK)
#define BF16_BYTES (2 * DL_BLOCK)
#define INT8_BYTES (4 + DL_BLOCK)
#define INT4_BYTES (4 + HALF)

/* Blocks are read where they lie, which may be at any address. */
typedef float real __attribute__((aligned(1), may_alias));
typedef uint16_t half __attribute__((aligned(1), may_alias));

/* Returns what the integers of a quantised block are multiplied by. The product may be too large for float32. That is
 * only possible for a block of zeros, since norms that include its values were found to be finite. It is then zero,
 * since infinity times zero would be no number. */
INLINE float scaled(float factor, const uint8_t *block)
{
    float scale;
    memcpy(&scale, block, sizeof scale);
    float product = factor * scale;
    return fabsf(product) <= FLT_MAX ? product : 0.0f;
}

/* One function per codec adds the same block of `count` sources. `count` and `adds` are constants where these functions
 * are expanded. No source overlaps the sums. */

INLINE void block_none(float *sums, const uint8_t *const *sources, const float *factors, uint32_t count, size_t b,
                       bool adds)
{
    float *out = sums + b * DL_BLOCK;
    const real *x[SY_GROUP_MAX];
    for (uint32_t m = 0; m < count; m++) {
        x[m] = (const void *)(sources[m] + b * NONE_BYTES);
    }
#pragma GCC ivdep
    for (size_t i = 0; i < DL_BLOCK; i++) {
        float sum = adds ? out[i] : 0.0f;
        for (uint32_t m = 0; m < count; m++) {
            sum += factors[m] * x[m][i];
        }
        out[i] = sum;
    }
}

INLINE float widen(uint16_t half_bits)
{
    uint32_t bits = (uint32_t)half_bits << 16;
    float value;
    memcpy(&value, &bits, sizeof value);
    return value;
}

INLINE void block_bf16(float *sums, const uint8_t *const *sources, const float *factors, uint32_t count, size_t b,
                       bool adds)
{
    float *out = sums + b * DL_BLOCK;
    const half *x[SY_GROUP_MAX];
    for (uint32_t m = 0; m < count; m++) {
        x[m] = (const void *)(sources[m] + b * BF16_BYTES);
    }
#pragma GCC ivdep
    for (size_t i = 0; i < DL_BLOCK; i++) {
        float sum = adds ? out[i] : 0.0f;
        for (uint32_t m = 0; m < count; m++) {
            sum += factors[m] * widen(x[m][i]);
        }
        out[i] = sum;
    }
}

INLINE void block_int8(float *sums, const uint8_t *const *sources, const float *factors, uint32_t count, size_t b,
                       bool adds)
{
    float *out = sums + b * DL_BLOCK;
    const int8_t *q[SY_GROUP_MAX];
    float scales[SY_GROUP_MAX];
    for (uint32_t m = 0; m < count; m++) {
        const uint8_t *block = sources[m] + b * INT8_BYTES;
        scales[m] = scaled(factors[m], block);
        q[m] = (const int8_t *)block + 4;
    }
#pragma GCC ivdep
    for (size_t i = 0; i < DL_BLOCK; i++) {
        float sum = adds ? out[i] : 0.0f;
        for (uint32_t m = 0; m < count; m++) {
            sum += (float)q[m][i] * scales[m];
        }
        out[i] = sum;
    }
}

#ifdef NIBBLES_BY_TABLE
/* The sixteen possible products of a block are computed once, in the way in which the plain loop computes them, and
 * each nibble picks its own. Sixteen bytes hold nibbles for both halves of the block. */
INLINE void block_int4(float *sums, const uint8_t *const *sources, const float *factors, uint32_t count, size_t b,
                       bool adds)
{
    const __m512 integers = _mm512_setr_ps(0, 1, 2, 3, 4, 5, 6, 7, -8, -7, -6, -5, -4, -3, -2, -1);
    float *out = sums + b * DL_BLOCK;
    const uint8_t *pairs[SY_GROUP_MAX];
    __m512 products[SY_GROUP_MAX];
    for (uint32_t m = 0; m < count; m++) {
        const uint8_t *block = sources[m] + b * INT4_BYTES;
        products[m] = _mm512_mul_ps(integers, _mm512_set1_ps(scaled(factors[m], block)));
        pairs[m] = block + 4;
    }
    for (size_t i = 0; i < HALF; i += LANES) {
        __m512 low = adds ? _mm512_loadu_ps(out + i) : _mm512_setzero_ps();
        __m512 high = adds ? _mm512_loadu_ps(out + i + HALF) : _mm512_setzero_ps();
        for (uint32_t m = 0; m < count; m++) {
            /* Only the lowest four bits of an index count. */
            __m512i pair = _mm512_cvtepu8_epi32(_mm_loadu_si128((const void *)(pairs[m] + i)));
            low = _mm512_add_ps(low, _mm512_permutexvar_ps(pair, products[m]));
            high = _mm512_add_ps(high, _mm512_permutexvar_ps(_mm512_srli_epi32(pair, 4), products[m]));
        }
        _mm512_storeu_ps(out + i, low);
        _mm512_storeu_ps(out + i + HALF, high);
    }
}
#elif defined(NIBBLES_BY_SHIFT)
/* The same as the plain loop below, for which compilers make slower code (they widen to 16 bits first). */
INLINE void block_int4(float *sums, const uint8_t *const *sources, const float *factors, uint32_t count, size_t b,
                       bool adds)
{
    float *out = sums + b * DL_BLOCK;
    const uint8_t *pairs[SY_GROUP_MAX];
    __m256 scales[SY_GROUP_MAX];
    for (uint32_t m = 0; m < count; m++) {
        const uint8_t *block = sources[m] + b * INT4_BYTES;
        scales[m] = _mm256_set1_ps(scaled(factors[m], block));
        pairs[m] = block + 4;
    }
    for (size_t i = 0; i < HALF; i += 8) {
        __m256 low = adds ? _mm256_loadu_ps(out + i) : _mm256_setzero_ps();
        __m256 high = adds ? _mm256_loadu_ps(out + i + HALF) : _mm256_setzero_ps();
        for (uint32_t m = 0; m < count; m++) {
            __m256i pair = _mm256_cvtepi8_epi32(_mm_loadl_epi64((const void *)(pairs[m] + i)));
            __m256i nibble = _mm256_srai_epi32(_mm256_slli_epi32(pair, 28), 28);
            low = _mm256_add_ps(low, _mm256_mul_ps(_mm256_cvtepi32_ps(nibble), scales[m]));
            nibble = _mm256_srai_epi32(pair, 4);
            high = _mm256_add_ps(high, _mm256_mul_ps(_mm256_cvtepi32_ps(nibble), scales[m]));
        }
        _mm256_storeu_ps(out + i, low);
        _mm256_storeu_ps(out + i + HALF, high);
    }
}
#else
INLINE void block_int4(float *sums, const uint8_t *const *sources, const float *factors, uint32_t count, size_t b,
                       bool adds)
{
    float *out = sums + b * DL_BLOCK;
    const int8_t *pairs[SY_GROUP_MAX];
    float scales[SY_GROUP_MAX];
    for (uint32_t m = 0; m < count; m++) {
        const uint8_t *block = sources[m] + b * INT4_BYTES;
        scales[m] = scaled(factors[m], block);
        pairs[m] = (const int8_t *)block + 4;
    }
#pragma GCC ivdep
    for (size_t i = 0; i < HALF; i++) {
        float low = adds ? out[i] : 0.0f;
        float high = adds ? out[i + HALF] : 0.0f;
        for (uint32_t m = 0; m < count; m++) {
            int32_t pair = pairs[m][i]; // NOLINT(bugprone-signed-char-misuse): the upper code keeps its sign
            low += (float)(((pair & 15) ^ 8) - 8) * scales[m];
            high += (float)(pair >> 4) * scales[m];
        }
        out[i] = low;
        out[i + HALF] = high;
    }
}
#endif

INLINE void fetch_block(const struct sy_ahead *ahead, size_t b)
{
    for (uint32_t a = 0; a < SY_AHEAD; a++) {
        for (size_t i = 0; i < ahead[a].block_bytes; i += LANES * sizeof(float)) {
            __builtin_prefetch((const uint8_t *)ahead[a].array + b * ahead[a].block_bytes + i, 0, 2);
        }
    }
}

#define GROUP(codec, count, adds)                                                                                      \
    for (size_t b = 0; b < blocks; b++) {                                                                              \
        if (ahead != NULL) {                                                                                           \
            fetch_block(ahead, b);                                                                                     \
        }                                                                                                              \
        block_##codec(sums, sources, factors, count, b, adds);                                                         \
    }

/* Sources are taken in groups of 8, 4, 2 and 1, so that few loops serve every count. All groups add
 * in the same order. */
#define ACCUMULATE(codec)                                                                                              \
    static void accumulate_##codec(float *sums, const uint8_t *const *sources, const float *factors, uint32_t count,   \
                                   size_t blocks, bool adds, const struct sy_ahead *ahead)                             \
    {                                                                                                                  \
        while (count > 0) {                                                                                            \
            uint32_t taken = count >= 8 ? 8 : count >= 4 ? 4 : count >= 2 ? 2 : 1;                                     \
            switch (taken * 2 + adds) {                                                                                \
            case 17: GROUP(codec, 8, true) break;                                                                      \
            case 16: GROUP(codec, 8, false) break;                                                                     \
            case 9: GROUP(codec, 4, true) break;                                                                       \
            case 8: GROUP(codec, 4, false) break;                                                                      \
            case 5: GROUP(codec, 2, true) break;                                                                       \
            case 4: GROUP(codec, 2, false) break;                                                                      \
            case 3: GROUP(codec, 1, true) break;                                                                       \
            default: GROUP(codec, 1, false) break;                                                                     \
            }                                                                                                          \
            adds = true;                                                                                               \
            ahead = NULL;                                                                                              \
            sources += taken;                                                                                          \
            factors += taken;                                                                                          \
            count -= taken;                                                                                            \
        }                                                                                                              \
    }

ACCUMULATE(none)
ACCUMULATE(bf16)
ACCUMULATE(int8)
ACCUMULATE(int4)

/* 2-bit pushes come over slow links, so the codec's own vectorized decoder is fast enough. */
static void accumulate_int2(float *sums, const uint8_t *const *sources, const float *factors, uint32_t count,
                            size_t blocks, bool adds, const struct sy_ahead *ahead)
{
    _Alignas(64) float values[DL_BLOCK];
    const uint8_t *decoded = (const uint8_t *)values;
    size_t block_bytes = dl_codec_block_bytes(DL_CODEC_INT2);
    for (size_t b = 0; b < blocks; b++) {
        if (ahead != NULL) {
            fetch_block(ahead, b);
        }
        for (uint32_t m = 0; m < count; m++) {
            dl_codec_decode(DL_CODEC_INT2, sources[m] + b * block_bytes, 1, values);
            accumulate_none(sums + b * DL_BLOCK, &decoded, &factors[m], 1, 1, adds || m > 0, NULL);
        }
    }
}

/* --- outer optimisers --------------------------------------------------------------------------------------------- */

static void outer_nesterov(const struct sy_outer_factors *f, float gain, const float *restrict theta,
                           float *restrict values, float *restrict first, float *restrict second, size_t blocks)
{
    (void)second;
    float rate = f->rate;
    float keep = f->keep;
    float momentum = f->beta1;
    for (size_t i = 0; i < blocks * DL_BLOCK; i++) {
        float gradient = gain * values[i];
        float buffer = momentum * first[i] + gradient;
        first[i] = buffer;
        values[i] = keep * theta[i] - rate * (gradient + momentum * buffer);
    }
}

static void outer_sgd(const struct sy_outer_factors *f, float gain, const float *restrict theta, float *restrict values,
                      float *restrict first, float *restrict second, size_t blocks)
{
    (void)first;
    (void)second;
    float rate = f->rate;
    float keep = f->keep;
    for (size_t i = 0; i < blocks * DL_BLOCK; i++) {
        values[i] = keep * theta[i] - rate * (gain * values[i]);
    }
}

static void outer_scheduled(const struct sy_outer_factors *f, float gain, const float *restrict theta,
                            float *restrict values, float *restrict first, float *restrict second, size_t blocks)
{
    (void)second;
    float rate = f->rate;
    float keep = f->keep;
    float direct = 1 + f->boost;
    float release = f->release;
    float decay = f->decay;
    for (size_t i = 0; i < blocks * DL_BLOCK; i++) {
        float gradient = gain * values[i];
        float buffer = first[i] + gradient;
        first[i] = decay * buffer;
        values[i] = keep * theta[i] - rate * (direct * gradient + release * buffer);
    }
}

static void outer_adamw(const struct sy_outer_factors *f, float gain, const float *restrict theta,
                        float *restrict values, float *restrict first, float *restrict second, size_t blocks)
{
    float rate = f->rate;
    float keep = f->keep;
    float beta1 = f->beta1;
    float beta2 = f->beta2;
    float one_less_beta1 = f->one_less_beta1;
    float one_less_beta2 = f->one_less_beta2;
    float root_correction = f->root_correction;
    float epsilon = f->epsilon;
    for (size_t i = 0; i < blocks * DL_BLOCK; i++) {
        float gradient = gain * values[i];
        float m = beta1 * first[i] + one_less_beta1 * gradient;
        float v = beta2 * second[i] + one_less_beta2 * (gradient * gradient);
        first[i] = m;
        second[i] = v;
        values[i] = keep * theta[i] - rate * (m / (sqrtf(v) * root_correction + epsilon));
    }
}

static void outer_lion(const struct sy_outer_factors *f, float gain, const float *restrict theta,
                       float *restrict values, float *restrict first, float *restrict second, size_t blocks)
{
    (void)second;
    float rate = f->rate;
    float keep = f->keep;
    float beta1 = f->beta1;
    float beta2 = f->beta2;
    float one_less_beta1 = f->one_less_beta1;
    float one_less_beta2 = f->one_less_beta2;
    for (size_t i = 0; i < blocks * DL_BLOCK; i++) {
        float gradient = gain * values[i];
        float mixed = beta1 * first[i] + one_less_beta1 * gradient;
        float sign = (float)((mixed > 0.0f) - (mixed < 0.0f));
        first[i] = beta2 * first[i] + one_less_beta2 * gradient;
        values[i] = keep * theta[i] - rate * sign;
    }
}

/* --- storing ------------------------------------------------------------------------------------------------------ */

static void stream(float *to, const float *from, size_t blocks)
{
    for (size_t i = 0; i < blocks * DL_BLOCK; i += LANES) {
        STREAM(to + i, from + i);
    }
}

static void fence(void)
{
    FENCE();
}

const struct sy_merge_kernels KERNELS = {
    .accumulate = {accumulate_none, accumulate_bf16, accumulate_int8, accumulate_int4, accumulate_int2},
    .outer = {outer_nesterov, outer_sgd, outer_adamw, outer_lion},
    .scheduled = outer_scheduled,
    .stream = stream,
    .fence = fence,
};
