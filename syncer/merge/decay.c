/* Measures the part of a merged gradient that shrinks the weights, and takes its excess out (decay.h). */
#include "syncer/merge/decay.h"

#include <float.h>
#include <math.h>
#include <string.h>

#include "common/tensor/codec.h"
#include "common/widest.h"

#define LANES 16 /* Each has its own sums, so that every vector width adds in the same order. */
/* The cosine between n random elements and the weights has a standard deviation of 1 / sqrt(n). A slice must shrink by
 * so many of them, or its noise would be amplified in one direction only. */
#define SIGNIFICANT 3.0

static double total(const float lanes[LANES])
{
    double sum = 0;
    for (size_t k = 0; k < LANES; k++) {
        sum += (double)lanes[k];
    }
    return sum;
}

/* Works on the bits, because the compiler vectorizes a choice between floats only with AVX-512. */
static inline float kept_unless_zero(float value, float gradient)
{
    uint32_t bits, other;
    memcpy(&bits, &value, sizeof bits);
    memcpy(&other, &gradient, sizeof other);
    bits &= -(uint32_t)(other << 1 != 0);
    memcpy(&value, &bits, sizeof value);
    return value;
}

DL_WIDEST static struct sy_radial measure(const float *restrict gradient, const float *restrict theta)
{
    float counts[LANES] = {0}, squares[LANES] = {0}, weights[LANES] = {0}, along[LANES] = {0};
    for (size_t at = 0; at < DL_BLOCK; at += LANES) {
#pragma GCC unroll 1
        for (size_t k = 0; k < LANES; k++) {
            float value = gradient[at + k], weight = kept_unless_zero(theta[at + k], value);
            counts[k] += kept_unless_zero(1, value);
            squares[k] += value * value;
            weights[k] += weight * weight;
            along[k] += value * weight;
        }
    }
    return (struct sy_radial){total(counts), total(squares), total(weights), total(along)};
}

void sy_radial_add(struct sy_radial *sums, const float *gradient, const float *theta)
{
    struct sy_radial block = measure(gradient, theta);
    sums->count += block.count;
    sums->gradient += block.gradient;
    sums->weights += block.weights;
    sums->along += block.along;
}

/* Whether the gradient shrinks the weights significantly, and with a squared cosine above `least`. False if a sum has
 * left the range of float32. */
static bool shrinks(struct sy_radial sums, double least)
{
    least = fmax(least, SIGNIFICANT * SIGNIFICANT / fmax(sums.count, 1));
    return sums.along > 0 && sums.weights > 0 && sums.along * sums.along > least * sums.gradient * sums.weights;
}

struct sy_decay sy_decay_plan(struct sy_radial sample, struct sy_momentum step)
{
    double release = step.gain * (1 - step.decay), amplification = 1 + step.boost + step.gain;
    if (amplification == 1) {
        return (struct sy_decay){0};
    }
    return (struct sy_decay){.scale = 1 + step.boost + release,
                             .release = release,
                             .excess =
                                 shrinks(sample, 0) ? sample.along / sample.weights * (1 - 1 / amplification) : 0};
}

/* What a block of nearly pure decay gives up, so that this step shrinks it exactly once. Momentum that makes it grow,
 * or shrinks it further, comes from rounds in which it was trained, and is left alone. */
static double exact_excess(const struct sy_decay *decay, struct sy_radial block, const float *gradient,
                           const float *theta, const uint16_t *momentum)
{
    _Alignas(64) float held[DL_BLOCK];
    dl_codec_decode(DL_CODEC_BF16, (const uint8_t *)momentum, 1, held);
    for (size_t i = 0; i < DL_BLOCK; i++) {
        held[i] = kept_unless_zero(held[i], gradient[i]);
    }
    double released = fmin(decay->release * fmax(measure(held, theta).along, 0), block.along);
    return (block.along - (block.along - released) / decay->scale) / block.weights;
}

DL_WIDEST static void subtract(float excess, const float *restrict theta, float *restrict gradient)
{
    for (size_t i = 0; i < DL_BLOCK; i++) {
        gradient[i] -= excess * kept_unless_zero(theta[i], gradient[i]);
    }
}

void sy_decay_correct(const struct sy_decay *decay, const float *theta, const uint16_t *momentum, size_t count,
                      float *gradient)
{
    memset(gradient + count, 0, (DL_BLOCK - count % DL_BLOCK) % DL_BLOCK * sizeof *gradient);
    for (size_t at = 0; at < count; at += DL_BLOCK) {
        struct sy_radial block = measure(gradient + at, theta + at);
        double excess = 0;
        if (shrinks(block, 0.5)) { /* Most of the block's squared norm is decay. */
            excess = exact_excess(decay, block, gradient + at, theta + at, momentum + at);
        } else if (block.weights > 0) { /* The sample may have missed it, so it gives up its own norm at most. */
            excess = fmin(decay->excess, sqrt(block.gradient / block.weights));
        }
        if (excess > 0 && excess < (double)FLT_MAX) {
            subtract((float)excess, theta + at, gradient + at);
        }
    }
}
