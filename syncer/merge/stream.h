/* sy_stream: the outer step of DL_RULE_ORTHOGONAL, quantized. Each version is its predecessor plus one encoded delta,
 * which learners and the disk receive alike, and which gives all of them the same bits.
 *
 * With the outer gradient g, the momentum m and the residual e:
 *
 *     delta = Q(-(scale * (g + e) + release * m))       the step, quantized
 *     taken = -(delta + release * m) / scale            the gradient that gives exactly this step
 *     e    <- g + e - taken                             error feedback
 *     m    <- decay * (m + taken)
 *
 * So the parameters and the momentum follow from the deltas alone, and only `e` is lost with the process.
 * Pure; any thread; no allocation. */
#ifndef DL_SYNCER_MERGE_STREAM_H
#define DL_SYNCER_MERGE_STREAM_H

#include "common/tensor/codec.h"
#include "syncer/merge/momentum.h"

#define SY_OUTER_TRAILER_BYTES 64 /* After the arrays of the stored state (state.h). */

struct sy_stream_step {
    enum dl_codec codec; /* An integer codec. DL_CODEC_NONE: the version is not made of a delta. */
    float scale, release, decay;
};

struct sy_stream_part { /* The step of the next `blocks` blocks of a delta. */
    uint64_t blocks;
    struct sy_stream_step step;
};

struct sy_stream_arrays { /* The same `blocks` blocks of each. */
    const float *theta;
    float *momentum, *residual;
    size_t blocks;
    bool fills_zeros; /* Before DL_RULE_FAITHFUL: see struct dl_encoder. */
};

struct sy_stream_compact { /* The same with the momentum in bfloat16 and the residual in DL_CODEC_INT8. */
    const float *theta;
    uint16_t *momentum;
    uint8_t *residual;
    size_t blocks;
    uint64_t steps; /* Earlier outer steps. */
    bool fills_zeros;
};

struct sy_stream_step sy_stream_step_of(const struct dl_sync_spec *sync, struct sy_momentum momentum,
                                        enum dl_codec codec);
/* Takes the step. `values` holds the outer gradient, and then the new parameters. */
void sy_stream_encode(const struct sy_stream_step *step, const struct sy_stream_arrays *arrays, float *values,
                      uint8_t *delta);
/* Repeats the step from its delta. */
void sy_stream_apply(const struct sy_stream_step *step, const uint8_t *delta, size_t blocks, float *theta,
                     float *momentum);

/* Rounds the momentum to bfloat16 after the outer step that follows `steps` earlier ones. The threshold changes with
 * each step, so that the rounding has no bias: to nearest, a decay above 0.996 would leave the momentum as it is. */
void sy_stream_round_momentum(const float *momentum, size_t blocks, uint64_t steps, uint16_t *rounded);
uint16_t sy_stream_dither(uint64_t steps); /* What that adds to the bits before it truncates them. */
/* sy_stream_encode for a compact state. */
void sy_stream_encode_compact(const struct sy_stream_step *step, const struct sy_stream_compact *arrays, float *values,
                              uint8_t *delta);
/* Whether that has a fused kernel for this step on this CPU. The kernel prefetches the arrays itself. */
bool sy_stream_is_fused(const struct sy_stream_step *step);
#ifdef __x86_64__
void sy_stream_encode_int4_avx512(const struct sy_stream_step *step, const struct sy_stream_compact *arrays,
                                  float *values, uint8_t *delta);
#endif
/* sy_stream_apply for a momentum in bfloat16. */
void sy_stream_apply_compact(const struct sy_stream_step *step, const uint8_t *delta, size_t blocks, float *theta,
                             uint16_t *momentum, uint64_t steps);

#endif
