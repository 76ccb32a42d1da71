/* The quantized outer step (stream.h). It goes block by block, so that each array is read once. */
#include "syncer/merge/stream.h"

#include <string.h>

#include "common/isa.h"
#include "common/mem.h"
#include "common/widest.h"

#define BATCH_BLOCKS 4
#define GOLDEN_16 40503 /* 2^16 over the golden ratio: its multiples spread evenly. */
#define BATCH (BATCH_BLOCKS * DL_BLOCK)

struct sy_stream_step sy_stream_step_of(const struct dl_sync_spec *sync, struct sy_momentum momentum,
                                        enum dl_codec codec)
{
    double rate = sync->outer.learning_rate, release = momentum.gain * (1 - momentum.decay);
    return (struct sy_stream_step){.codec = codec,
                                   .scale = (float)(rate * (1 + momentum.boost + release)),
                                   .release = (float)(rate * release),
                                   .decay = (float)momentum.decay};
}

static inline float taken_gradient(struct sy_stream_step step, float delta, float momentum)
{
    return (delta + step.release * momentum) * (-1 / step.scale);
}

DL_WIDEST static void propose(struct sy_stream_step step, size_t count, const float *restrict momentum,
                              float *restrict residual, float *restrict values)
{
    for (size_t i = 0; i < count; i++) {
        residual[i] += values[i];
        values[i] = -(step.scale * residual[i] + step.release * momentum[i]);
    }
}

DL_WIDEST static void settle(struct sy_stream_step step, size_t count, const float *restrict theta,
                             float *restrict momentum, float *restrict residual, float *restrict values)
{
    for (size_t i = 0; i < count; i++) {
        float taken = taken_gradient(step, values[i], momentum[i]);
        residual[i] -= taken;
        momentum[i] = step.decay * (momentum[i] + taken);
        values[i] += theta[i];
    }
}

void sy_stream_encode(const struct sy_stream_step *step, const struct sy_stream_arrays *arrays, float *values,
                      uint8_t *delta)
{
    size_t count = arrays->blocks * DL_BLOCK;
    propose(*step, count, arrays->momentum, arrays->residual, values);
    dl_codec_encode_with((struct dl_encoder){step->codec, arrays->fills_zeros}, (struct dl_encoded){0}, values,
                         arrays->blocks, delta);
    dl_codec_decode(step->codec, delta, arrays->blocks, values);
    settle(*step, count, arrays->theta, arrays->momentum, arrays->residual, values);
}

DL_WIDEST static void repeat(struct sy_stream_step step, size_t count, const float *restrict delta,
                             float *restrict theta, float *restrict momentum)
{
    for (size_t i = 0; i < count; i++) {
        theta[i] += delta[i];
        momentum[i] = step.decay * (momentum[i] + taken_gradient(step, delta[i], momentum[i]));
    }
}

void sy_stream_apply(const struct sy_stream_step *step, const uint8_t *delta, size_t blocks, float *theta,
                     float *momentum)
{
    for (size_t first = 0; first < blocks; first += BATCH_BLOCKS) {
        _Alignas(64) float values[BATCH];
        size_t here = DL_MIN(blocks - first, (size_t)BATCH_BLOCKS), at = first * DL_BLOCK;
        dl_codec_decode(step->codec, delta + dl_codec_bytes(step->codec, at), here, values);
        repeat(*step, here * DL_BLOCK, values, theta + at, momentum + at);
    }
}

DL_WIDEST static void round_down(const float *restrict values, size_t count, uint32_t dither, uint16_t *restrict out)
{
    for (size_t i = 0; i < count; i++) {
        uint32_t bits;
        memcpy(&bits, &values[i], sizeof bits);
        out[i] = (uint16_t)((bits + dither) >> 16);
    }
}

uint16_t sy_stream_dither(uint64_t steps)
{
    return (uint16_t)((steps + 1) * GOLDEN_16);
}

void sy_stream_round_momentum(const float *momentum, size_t blocks, uint64_t steps, uint16_t *rounded)
{
    round_down(momentum, blocks * DL_BLOCK, sy_stream_dither(steps), rounded);
}

bool sy_stream_is_fused(const struct sy_stream_step *step)
{
    return step->codec == DL_CODEC_INT4 && dl_isa_current() == DL_ISA_AVX512;
}

void sy_stream_encode_compact(const struct sy_stream_step *step, const struct sy_stream_compact *arrays, float *values,
                              uint8_t *delta)
{
#ifdef __x86_64__
    if (sy_stream_is_fused(step)) {
        sy_stream_encode_int4_avx512(step, arrays, values, delta);
        return;
    }
#endif
    for (size_t first = 0; first < arrays->blocks; first += BATCH_BLOCKS) {
        _Alignas(64) float momentum[BATCH], residual[BATCH];
        size_t here = DL_MIN(arrays->blocks - first, (size_t)BATCH_BLOCKS), at = first * DL_BLOCK;
        uint8_t *encoded = arrays->residual + dl_codec_bytes(DL_CODEC_INT8, at);
        dl_codec_decode(DL_CODEC_BF16, (const uint8_t *)(arrays->momentum + at), here, momentum);
        dl_codec_decode(DL_CODEC_INT8, encoded, here, residual);
        const struct sy_stream_arrays wide = {arrays->theta + at, momentum, residual, here, arrays->fills_zeros};
        sy_stream_encode(step, &wide, values + at, delta + dl_codec_bytes(step->codec, at));
        sy_stream_round_momentum(momentum, here, arrays->steps, arrays->momentum + at);
        dl_codec_encode(DL_CODEC_INT8, residual, here, encoded);
    }
}

void sy_stream_apply_compact(const struct sy_stream_step *step, const uint8_t *delta, size_t blocks, float *theta,
                             uint16_t *momentum, uint64_t steps)
{
    for (size_t first = 0; first < blocks; first += BATCH_BLOCKS) {
        float values[BATCH];
        size_t here = DL_MIN(blocks - first, (size_t)BATCH_BLOCKS), at = first * DL_BLOCK;
        dl_codec_decode(DL_CODEC_BF16, (const uint8_t *)(momentum + at), here, values);
        sy_stream_apply(step, delta + dl_codec_bytes(step->codec, at), here, theta + at, values);
        sy_stream_round_momentum(values, here, steps, momentum + at);
    }
}
