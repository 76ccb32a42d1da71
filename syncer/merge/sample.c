/* Measures pushes and parameters on a sample of a slice's blocks (sample.h). */
#include "syncer/merge/sample.h"

#include <math.h>
#include <string.h>

#include "common/hash/hash.h"
#include "common/le.h"
#include "common/mem.h"
#include "common/tensor/codec.h"
#include "common/widest.h"

#define LINE_BYTES 64
#define SAMPLES_AHEAD 3
#define KURTOSIS_MARGIN 0.05
#define ADAPTER_ASPECT 12 /* Rank 64 at width 768. Most matrices of a whole model have 8 at most. */

struct block {
    uint64_t offset; /* In the fragment. */
    size_t elements; /* Without the padding at the slice's end. */
};

static uint64_t sample_count(const struct dl_slice *slice)
{
    return DL_MIN(sy_slice_blocks(slice), (uint64_t)SY_SAMPLE_BLOCKS);
}

/* The slice is cut into equal stretches, and each gives one block. */
static struct block sampled(const struct sy_sample *sample, uint64_t i)
{
    const struct dl_slice *slice = sample->slice;
    uint64_t blocks = sy_slice_blocks(slice), count = sample_count(slice), index = i * blocks / count;
    if (sample->rule >= DL_RULE_FAITHFUL && blocks > count) {
        uint8_t key[8];
        dl_le_put(key, i, sizeof key);
        index += dl_hash64(key, sizeof key, 0) % ((i + 1) * blocks / count - index);
    }
    uint64_t within = index * DL_BLOCK;
    return (struct block){slice->fragment_offset + within, (size_t)DL_MIN(slice->count - within, (uint64_t)DL_BLOCK)};
}

static double block_squares(const float *values)
{
    return dl_codec_sum_squares(DL_CODEC_NONE, (const uint8_t *)values, 1, 0);
}

DL_WIDEST static void add_scaled(float *restrict sums, const float *restrict values, float factor)
{
    for (size_t k = 0; k < DL_BLOCK; k++) {
        sums[k] += factor * values[k];
    }
}

/* Sampled blocks lie too far apart for the processor's own prefetching. */
static void prefetch(const void *block, size_t bytes)
{
    for (size_t at = 0; at < bytes + LINE_BYTES - 1; at += LINE_BYTES) {
        __builtin_prefetch((const uint8_t *)block + DL_MIN(at, bytes - 1));
    }
}

static uint64_t offset_ahead(const struct sy_sample *sample, uint64_t i)
{
    return sampled(sample, DL_MIN(i + SAMPLES_AHEAD, sample_count(sample->slice) - 1)).offset;
}

struct sy_spread sy_sample_spread(const struct sy_sample *sample, const float *factors, struct sy_radial *radial)
{
    const struct sy_merge_job *job = sample->job;
    double weights = 0, weight_squares = 0, push_squares = 0, mean_squares = 0;
    for (uint32_t m = 0; m < job->push_count; m++) {
        weights += job->pushes[m].weight;
    }
    for (uint32_t m = 0; m < job->push_count; m++) {
        weight_squares += job->pushes[m].weight / weights * (job->pushes[m].weight / weights);
    }
    for (uint64_t i = 0; (weight_squares < 1 || radial != NULL) && i < sample_count(sample->slice); i++) {
        const struct block block = sampled(sample, i);
        uint64_t ahead = offset_ahead(sample, i);
        _Alignas(64) float values[DL_BLOCK], mean[DL_BLOCK] = {0};
        for (uint32_t m = 0; m < job->push_count; m++) {
            const struct sy_push *push = &job->pushes[m];
            if (factors[m] == 0) {
                continue;
            }
            size_t block_bytes = dl_codec_block_bytes(push->codec);
            prefetch(push->encoded + ahead / DL_BLOCK * block_bytes, block_bytes);
            dl_codec_decode(push->codec, push->encoded + block.offset / DL_BLOCK * block_bytes, 1, values);
            memset(values + block.elements, 0, (DL_BLOCK - block.elements) * sizeof *values);
            add_scaled(mean, values, factors[m]);
            /* The factor is the weight times the share that clipping leaves, and only that share is squared. */
            push_squares += (double)factors[m] * (double)factors[m] / (push->weight / weights) * block_squares(values) *
                            sy_spread_squared(push->spread, sample->index);
        }
        mean_squares += block_squares(mean);
        if (radial != NULL) {
            sy_radial_add(radial, mean, job->theta + sy_merge_place(job, block.offset));
        }
    }
    double learners = 1 / weight_squares;
    return (struct sy_spread){push_squares > 0 ? sqrt(fmax(fmin(push_squares / mean_squares, learners), 1)) : 1,
                              learners};
}

double sy_sample_parameters(const struct sy_sample *sample)
{
    const struct sy_merge_job *job = sample->job;
    const struct dl_slice *slice = sample->slice;
    double squares = 0;
    for (uint64_t i = 0; i < sample_count(slice); i++) {
        prefetch(job->theta + sy_merge_place(job, offset_ahead(sample, i)), DL_BLOCK * sizeof(float));
        squares += block_squares(job->theta + sy_merge_place(job, sampled(sample, i).offset));
    }
    return squares * (double)sy_slice_blocks(slice) / (double)sample_count(slice);
}

/* Each position in a block has its own sums, so that no addition waits for another. */
DL_WIDEST static void add_powers(const float *restrict values, size_t count, double *restrict seconds,
                                 double *restrict fourths)
{
    for (size_t k = 0; k < count; k++) {
        double square = (double)values[k] * (double)values[k];
        seconds[k] += square;
        fourths[k] += square * square;
    }
}

bool sy_sample_looks_trained(const struct sy_sample *sample)
{
    const struct sy_merge_job *job = sample->job;
    const struct dl_slice *slice = sample->slice;
    double count = 0, second = 0, fourth = 0, seconds[DL_BLOCK] = {0}, fourths[DL_BLOCK] = {0};
    for (uint64_t i = 0; i < sample_count(slice); i++) {
        const struct block block = sampled(sample, i);
        add_powers(job->theta + sy_merge_place(job, block.offset), block.elements, seconds, fourths);
        count += (double)block.elements;
    }
    for (size_t k = 0; k < DL_BLOCK; k++) {
        second += seconds[k];
        fourth += fourths[k];
    }
    /* The kurtosis of a normal sample is 3, with a variance of 24 / count. Uniform and truncated ones have less. */
    return count * fourth > (3 + KURTOSIS_MARGIN + 3 * sqrt(24 / count)) * second * second;
}

bool sy_is_adapter(const struct dl_tensor *tensor)
{
    const uint64_t *shape = tensor->shape;
    return tensor->rank == 2 && DL_MAX(shape[0], shape[1]) >= ADAPTER_ASPECT * DL_MIN(shape[0], shape[1]);
}
