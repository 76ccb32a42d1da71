/* AdamW over all tensors in one pass: moments, decay and parameters are updated together. */
#include "worker/model/adamw.h"

#include <assert.h>
#include <float.h>
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "common/pool.h"
#include "worker/model/kernels.h"
#include "worker/model/muon.h"

/* Elements of a task: 3 arrays of 256 KiB. Part of the result: the norm is summed by chunk, in their order. */
#define CHUNK ((uint64_t)1 << 16)

struct chunk {
    uint32_t tensor;
    uint64_t offset, count;
};

struct wk_adamw {
    struct dl_inner_spec spec;
    const struct dl_tensor *tensors;
    uint32_t tensor_count;
    float *const *parameters;
    float *const *gradients;
    float **first, **second;
    float *first_memory, *second_memory; /* The latter ends with muon_scratch. */
    float *muon_scratch;
    bool *decays;
    uint32_t chunk_count;
    struct chunk *chunks;
    double *chunk_squares;
    struct dl_pool *pool;
    uint64_t steps;
    double set_rate;                 /* Negative: from the schedule. */
    struct wk_adamw_factors factors; /* Factors of the step at hand. */
    float plain_keep, decayed_keep;
};

static uint64_t chunks_of(uint64_t elements)
{
    return (elements + CHUNK - 1) / CHUNK;
}

static uint64_t padded(uint64_t elements)
{
    return (elements + 15) / 16 * 16;
}

static bool uses_muon(const struct wk_adamw *adamw, uint32_t tensor)
{
    return adamw->spec.type == DL_INNER_MUON && wk_muon_applies(&adamw->tensors[tensor]);
}

static enum dl_rc allocate(struct wk_adamw *adamw, const struct dl_tensor *tensors, struct dl_err *err)
{
    uint64_t floats = 0, second_floats = 0, scratch_floats = 0, chunks = 0;
    for (uint32_t i = 0; i < adamw->tensor_count; i++) {
        uint64_t elements = dl_tensor_elements(&tensors[i]);
        floats += padded(elements);
        chunks += chunks_of(elements);
        if (uses_muon(adamw, i)) {
            scratch_floats = DL_MAX(scratch_floats, wk_muon_scratch_floats(tensors[i].shape[0], tensors[i].shape[1]));
        } else {
            second_floats += padded(elements);
        }
    }
    if (chunks > UINT32_MAX) {
        return dl_err_set(err, DL_ENOMEM, "optimizer: %llu parameters are too many", (unsigned long long)floats);
    }
    adamw->first = calloc(adamw->tensor_count, sizeof *adamw->first);
    adamw->second = calloc(adamw->tensor_count, sizeof *adamw->second);
    adamw->decays = calloc(adamw->tensor_count, sizeof *adamw->decays);
    adamw->chunks = calloc(chunks, sizeof *adamw->chunks);
    adamw->chunk_squares = calloc(chunks, sizeof *adamw->chunk_squares);
    adamw->first_memory = dl_alloc_aligned(floats * sizeof(float));
    adamw->second_memory = dl_alloc_aligned((second_floats + scratch_floats) * sizeof(float));
    if (adamw->first == NULL || adamw->second == NULL || adamw->decays == NULL || adamw->chunks == NULL ||
        adamw->chunk_squares == NULL || adamw->first_memory == NULL || adamw->second_memory == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the optimizer's moments (%llu MiB)",
                          (unsigned long long)((floats + second_floats + scratch_floats) * sizeof(float) >> 20));
    }
    adamw->muon_scratch = adamw->second_memory + second_floats;
    return DL_OK;
}

enum dl_rc wk_adamw_new(const struct dl_inner_spec *spec, const struct dl_tensor *tensors, uint32_t tensor_count,
                        float *const *parameters, float *const *gradients, struct dl_pool *pool, struct wk_adamw **out,
                        struct dl_err *err)
{
    assert(gradients != NULL && tensor_count > 0);
    struct wk_adamw *adamw = calloc(1, sizeof *adamw);
    if (adamw == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the optimizer");
    }
    adamw->spec = *spec;
    adamw->tensors = tensors;
    adamw->tensor_count = tensor_count;
    adamw->parameters = parameters;
    adamw->gradients = gradients;
    adamw->pool = pool;
    adamw->set_rate = -1;
    enum dl_rc rc = allocate(adamw, tensors, err);
    if (rc != DL_OK) {
        wk_adamw_free(adamw);
        return rc;
    }
    uint64_t at = 0, second_at = 0;
    for (uint32_t i = 0; i < tensor_count; i++) {
        uint64_t elements = dl_tensor_elements(&tensors[i]);
        adamw->first[i] = adamw->first_memory + at;
        if (!uses_muon(adamw, i)) {
            adamw->second[i] = adamw->second_memory + second_at;
            second_at += padded(elements);
        }
        adamw->decays[i] = tensors[i].rank >= 2;
        at += padded(elements);
        for (uint64_t offset = 0; offset < elements; offset += CHUNK) {
            adamw->chunks[adamw->chunk_count++] =
                (struct chunk){.tensor = i, .offset = offset, .count = DL_MIN(CHUNK, elements - offset)};
        }
    }
    *out = adamw;
    return DL_OK;
}

void wk_adamw_free(struct wk_adamw *adamw)
{
    if (adamw == NULL) {
        return;
    }
    free(adamw->first);
    free(adamw->second);
    free(adamw->decays);
    free(adamw->chunks);
    free(adamw->chunk_squares);
    free(adamw->first_memory);
    free(adamw->second_memory);
    free(adamw);
}

double wk_adamw_rate(const struct dl_inner_spec *spec, uint64_t step)
{
    double peak = spec->learning_rate, floor = peak * spec->min_learning_rate_ratio;
    if (step <= spec->warmup_steps) {
        return peak * (double)step / (double)spec->warmup_steps;
    }
    if (spec->decay_steps == 0) {
        return peak;
    }
    if (step >= spec->decay_steps || spec->decay_steps <= spec->warmup_steps) {
        return floor;
    }
    double progress = (double)(step - spec->warmup_steps) / (double)(spec->decay_steps - spec->warmup_steps);
    return floor + (peak - floor) * 0.5 * (1 + cos(M_PI * progress));
}

static void squares_task(void *context, uint32_t task, uint32_t thread)
{
    (void)thread;
    struct wk_adamw *adamw = context;
    const struct chunk *chunk = &adamw->chunks[task];
    adamw->chunk_squares[task] = wk_sum_squares(adamw->gradients[chunk->tensor] + chunk->offset, chunk->count);
}

static void update_task(void *context, uint32_t task, uint32_t thread)
{
    (void)thread;
    struct wk_adamw *adamw = context;
    const struct chunk *chunk = &adamw->chunks[task];
    if (uses_muon(adamw, chunk->tensor)) {
        return;
    }
    struct wk_adamw_factors factors = adamw->factors;
    factors.keep = adamw->decays[chunk->tensor] ? adamw->decayed_keep : adamw->plain_keep;
    wk_adamw_update(adamw->parameters[chunk->tensor] + chunk->offset, adamw->gradients[chunk->tensor] + chunk->offset,
                    adamw->first[chunk->tensor] + chunk->offset, adamw->second[chunk->tensor] + chunk->offset,
                    chunk->count, &factors);
}

static void update_muon_matrices(struct wk_adamw *adamw, double rate)
{
    const struct wk_muon_factors factors = {
        .clip = adamw->factors.clip, .beta = adamw->factors.beta1, .rate = (float)rate, .keep = adamw->decayed_keep};
    for (uint32_t i = 0; i < adamw->tensor_count; i++) {
        if (uses_muon(adamw, i)) {
            const struct wk_muon_matrix matrix = {.rows = (uint32_t)adamw->tensors[i].shape[0],
                                                  .columns = (uint32_t)adamw->tensors[i].shape[1],
                                                  .parameters = adamw->parameters[i],
                                                  .momentum = adamw->first[i],
                                                  .gradient = adamw->gradients[i]};
            wk_muon_update(adamw->pool, &matrix, &factors, adamw->muon_scratch);
        }
    }
}

enum dl_rc wk_adamw_step(struct wk_adamw *adamw, struct wk_adamw_stats *stats, struct dl_err *err)
{
    const struct dl_inner_spec *spec = &adamw->spec;
    dl_pool_run(adamw->pool, squares_task, adamw, adamw->chunk_count);
    double squares = 0;
    for (uint32_t i = 0; i < adamw->chunk_count; i++) {
        squares += adamw->chunk_squares[i];
    }
    double norm = sqrt(squares);
    if (!isfinite(norm)) {
        return dl_err_set(err, DL_EINVAL, "the gradient norm is not finite after %llu steps; this update is skipped",
                          (unsigned long long)adamw->steps);
    }
    bool clips = spec->clip_norm > 0 && norm > spec->clip_norm;
    uint64_t step = adamw->steps + 1;
    double rate = adamw->set_rate >= 0 ? adamw->set_rate : wk_adamw_rate(spec, step);
    adamw->factors = (struct wk_adamw_factors){
        .clip = clips ? (float)(spec->clip_norm / norm) : 1.0f,
        .beta1 = (float)spec->beta1,
        .beta2 = (float)spec->beta2,
        .one_minus_beta1 = (float)(1 - spec->beta1),
        .one_minus_beta2 = (float)(1 - spec->beta2),
        .step = (float)(rate / (1 - pow(spec->beta1, (double)step))),
        .inverse_root2 = (float)(1 / sqrt(1 - pow(spec->beta2, (double)step))),
        .epsilon = (float)spec->epsilon,
    };
    adamw->plain_keep = 1;
    adamw->decayed_keep = (float)(1 - rate * spec->weight_decay);
    dl_pool_run(adamw->pool, update_task, adamw, adamw->chunk_count);
    update_muon_matrices(adamw, rate);
    adamw->steps = step;
    if (stats != NULL) {
        *stats = (struct wk_adamw_stats){.learning_rate = rate, .gradient_norm = norm, .clipped = clips};
    }
    return DL_OK;
}

void wk_adamw_set_spec(struct wk_adamw *adamw, const struct dl_inner_spec *spec)
{
    assert(spec->type == adamw->spec.type);
    adamw->spec = *spec;
}

void wk_adamw_set_rate(struct wk_adamw *adamw, double rate)
{
    adamw->set_rate = rate;
}

uint64_t wk_adamw_steps(const struct wk_adamw *adamw)
{
    return adamw->steps;
}

void wk_adamw_set_steps(struct wk_adamw *adamw, uint64_t steps)
{
    adamw->steps = steps;
}

static bool are_plausible(const float *first, const float *second, uint64_t count, float slope, float rest)
{
    uint64_t bad = 0;
    for (uint64_t i = 0; i < count; i++) {
        /* What is not a number is bad, too. */
        bad += !(first[i] * first[i] <= slope * second[i] + rest && second[i] <= FLT_MAX);
    }
    return bad == 0;
}

bool wk_adamw_is_plausible(const struct wk_adamw *adamw)
{
    const struct dl_inner_spec *spec = &adamw->spec;
    double shrinks = 1 - spec->beta1 * spec->beta1 / spec->beta2;
    double limit = shrinks > 0 ? 2 * (1 - spec->beta1) / sqrt((1 - spec->beta2) * shrinks) : INFINITY;
    float slope = (float)DL_MIN(limit * limit, 1e12), rest = (float)(slope * spec->epsilon * spec->epsilon);
    double momentum_max = spec->clip_norm > 0 ? 2 * spec->clip_norm : FLT_MAX;
    for (uint32_t i = 0; i < adamw->chunk_count; i++) {
        const struct chunk *chunk = &adamw->chunks[i];
        const float *first = adamw->first[chunk->tensor] + chunk->offset, *second = adamw->second[chunk->tensor];
        bool is_plausible = second == NULL ? sqrt(wk_sum_squares(first, chunk->count)) <= momentum_max
                                           : are_plausible(first, second + chunk->offset, chunk->count, slope, rest);
        if (!is_plausible) {
            return false;
        }
    }
    return true;
}

void wk_adamw_reset(struct wk_adamw *adamw)
{
    for (uint32_t i = 0; i < adamw->chunk_count; i++) {
        const struct chunk *chunk = &adamw->chunks[i];
        memset(adamw->first[chunk->tensor] + chunk->offset, 0, chunk->count * sizeof(float));
        if (!uses_muon(adamw, chunk->tensor)) {
            memset(adamw->second[chunk->tensor] + chunk->offset, 0, chunk->count * sizeof(float));
        }
    }
    adamw->steps = 0;
}

float *const *wk_adamw_first_moments(struct wk_adamw *adamw)
{
    return adamw->first;
}

float *const *wk_adamw_second_moments(struct wk_adamw *adamw)
{
    return adamw->second;
}
