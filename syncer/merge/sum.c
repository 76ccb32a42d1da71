/* Makes the weighted mean of a site's pushes, and measures their spread (sum.h). */
#include "syncer/merge/sum.h"

#include <assert.h>
#include <math.h>
#include <string.h>

#include "common/isa.h"
#include "common/mem.h"
#include "common/tensor/codec.h"
#include "syncer/merge/buffers.h"
#include "syncer/merge/kernels.h"
#include "syncer/merge/sample.h"

#define STRIP_BLOCKS 8 /* The mean stays in the first-level cache until it is encoded. */

const struct dl_sync_spec sy_sum_rules = {.trust = DL_TRUST_KNOWN, .merge.norm_limit = 20};

bool sy_sum_suits(const struct dl_fragment *fragment, bool has_tail)
{
    return fragment->padded_weights >= DL_SUM_ELEMENTS_MIN && (has_tail || !dl_fragment_has_buffers(fragment)) &&
           fragment->slice_count < DL_WIRE_SPREAD_MAX;
}

static void normalize(const struct sy_push *pushes, uint32_t count, float factors[DL_SUMMANDS_MAX])
{
    assert(count <= DL_SUMMANDS_MAX);
    double total = 0;
    for (uint32_t m = 0; m < count; m++) {
        total += pushes[m].weight;
    }
    for (uint32_t m = 0; m < count; m++) {
        factors[m] = (float)(pushes[m].weight / total);
    }
}

static int character_of(double ratio)
{
    return SY_SPREAD_LEAST + (int)lround((ratio - 1) * SY_SPREAD_STEPS);
}

void sy_sum_spread(const struct dl_layout *layout, uint32_t fragment, const struct sy_push *pushes, uint32_t count,
                   char spread[DL_WIRE_SPREAD_MAX])
{
    const struct dl_fragment *whole = &layout->fragments[fragment];
    const struct sy_merge_job job = {.fragment = fragment, .pushes = pushes, .push_count = count};
    float factors[DL_SUMMANDS_MAX];
    normalize(pushes, count, factors);
    for (uint32_t s = 0; s < whole->slice_count; s++) {
        const struct sy_sample sample = {&job, &layout->slices[whole->first_slice + s], DL_RULE_FAITHFUL, s};
        bool is_buffer = dl_tensor_is_buffer(&layout->tensors[sample.slice->tensor]);
        spread[s] =
            (char)character_of(is_buffer ? 1 : fmin(sy_sample_spread(&sample, factors, NULL).ratio, sqrt(count)));
    }
    spread[whole->slice_count] = 0;
}

/* Two bits fit their magnitudes by least squares, which shortens the values by an eighth. Learners have paid that once
 * already. So the values are lengthened until their encoding has the right length along them. */
static void undo_shrinkage(float *values, size_t blocks, uint8_t *scratch)
{
    _Alignas(64) float decoded[STRIP_BLOCKS * DL_BLOCK];
    dl_codec_encode(DL_CODEC_INT2, values, blocks, scratch);
    dl_codec_decode(DL_CODEC_INT2, scratch, blocks, decoded);
    for (size_t at = 0; at < blocks * DL_BLOCK; at += DL_BLOCK) {
        /* A least-squares fit is a projection, so its own squared norm is its product with the values. */
        double kept = dl_codec_sum_squares(DL_CODEC_NONE, (const uint8_t *)(decoded + at), 1, 0);
        double wanted = dl_codec_sum_squares(DL_CODEC_NONE, (const uint8_t *)(values + at), 1, 0);
        float factor = kept > 0 ? (float)fmin(wanted / kept, 2) : 1;
        for (size_t i = 0; i < DL_BLOCK; i++) {
            values[at + i] *= factor;
        }
    }
}

static void add_up(const struct sy_push *pushes, const float *factors, uint32_t count, struct sy_blocks blocks,
                   uint8_t *out)
{
    assert(count > 0);
    const struct sy_merge_kernels *kernels = DL_ISA_PICK(&sy_merge_portable, &sy_merge_avx2, &sy_merge_avx512);
    enum dl_codec codec = pushes[0].codec;
    size_t block_bytes = dl_codec_block_bytes(codec);
    for (uint64_t done = 0; done < blocks.count; done += STRIP_BLOCKS) {
        _Alignas(64) float values[STRIP_BLOCKS * DL_BLOCK];
        size_t strip = (size_t)DL_MIN(blocks.count - done, (uint64_t)STRIP_BLOCKS);
        const uint8_t *sources[DL_SUMMANDS_MAX];
        for (uint32_t m = 0; m < count; m++) {
            sources[m] = pushes[m].encoded + (blocks.first + done) * block_bytes;
        }
        for (uint32_t m = 0; m < count; m += SY_GROUP_MAX) {
            kernels->accumulate[codec](values, sources + m, factors + m, DL_MIN(count - m, (uint32_t)SY_GROUP_MAX),
                                       strip, m > 0, NULL);
        }
        if (codec == DL_CODEC_INT2) {
            undo_shrinkage(values, strip, out + done * block_bytes);
        }
        dl_codec_encode(codec, values, strip, out + done * block_bytes);
    }
}

void sy_sum_encode(const struct sy_push *pushes, uint32_t count, struct sy_blocks blocks, uint8_t *out)
{
    float factors[DL_SUMMANDS_MAX];
    normalize(pushes, count, factors);
    add_up(pushes, factors, count, blocks, out);
}

/* `parts` begin at the slice. A push that counts alone is copied, since encoding it again could change a counter. */
static void merge_buffer(const struct sy_push *parts, uint32_t count, enum dl_tensor_role role, uint64_t blocks,
                         uint8_t *out)
{
    double scratch[DL_SUMMANDS_MAX];
    float factors[DL_SUMMANDS_MAX];
    sy_buffer_factors(&sy_sum_rules, &(struct sy_merge_job){.pushes = parts, .push_count = count}, 0, role, scratch,
                      factors);
    for (uint32_t m = 0; m < count; m++) {
        if (factors[m] == 1) {
            memmove(out, parts[m].encoded, blocks * dl_codec_block_bytes(parts[m].codec));
            return;
        }
    }
    add_up(parts, factors, count, (struct sy_blocks){0, blocks}, out);
}

void sy_sum_buffers(const struct dl_layout *layout, uint32_t fragment, const struct sy_push *pushes, uint32_t count,
                    uint8_t *out)
{
    assert(count > 0 && count <= DL_SUMMANDS_MAX);
    const struct dl_fragment *whole = &layout->fragments[fragment];
    for (uint32_t s = 0; s < whole->slice_count; s++) {
        const struct dl_slice *slice = &layout->slices[whole->first_slice + s];
        if (!dl_tensor_is_buffer(&layout->tensors[slice->tensor])) {
            continue;
        }
        struct sy_push parts[DL_SUMMANDS_MAX];
        double squares[DL_SUMMANDS_MAX];
        for (uint32_t m = 0; m < count; m++) {
            const struct dl_encoded part = sy_push_at(&pushes[m], whole, slice->fragment_offset);
            squares[m] = dl_codec_sum_squares(part.codec, part.bytes, sy_slice_blocks(slice), 0);
            parts[m] = (struct sy_push){
                .codec = part.codec, .encoded = part.bytes, .weight = pushes[m].weight, .sum_squares = &squares[m]};
        }
        merge_buffer(parts, count, layout->tensors[slice->tensor].role, sy_slice_blocks(slice),
                     out + (parts[0].encoded - pushes[0].encoded));
    }
}

bool sy_sum_is_possible(const char *spread, uint32_t slices, uint32_t count)
{
    int most = character_of(sqrt(count));
    uint32_t s = 0;
    while (spread[s] >= SY_SPREAD_LEAST && spread[s] <= most) {
        s++;
    }
    return spread[s] == 0 && s == (count > 1 ? slices : 0);
}

void sy_sum_scale_squares(const char *spread, double *squares)
{
    for (uint32_t s = 0; spread[s] != 0; s++) {
        squares[s] *= sy_spread_squared(spread, s);
    }
}
