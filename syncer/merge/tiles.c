/* Sums the pushes and takes the outer step in each tile (tiles.h). */
#include "syncer/merge/tiles.h"

#include <assert.h>
#include <string.h>

#include "common/hash/content.h"
#include "common/isa.h"
#include "common/mem.h"
#include "common/spec/rule.h"
#include "common/tensor/codec.h"

/* A tile is worked on in strips, so that all intermediate arrays stay in the first-level cache. */
#define STRIP_BLOCKS 8
#define STRIP (STRIP_BLOCKS * DL_BLOCK)
#define LEAF (DL_LEAF_BYTES / sizeof(float))
/* The results of larger fragments are written past the caches, which could not hold them anyway. */
#define STREAM_ELEMENTS_MIN (1024 * 1024)

struct run { /* One pass. */
    const struct sy_tiles *tiles;
    const struct sy_merge_job *job;
    const struct sy_merge_kernels *kernels;
    sy_outer_fn outer;
    float *directions; /* Where the first pass leaves the mean directions. */
    bool streams;
};

struct leaf { /* A thread's newest results. Element i of the fragment is at i % LEAF. */
    _Alignas(64) float values[LEAF];
    uint64_t begin, end; /* The elements that the thread has finished without a gap. */
};

struct tile {
    const struct sy_slice_plan *plan;
    uint64_t index;
    uint64_t offset; /* Element of the fragment at which the tile begins. */
    size_t place;    /* Where a part of a tile lies in the arrays of parameters. */
    size_t blocks;
    size_t elements; /* Without the padding at the slice's end. */
};

static const struct sy_slice_plan *find_plan(const struct run *run, uint64_t tile)
{
    uint32_t low = 0;
    uint32_t high = run->tiles->fragment->slice_count;
    while (high - low > 1) {
        uint32_t middle = low + (high - low) / 2;
        if (run->tiles->slices[middle].first_tile <= tile) {
            low = middle;
        } else {
            high = middle;
        }
    }
    return &run->tiles->slices[low];
}

static struct tile tile_at(const struct sy_slice_plan *plan, uint64_t index)
{
    uint64_t within = (index - plan->first_tile) * SY_TILE;
    uint64_t elements = DL_MIN(plan->slice->count - within, SY_TILE);
    return (struct tile){.plan = plan,
                         .index = index,
                         .offset = plan->slice->fragment_offset + within,
                         .blocks = (size_t)((elements + DL_BLOCK - 1) / DL_BLOCK),
                         .elements = (size_t)elements};
}

/* Takes from the front of `rest` the part that lies in one strip, and in one piece of Theta. */
static struct tile take_part(const struct run *run, struct tile *rest)
{
    uint64_t piece = run->job->piece_elements;
    struct tile part = *rest;
    part.blocks = (size_t)DL_MIN(rest->blocks, (STRIP - rest->offset % STRIP) / DL_BLOCK);
    if (piece != 0) {
        part.blocks = (size_t)DL_MIN(part.blocks, (piece - rest->offset % piece) / DL_BLOCK);
    }
    part.elements = DL_MIN(rest->elements, part.blocks * DL_BLOCK);
    part.place = sy_merge_place(run->job, part.offset);
    rest->offset += part.blocks * DL_BLOCK;
    rest->blocks -= part.blocks;
    rest->elements -= part.elements;
    return part;
}

/* values = sum over the pushes of factor * difference, in the pushes' order. Successive pushes of one codec are
 * read at the same time. */
static void sum_pushes(const struct run *run, const struct tile *tile, float *values, const struct sy_ahead *ahead)
{
    const struct sy_push *pushes = run->job->pushes;
    const float *factors = tile->plan->factors;
    const uint8_t *sources[SY_GROUP_MAX];
    float taken[SY_GROUP_MAX];
    bool adds = false;
    for (uint32_t m = 0; m < run->job->push_count;) {
        const struct sy_push *first = &pushes[m];
        const struct dl_encoded part = sy_push_at(first, run->tiles->fragment, tile->offset);
        uint32_t count = 0;
        for (; m < run->job->push_count && count < SY_GROUP_MAX && pushes[m].codec == first->codec &&
               pushes[m].has_tail == first->has_tail;
             m++) {
            if (factors[m] != 0.0f) {
                sources[count] = pushes[m].encoded + (part.bytes - first->encoded);
                taken[count++] = factors[m];
            }
        }
        if (count > 0) {
            run->kernels->accumulate[part.codec](values, sources, taken, count, tile->blocks, adds,
                                                 adds ? NULL : ahead);
            adds = true;
        }
    }
    if (!adds) {
        memset(values, 0, tile->blocks * DL_BLOCK * sizeof *values);
    }
}

static void store(const struct run *run, float *to, const float *values, size_t blocks)
{
    if (run->streams) {
        run->kernels->stream(to, values, blocks);
    } else {
        memcpy(to, values, blocks * DL_BLOCK * sizeof *values);
    }
}

static float *at_or_null(float *array, uint64_t offset)
{
    return array == NULL ? NULL : array + offset;
}

static void clear_gap(float *array, const struct tile *part)
{
    if (array != NULL && part->elements < part->blocks * DL_BLOCK) {
        memset(array + part->elements, 0, (part->blocks * DL_BLOCK - part->elements) * sizeof *array);
    }
}

/* Learners add the delta to their padding, too. Zeroing ours would let theirs drift away. */
static void step_quantized(const struct run *run, const struct tile *part, float *values)
{
    const struct sy_merge_job *job = run->job;
    const struct sy_outer_state *outer = job->outer;
    uint8_t delta[STRIP_BLOCKS * (DL_BLOCK + sizeof(float))];
    assert(!part->plan->is_buffer && part->plan->gain == 1);
    bool fills_zeros = run->tiles->sync->rule < DL_RULE_FAITHFUL;
    clear_gap(values, part);
    if (outer->compact_momentum != NULL) {
        struct sy_stream_compact arrays = {.theta = job->theta + part->place,
                                           .momentum = outer->compact_momentum + part->offset,
                                           .residual =
                                               outer->compact_residual + dl_codec_bytes(DL_CODEC_INT8, part->offset),
                                           .blocks = part->blocks,
                                           .steps = outer->steps,
                                           .fills_zeros = fills_zeros};
        sy_stream_encode_compact(&part->plan->stream, &arrays, values, delta);
    } else {
        struct sy_stream_arrays arrays = {.theta = job->theta + part->place,
                                          .momentum = outer->first + part->offset,
                                          .residual = outer->residual + part->offset,
                                          .blocks = part->blocks,
                                          .fills_zeros = fills_zeros};
        sy_stream_encode(&part->plan->stream, &arrays, values, delta);
    }
    job->emit_delta(job->context, part->offset, delta, part->blocks);
}

/* `first` and `second` are the part's own moments, in float32. */
static void step_exact(const struct run *run, const struct tile *part, float *first, float *second, float *values)
{
    const float *theta = run->job->theta + part->place;
    if (part->plan->is_buffer) {
        static const struct sy_outer_factors whole = {.rate = 1, .keep = 1};
        run->kernels->outer[DL_OUTER_SGD](&whole, 1.0f, theta, values, NULL, NULL, part->blocks);
    } else {
        run->outer(&part->plan->outer, part->plan->gain, theta, values, first, second, part->blocks);
    }
    /* A learner's padding may hold anything. Ours holds zeros, so that equal parameters have equal hashes. */
    clear_gap(values, part);
    clear_gap(first, part);
    clear_gap(second, part);
    if (run->job->emit != NULL) {
        run->job->emit(run->job->context, part->offset, values, part->blocks);
    }
}

/* Takes the outer step. `values` holds the gradient (without the gain) at first, and then the new Theta. */
static void step(const struct run *run, const struct tile *part, float *values)
{
    const struct sy_outer_state *outer = run->job->outer;
    if (part->plan->decay.scale > 0) {
        sy_decay_correct(&part->plan->decay, run->job->theta + part->place, outer->compact_momentum + part->offset,
                         part->elements, values);
    }
    if (run->job->delta_codec != DL_CODEC_NONE && part->plan->is_buffer) {
        step_exact(run, part, NULL, NULL, values);
        run->job->emit_delta(run->job->context, part->offset, (const uint8_t *)values, part->blocks);
    } else if (run->job->delta_codec != DL_CODEC_NONE) {
        step_quantized(run, part, values);
    } else if (outer->compact_momentum != NULL) {
        _Alignas(64) float momentum[STRIP];
        uint16_t *compact = outer->compact_momentum + part->offset;
        dl_codec_decode(DL_CODEC_BF16, (const uint8_t *)compact, part->blocks, momentum);
        step_exact(run, part, momentum, NULL, values);
        sy_stream_round_momentum(momentum, part->blocks, outer->steps, compact);
    } else {
        step_exact(run, part, at_or_null(outer->first, part->offset), at_or_null(outer->second, part->offset), values);
    }
}

static struct sy_ahead ahead_at(const void *array, enum dl_codec codec, uint64_t offset)
{
    if (array == NULL) {
        return (struct sy_ahead){0};
    }
    return (struct sy_ahead){(const uint8_t *)array + dl_codec_bytes(codec, offset), dl_codec_block_bytes(codec)};
}

/* Lists what the outer step will read for `part`. Returns NULL if the step prefetches for itself. */
static const struct sy_ahead *list_ahead(const struct run *run, const struct tile *part,
                                         struct sy_ahead ahead[SY_AHEAD])
{
    const struct sy_outer_state *outer = run->job->outer;
    if (outer->compact_momentum == NULL) {
        ahead[1] = ahead_at(outer->first, DL_CODEC_NONE, part->offset);
        ahead[2] = ahead_at(outer->second != NULL ? outer->second : outer->residual, DL_CODEC_NONE, part->offset);
    } else if (sy_stream_is_fused(&part->plan->stream)) {
        return NULL;
    } else {
        ahead[1] = ahead_at(outer->compact_momentum, DL_CODEC_BF16, part->offset);
        ahead[2] = ahead_at(outer->compact_residual, DL_CODEC_INT8, part->offset);
    }
    ahead[0] = (struct sy_ahead){run->job->theta + part->place, DL_BLOCK * sizeof(float)};
    return ahead;
}

/* Call when `part` is final in the leaf. */
static void extend_leaf(const struct run *run, struct leaf *leaf, const struct tile *part)
{
    leaf->begin = part->offset == leaf->end ? leaf->begin : part->offset;
    leaf->end = part->offset + part->blocks * DL_BLOCK;
    if (run->job->leaf_hashes != NULL && leaf->end % LEAF == 0 && leaf->end - leaf->begin >= LEAF) {
        run->job->leaf_hashes[leaf->end / LEAF - 1] = dl_leaf_hash(leaf->values);
    }
}

/* Merges a tile by the mean and finishes it. */
static void merge_and_step(const struct run *run, const struct tile *tile, struct leaf *leaf)
{
    double squares = 0;
    for (struct tile rest = *tile; rest.blocks > 0;) {
        struct tile part = take_part(run, &rest);
        float *values = leaf->values + part.offset % LEAF, *to = run->job->theta_out + part.place;
        struct sy_ahead ahead[SY_AHEAD];
        sum_pushes(run, &part, values, list_ahead(run, &part, ahead));
        squares = dl_codec_sum_squares(DL_CODEC_NONE, (const uint8_t *)values, part.blocks, squares);
        step(run, &part, values);
        if (run->job->theta_out == run->job->theta) {
            memcpy(to, values, part.blocks * DL_BLOCK * sizeof *values);
        } else {
            store(run, to, values, part.blocks);
        }
        extend_leaf(run, leaf, &part);
    }
    run->tiles->partials[tile->index] = squares;
}

/* Leaves a tile's mean direction for the second pass. */
static void leave_direction(const struct run *run, const struct tile *tile)
{
    _Alignas(64) float values[SY_TILE];
    sum_pushes(run, tile, values, NULL);
    run->tiles->partials[tile->index] = dl_codec_sum_squares(DL_CODEC_NONE, (const uint8_t *)values, tile->blocks, 0);
    for (struct tile rest = *tile; rest.blocks > 0;) {
        struct tile part = take_part(run, &rest);
        store(run, run->directions + part.place, values + (part.offset - tile->offset), part.blocks);
    }
}

/* Finishes a tile from its mean direction. */
static void step_by_direction(const struct run *run, const struct tile *tile)
{
    for (struct tile rest = *tile; rest.blocks > 0;) {
        struct tile part = take_part(run, &rest);
        size_t at = part.place;
        if (run->directions == run->job->theta_out) {
            step(run, &part, run->directions + at);
        } else {
            _Alignas(64) float values[STRIP];
            size_t bytes = part.blocks * DL_BLOCK * sizeof *values;
            memcpy(values, run->directions + at, bytes);
            step(run, &part, values);
            memcpy(run->job->theta_out + at, values, bytes);
        }
    }
}

/* Finishes the slices that are averaged. For the others it leaves the mean direction and its length. */
static void first_pass(void *context, uint64_t begin, uint64_t end)
{
    const struct run *run = context;
    const struct sy_slice_plan *plan = find_plan(run, begin);
    struct leaf leaf;
    leaf.begin = leaf.end = 0;
    for (uint64_t index = begin; index < end; index++) {
        plan += index >= plan->first_tile + plan->tile_count;
        struct tile tile = tile_at(plan, index);
        if (plan->is_rda) {
            leave_direction(run, &tile);
        } else {
            merge_and_step(run, &tile, &leaf);
        }
    }
    run->kernels->fence();
}

static void second_pass(void *context, uint64_t begin, uint64_t end)
{
    const struct run *run = context;
    const struct sy_slice_plan *plan = find_plan(run, begin);
    struct leaf leaf;
    leaf.begin = leaf.end = 0;
    for (uint64_t index = begin; index < end; index++) {
        plan += index >= plan->first_tile + plan->tile_count;
        struct tile tile = tile_at(plan, index);
        if (!plan->is_rda) {
            continue;
        }
        if (plan->is_mean_of_rda) {
            merge_and_step(run, &tile, &leaf);
        } else {
            step_by_direction(run, &tile);
        }
    }
    run->kernels->fence();
}

/* The tiles below `end` are final: tells how many elements that are. */
static void tell_ready(void *context, uint64_t end)
{
    const struct run *run = context;
    const struct sy_merge_job *job = run->job;
    const struct sy_slice_plan *last = &run->tiles->slices[run->tiles->fragment->slice_count - 1];
    bool all = end == last->first_tile + last->tile_count;
    job->ready(job->context, all ? run->tiles->fragment->padded_elements : tile_at(find_plan(run, end), end).offset);
}

static void run_pass(const struct sy_tiles *tiles, struct sy_pool *pool, sy_pool_fn pass, bool is_last)
{
    const struct sy_merge_job *job = tiles->job;
    const struct sy_slice_plan *last = &tiles->slices[tiles->fragment->slice_count - 1];
    const struct sy_merge_kernels *kernels = DL_ISA_PICK(&sy_merge_portable, &sy_merge_avx2, &sy_merge_avx512);
    struct run run = {.tiles = tiles,
                      .job = job,
                      .kernels = kernels,
                      .outer = tiles->sync->rule >= DL_RULE_ORTHOGONAL ? kernels->scheduled
                                                                       : kernels->outer[tiles->sync->outer.type],
                      .directions = job->theta_out == job->theta ? job->scratch : job->theta_out,
                      .streams = tiles->fragment->padded_elements >= STREAM_ELEMENTS_MIN};
    assert(!tiles->has_rda || run.directions != NULL);
    sy_pool_run(pool, pass, is_last && job->ready != NULL ? tell_ready : NULL, &run,
                last->first_tile + last->tile_count);
}

void sy_tiles_first_pass(const struct sy_tiles *tiles, struct sy_pool *pool)
{
    run_pass(tiles, pool, first_pass, !tiles->has_rda);
}

void sy_tiles_second_pass(const struct sy_tiles *tiles, struct sy_pool *pool)
{
    run_pass(tiles, pool, second_pass, true);
}
