/* The default job's outer step for AVX-512: a 4-bit delta with a compact state. It gives the bits of the general code
 * in stream.c, but keeps a block in registers, and overlaps its arithmetic with fetching the next blocks. */
#ifdef __x86_64__
#pragma GCC target("avx512f,avx512bw,avx512vl,avx512dq,avx2,prefer-vector-width=512")
#include <immintrin.h>
#include <string.h>

#include "common/tensor/quantize.h"
#include "syncer/merge/stream.h"

#define LANES 16
#define VECTORS (DL_BLOCK / LANES)
#define AHEAD 1024 /* Elements between the one that is worked on and the one that is fetched. */
#define INLINE static inline __attribute__((always_inline))

struct block {
    const float *theta;
    uint16_t *momentum;
    uint8_t *residual, *delta; /* Each begins with its scale. */
    float *values;
};

struct quantizer {
    float scale, factor;
    __mmask16 lanes; /* None if the block is all zeros or not finite. */
};

/* The address may lie beyond the array, which a prefetch ignores. */
INLINE void fetch(const void *at, size_t element_bytes)
{
    _mm_prefetch((const char *)((uintptr_t)at + AHEAD * element_bytes), _MM_HINT_T1);
}

INLINE __m512i widest(__m512i magnitudes, __m512 values)
{
    return _mm512_max_epi32(magnitudes, _mm512_castps_si512(_mm512_abs_ps(values)));
}

INLINE struct quantizer quantizer_for(__m512i magnitudes, float limit, uint8_t *block)
{
    struct quantizer quantizer;
    quantizer.factor = dl_quantize_factor(_mm512_reduce_max_epi32(magnitudes), limit, &quantizer.scale);
    quantizer.lanes = quantizer.factor == 0.0f ? 0 : 0xffff;
    memcpy(block, &quantizer.scale, sizeof quantizer.scale);
    return quantizer;
}

/* The integers are in the low bits. */
INLINE __m512i quantize(struct quantizer quantizer, __m512 values)
{
    __m512 rounder = _mm512_set1_ps(DL_QUANTIZE_ROUND);
    return _mm512_castps_si512(_mm512_maskz_add_ps(quantizer.lanes, values * quantizer.factor, rounder));
}

INLINE __m512 load_momentum(const struct block *block, size_t v)
{
    __m256i halves = _mm256_loadu_si256((const void *)(block->momentum + v * LANES));
    return _mm512_castsi512_ps(_mm512_slli_epi32(_mm512_cvtepu16_epi32(halves), 16));
}

INLINE void encode_block(struct sy_stream_step step, __m512i dither, const struct block *block)
{
    __m512 residual[VECTORS], proposed[VECTORS];
    __m512i magnitudes = _mm512_setzero_si512();
    uint8_t *bytes = block->residual + sizeof(float);
    float residual_scale;
    memcpy(&residual_scale, block->residual, sizeof residual_scale);
    for (size_t v = 0; v < VECTORS; v++) {
        __m512i integers = _mm512_cvtepi8_epi32(_mm_loadu_si128((const void *)(bytes + v * LANES)));
        residual[v] = _mm512_cvtepi32_ps(integers) * residual_scale + _mm512_loadu_ps(block->values + v * LANES);
        proposed[v] = -(step.scale * residual[v] + step.release * load_momentum(block, v));
        magnitudes = widest(magnitudes, proposed[v]);
        if (v % 2 == 0) {
            fetch(block->momentum + v * LANES, sizeof *block->momentum);
        }
    }

    struct quantizer delta = quantizer_for(magnitudes, 7.0f, block->delta);
    __m512 levels = _mm512_setr_ps(0, 1, 2, 3, 4, 5, 6, 7, -8, -7, -6, -5, -4, -3, -2, -1) * delta.scale;
    magnitudes = _mm512_setzero_si512();
    for (size_t pair = 0; pair < VECTORS / 2; pair++) {
        __m512i nibbles[2];
        for (size_t half = 0; half < 2; half++) {
            size_t v = pair + half * VECTORS / 2;
            nibbles[half] = quantize(delta, proposed[v]);
            __m512 decoded = _mm512_permutexvar_ps(nibbles[half], levels), momentum = load_momentum(block, v);
            __m512 taken = (decoded + step.release * momentum) * (-1 / step.scale);
            residual[v] -= taken;
            magnitudes = widest(magnitudes, residual[v]);
            __m512i bits = _mm512_add_epi32(_mm512_castps_si512(step.decay * (momentum + taken)), dither);
            _mm256_storeu_si256((void *)(block->momentum + v * LANES),
                                _mm512_cvtepi32_epi16(_mm512_srli_epi32(bits, 16)));
            _mm512_storeu_ps(block->values + v * LANES, decoded + _mm512_loadu_ps(block->theta + v * LANES));
            fetch(block->theta + v * LANES, sizeof *block->theta);
        }
        __m512i packed = (nibbles[0] & _mm512_set1_epi32(15)) | _mm512_slli_epi32(nibbles[1], 4);
        _mm_storeu_si128((void *)(block->delta + sizeof(float) + pair * LANES), _mm512_cvtepi32_epi8(packed));
    }

    struct quantizer rest = quantizer_for(magnitudes, 127.0f, block->residual);
    for (size_t v = 0; v < VECTORS; v++) {
        _mm_storeu_si128((void *)(bytes + v * LANES), _mm512_cvtepi32_epi8(quantize(rest, residual[v])));
        if (v % 4 == 0) {
            fetch(bytes + v * LANES, sizeof *bytes);
        }
    }
}

void sy_stream_encode_int4_avx512(const struct sy_stream_step *step, const struct sy_stream_compact *arrays,
                                  float *values, uint8_t *delta)
{
    __m512i dither = _mm512_set1_epi32(sy_stream_dither(arrays->steps));
    for (size_t b = 0; b < arrays->blocks; b++) {
        encode_block(*step, dither,
                     &(struct block){.theta = arrays->theta + b * DL_BLOCK,
                                     .momentum = arrays->momentum + b * DL_BLOCK,
                                     .residual = arrays->residual + b * (sizeof(float) + DL_BLOCK),
                                     .delta = delta + b * (sizeof(float) + DL_BLOCK / 2),
                                     .values = values + b * DL_BLOCK});
    }
}
#endif
