/* Plans a merge: what each push is multiplied by in each slice, and which outer step follows (see merge.h). tiles.c
 * carries the plan out. */
#include "syncer/merge/merge.h"

#include <assert.h>
#include <math.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "common/spec/rule.h"
#include "syncer/merge/buffers.h"
#include "syncer/merge/median.h"
#include "syncer/merge/sample.h"
#include "syncer/merge/tiles.h"

/* A push is idle in a slice below this share of the largest norm there. Weight decay alone gives about a hundredth. */
#define IDLE_NORM 0.1
#define IDLE_WEIGHT 0.2 /* The slice uses the mean if idle pushes have more than this share of the weight. */

struct sy_merge {
    const struct dl_layout *layout;
    struct sy_pool *pool;
    uint32_t pushes_max;
    struct sy_slice_plan *slices;
    float *factors;   /* A row of `pushes_max` for each slice. */
    double *lengths;  /* How long each push is in one slice. */
    double *partials; /* For each tile the sum of squares of its gradient, or of its mean direction. */
};

static uint64_t tiles_of(const struct dl_slice *slice)
{
    return (slice->count + SY_TILE - 1) / SY_TILE;
}

/* --- what each push is multiplied by ------------------------------------------------------------------------------ */

/* The share of a push's slice that is merged. */
static double share_of(const struct sy_push *push, uint32_t slice, double limit)
{
    double share = 1 - push->trimmed, norm = sqrt(push->sum_squares[slice]);
    return norm * share > limit ? limit / norm : share;
}

/* Where anybody may take part, the median length limits all: else a liar could put the length that a whole push may
 * have into one small slice. Otherwise nothing does. */
static double limit_of(struct sy_merge *merge, const struct dl_sync_spec *sync, const struct sy_merge_job *job,
                       uint32_t slice)
{
    uint32_t count = 0;
    for (uint32_t m = 0; m < job->push_count && sync->trust == DL_TRUST_OPEN; m++) {
        if (job->pushes[m].weight > 0) {
            merge->lengths[count++] = sqrt(job->pushes[m].sum_squares[slice]) * (1 - job->pushes[m].trimmed);
        }
    }
    return count > 0 ? sy_median(merge->lengths, count) : INFINITY;
}

static void use_mean(struct sy_slice_plan *plan, const struct sy_merge_job *job, uint32_t slice, double weight_sum)
{
    for (uint32_t m = 0; m < job->push_count; m++) {
        plan->factors[m] = (float)(job->pushes[m].weight / weight_sum * share_of(&job->pushes[m], slice, plan->limit));
    }
    plan->gain = 1.0f;
}

static void use_direction(struct sy_slice_plan *plan, const struct sy_merge_job *job, uint32_t slice, double weight_sum)
{
    for (uint32_t m = 0; m < job->push_count; m++) {
        double share = job->pushes[m].weight / weight_sum;
        double norm = sqrt(job->pushes[m].sum_squares[slice]);
        bool has_direction = norm >= SY_NORM_MIN;
        plan->factors[m] = has_direction ? (float)(share / norm) : 0.0f;
        plan->reach += has_direction ? share : 0.0;
    }
}

static double radius_of(const struct sy_merge_job *job, uint32_t slice, double limit, double weight_sum)
{
    double sum = 0;
    for (uint32_t m = 0; m < job->push_count; m++) {
        const struct sy_push *push = &job->pushes[m];
        sum += push->weight / weight_sum * sqrt(push->sum_squares[slice]) * share_of(push, slice, limit);
    }
    return sum;
}

static double idle_weight(const struct sy_merge_job *job, uint32_t slice, double limit)
{
    double largest = 0, idle = 0;
    for (uint32_t m = 0; m < job->push_count; m++) {
        const struct sy_push *push = &job->pushes[m];
        if (push->weight > 0) {
            largest = fmax(largest, sqrt(push->sum_squares[slice]) * share_of(push, slice, limit));
        }
    }
    for (uint32_t m = 0; m < job->push_count; m++) {
        double norm = sqrt(job->pushes[m].sum_squares[slice]);
        idle += norm >= SY_NORM_MIN && norm < IDLE_NORM * largest ? job->pushes[m].weight : 0;
    }
    return idle;
}

static void plan_slices(struct sy_merge *merge, const struct dl_sync_spec *sync, const struct sy_merge_job *job,
                        double weight_sum, bool has_one_learner)
{
    const struct dl_fragment *fragment = &merge->layout->fragments[job->fragment];
    uint64_t tile = 0;
    /* The last rounds have no momentum, and take the plain mean. */
    bool is_stretched = sync->rule >= DL_RULE_TRUSTING && job->momentum.decay > 0;
    double stretch = is_stretched ? sy_merge_stretch(job->pushes, job->push_count) : 1;
    for (uint32_t s = 0; s < fragment->slice_count; s++) {
        const struct dl_slice *slice = &merge->layout->slices[fragment->first_slice + s];
        enum dl_tensor_role role = merge->layout->tensors[slice->tensor].role;
        enum dl_merge_method method = role == DL_TENSOR_EMBEDDING ? sync->merge.embedding : sync->merge.method;
        struct sy_slice_plan *plan = &merge->slices[s];
        double limit = limit_of(merge, sync, job, s);
        bool is_rarely_used = sync->rule == DL_RULE_IDLE_EXPERTS &&
                              strstr(merge->layout->tensors[slice->tensor].name, "expert") != NULL &&
                              idle_weight(job, s, limit) > IDLE_WEIGHT * weight_sum;
        *plan = (struct sy_slice_plan){.slice = slice,
                                       .first_tile = tile,
                                       .tile_count = tiles_of(slice),
                                       .is_rda = method == DL_MERGE_RDA && !has_one_learner && !is_rarely_used,
                                       .limit = limit,
                                       .radius = radius_of(job, s, limit, weight_sum),
                                       .factors = merge->factors + (size_t)s * merge->pushes_max};
        if (dl_tensor_is_buffer(&merge->layout->tensors[slice->tensor])) {
            plan->is_buffer = true;
            plan->is_rda = false;
            sy_buffer_factors(sync, job, s, role, merge->lengths, plan->factors);
        } else if (plan->is_rda) {
            use_direction(plan, job, s, weight_sum);
        } else {
            use_mean(plan, job, s, weight_sum / stretch);
        }
        tile += plan->tile_count;
    }
}

static double length_of(const struct sy_merge *merge, const struct sy_slice_plan *plan)
{
    double sum = 0;
    for (uint64_t i = 0; i < plan->tile_count; i++) {
        sum += merge->partials[plan->first_tile + i];
    }
    return sqrt(sum);
}

/* After the first pass: finds out how far each mean direction has to be stretched, or that the
 * directions cancelled out. */
static void plan_second_pass(struct sy_merge *merge, const struct sy_merge_job *job, uint32_t slice_count,
                             double weight_sum, struct sy_merge_stats *stats, double *agreement)
{
    for (uint32_t s = 0; s < slice_count; s++) {
        struct sy_slice_plan *plan = &merge->slices[s];
        if (!plan->is_rda) {
            continue;
        }
        double length = length_of(merge, plan);
        if (length > plan->reach * SY_RDA_LENGTH_MIN) {
            plan->gain = (float)(plan->radius / length);
            /* The length of the mean direction is also the weighted mean of the cosines between it
             * and the differences. */
            *agreement += plan->radius * length;
            stats->slices_rda++;
        } else {
            use_mean(plan, job, s, weight_sum);
            plan->is_mean_of_rda = true;
            stats->slices_fallback += plan->radius > 0;
        }
    }
}

static void fill_stats(const struct sy_merge *merge, uint32_t slice_count, double agreement,
                       struct sy_merge_stats *stats)
{
    double squares = 0;
    double radius_sum = 0;
    for (uint32_t s = 0; s < slice_count; s++) {
        const struct sy_slice_plan *plan = &merge->slices[s];
        if (plan->is_buffer) {
            continue;
        }
        radius_sum += plan->radius;
        if (plan->is_rda && !plan->is_mean_of_rda) {
            squares += plan->radius * plan->radius;
        } else {
            double norm = length_of(merge, plan);
            squares += norm * norm;
            agreement += norm;
            stats->slices_mean++;
        }
    }
    stats->gradient_norm = sqrt(squares);
    stats->agreement = radius_sum > 0 ? agreement / radius_sum : 0;
}

/* --- one run ------------------------------------------------------------------------------------------------------ */

static double power(double base, uint64_t exponent)
{
    double result = 1;
    for (; exponent > 0; exponent >>= 1, base *= base) {
        result *= exponent & 1 ? base : 1;
    }
    return result;
}

static struct sy_outer_factors outer_factors(const struct dl_sync_spec *sync, const struct sy_merge_job *job,
                                             struct sy_momentum momentum)
{
    uint64_t step_number = job->outer->steps + 1;
    double rate = sync->outer.learning_rate;
    double beta1 = sync->outer.momentum;
    double beta2 = sync->outer.beta2;
    struct sy_outer_factors factors = {.rate = (float)rate,
                                       .keep = (float)(1 - rate * sync->outer.weight_decay),
                                       .beta1 = (float)beta1,
                                       .one_less_beta1 = (float)(1 - beta1),
                                       .beta2 = (float)beta2,
                                       .one_less_beta2 = (float)(1 - beta2),
                                       .root_correction = 1,
                                       .boost = (float)momentum.boost,
                                       .release = (float)(momentum.gain * (1 - momentum.decay)),
                                       .decay = (float)momentum.decay,
                                       .epsilon = (float)sync->outer.epsilon};
    if (sync->outer.type == DL_OUTER_ADAMW) {
        factors.rate = (float)(rate / (1 - power(beta1, step_number)));
        factors.root_correction = (float)(1 / sqrt(1 - power(beta2, step_number)));
    }
    return factors;
}

/* Gives each slice its outer step. Call it before the parameters change. */
static struct sy_squares plan_steps(struct sy_merge *merge, const struct dl_sync_spec *sync,
                                    const struct sy_merge_job *job)
{
    struct sy_squares squares = {0};
    for (uint32_t s = 0; s < merge->layout->fragments[job->fragment].slice_count; s++) {
        struct sy_slice_plan *plan = &merge->slices[s];
        struct sy_momentum momentum = job->momentum;
        bool is_matrix = dl_tensor_is_matrix(&merge->layout->tensors[plan->slice->tensor]);
        const struct sy_sample sample = {.job = job, .slice = plan->slice, .rule = sync->rule, .index = s};
        if (sync->rule >= DL_RULE_MEASURED && !plan->is_buffer) {
            struct sy_radial radial = {0};
            bool is_faithful = sync->rule >= DL_RULE_FAITHFUL;
            struct sy_spread spread = sy_sample_spread(&sample, plan->factors, is_faithful ? &radial : NULL);
            momentum = sy_momentum_fit(momentum, spread, is_matrix);
            plan->decay = is_faithful ? sy_decay_plan(radial, momentum) : (struct sy_decay){0};
        }
        plan->outer = outer_factors(sync, job, momentum);
        plan->stream = sy_stream_step_of(sync, momentum, job->delta_codec);
        if (job->parts != NULL) {
            job->parts[s] = (struct sy_stream_part){.blocks = sy_slice_blocks(plan->slice), .step = plan->stream};
        }
        double weights = plan->is_buffer ? 0 : sy_sample_parameters(&sample);
        squares.weights += weights;
        squares.zeros += is_matrix && weights == 0 ? (double)plan->slice->count : 0;
        bool is_adapter = sy_is_adapter(&merge->layout->tensors[plan->slice->tensor]);
        squares.matrices += is_matrix && !is_adapter ? weights : 0;
        squares.pushes += is_matrix && !is_adapter ? plan->radius * plan->radius : 0;
        if (is_matrix && job->momentum.raw > 0) { /* Only while that still decides about orthogonalizing. */
            squares.trained += (is_adapter || sy_sample_looks_trained(&sample) ? 1 : -1) * (double)plan->slice->count;
        }
    }
    return squares;
}

static enum dl_rc check_pushes(const struct sy_merge_job *job, uint32_t slice_count, double *weight_sum, uint32_t *live,
                               struct dl_err *err)
{
    *weight_sum = 0;
    *live = 0;
    for (uint32_t m = 0; m < job->push_count; m++) {
        const struct sy_push *push = &job->pushes[m];
        assert(m == 0 || job->pushes[m - 1].learner < push->learner);
        assert(push->trimmed >= 0 && push->trimmed <= 1);
        if (!isfinite(push->weight) || push->weight < 0) {
            return dl_err_set(err, DL_EINVAL, "merge fragment %u: learner %u has weight %g", job->fragment,
                              push->learner, push->weight);
        }
        for (uint32_t s = 0; s < slice_count; s++) {
            if (!isfinite(push->sum_squares[s]) || push->sum_squares[s] < 0) {
                return dl_err_set(err, DL_EINVAL,
                                  "merge fragment %u: learner %u has a sum of squares of %g in slice %u", job->fragment,
                                  push->learner, push->sum_squares[s], s);
            }
        }
        *weight_sum += push->weight;
        *live += push->weight > 0;
    }
    if (*live == 0 || !isfinite(*weight_sum)) {
        return dl_err_set(err, DL_EINVAL, "merge fragment %u: the weights of %u pushes sum to %g", job->fragment,
                          job->push_count, *weight_sum);
    }
    return DL_OK;
}

enum dl_rc sy_merge_run(struct sy_merge *merge, const struct dl_sync_spec *sync, const struct sy_merge_job *job,
                        struct sy_merge_stats *stats, struct dl_err *err)
{
    assert(job->fragment < merge->layout->fragment_count);
    assert(job->push_count >= 1 && job->push_count <= merge->pushes_max);
    assert(((uintptr_t)job->theta_out | (uintptr_t)job->theta | (uintptr_t)job->scratch) % 64 == 0);
    assert(job->piece_elements % DL_BLOCK == 0 && job->gap_elements % 16 == 0);
    uint32_t arrays = dl_outer_arrays(sync);
    assert(arrays < 1 || job->outer->first != NULL || job->outer->compact_momentum != NULL);
    assert(arrays < 2 || job->outer->second != NULL);
    const struct dl_fragment *fragment = &merge->layout->fragments[job->fragment];
    double weight_sum;
    uint32_t live;
    enum dl_rc rc = check_pushes(job, fragment->slice_count, &weight_sum, &live, err);
    if (rc != DL_OK) {
        return rc;
    }
    plan_slices(merge, sync, job, weight_sum, live == 1);
    bool any_rda = false;
    for (uint32_t s = 0; s < fragment->slice_count; s++) {
        any_rda = any_rda || merge->slices[s].is_rda;
    }
    const struct sy_tiles tiles = {.sync = sync,
                                   .job = job,
                                   .fragment = fragment,
                                   .slices = merge->slices,
                                   .partials = merge->partials,
                                   .has_rda = any_rda};
    struct sy_merge_stats counted = {.squares = plan_steps(merge, sync, job)};
    double agreement = 0;
    sy_tiles_first_pass(&tiles, merge->pool);
    if (any_rda) {
        plan_second_pass(merge, job, fragment->slice_count, weight_sum, &counted, &agreement);
        sy_tiles_second_pass(&tiles, merge->pool);
    }
    fill_stats(merge, fragment->slice_count, agreement, &counted);
    job->outer->steps++;
    *stats = counted;
    return DL_OK;
}

/* --- allocation --------------------------------------------------------------------------------------------------- */

enum dl_rc sy_merge_new(const struct dl_layout *layout, struct sy_pool *pool, uint32_t pushes_max,
                        struct sy_merge **out, struct dl_err *err)
{
    assert(pushes_max >= 1 && pushes_max <= DL_SPEC_LEARNERS_MAX);
    uint32_t slices_max = 0;
    uint64_t tiles_max = 0;
    for (uint32_t f = 0; f < layout->fragment_count; f++) {
        const struct dl_fragment *fragment = &layout->fragments[f];
        uint64_t tiles = 0;
        for (uint32_t s = 0; s < fragment->slice_count; s++) {
            tiles += tiles_of(&layout->slices[fragment->first_slice + s]);
        }
        slices_max = DL_MAX(slices_max, fragment->slice_count);
        tiles_max = DL_MAX(tiles_max, tiles);
    }
    struct sy_merge *merge = calloc(1, sizeof *merge);
    if (merge != NULL) {
        *merge = (struct sy_merge){.layout = layout,
                                   .pool = pool,
                                   .pushes_max = pushes_max,
                                   .slices = calloc(slices_max, sizeof *merge->slices),
                                   .factors = calloc((size_t)slices_max * pushes_max, sizeof *merge->factors),
                                   .lengths = calloc(pushes_max, sizeof *merge->lengths),
                                   .partials = calloc(tiles_max, sizeof *merge->partials)};
    }
    if (merge == NULL || merge->slices == NULL || merge->factors == NULL || merge->lengths == NULL ||
        merge->partials == NULL) {
        sy_merge_free(merge);
        return dl_err_set(err, DL_ENOMEM, "no memory to merge %u pushes of %u slices", pushes_max, slices_max);
    }
    *out = merge;
    return DL_OK;
}

void sy_merge_free(struct sy_merge *merge)
{
    if (merge != NULL) {
        free(merge->slices);
        free(merge->factors);
        free(merge->lengths);
        free(merge->partials);
        free(merge);
    }
}
