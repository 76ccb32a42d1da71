/* Weighs the pushes of a round for a slice of a buffer (see buffers.h). */
#include "syncer/merge/buffers.h"

#include <math.h>

#include "syncer/merge/median.h"

static bool counts(const struct sy_push *push)
{
    return push->weight > 0 && !push->skips_buffers;
}

bool sy_buffers_accept(struct sy_buffer_history *history, uint64_t version, uint64_t base_version)
{
    if (history->changed == 0) {
        history->changed = version - 1; /* Unknown after a restart. */
    }
    if (history->changed != version) {
        history->before = history->changed;
    }
    if (base_version < history->before) {
        return false;
    }
    history->changed = version;
    return true;
}

void sy_buffer_factors(const struct dl_sync_spec *sync, const struct sy_merge_job *job, uint32_t slice,
                       enum dl_tensor_role role, double *scratch, float *factors)
{
    bool is_open = sync->trust == DL_TRUST_OPEN;
    uint32_t count = 0;
    double weight_sum = 0;
    for (uint32_t m = 0; m < job->push_count; m++) {
        const struct sy_push *push = &job->pushes[m];
        factors[m] = 0;
        weight_sum += counts(push) ? push->weight : 0;
        /* Among trusted learners, a buffer that only some of them changed must not be clipped to zero. */
        if (counts(push) && (is_open || push->sum_squares[slice] > 0)) {
            scratch[count++] = sqrt(push->sum_squares[slice]);
        }
    }
    if (count == 0) {
        return;
    }
    double median = sy_median(scratch, count);
    double limit = is_open ? median : median * sync->merge.norm_limit;
    for (uint32_t m = 0; m < job->push_count; m++) {
        const struct sy_push *push = &job->pushes[m];
        double norm = sqrt(push->sum_squares[slice]);
        if (counts(push) && role == DL_TENSOR_BUFFER) {
            factors[m] = (float)(push->weight / weight_sum * (norm > limit ? limit / norm : 1));
        } else if (counts(push) && norm == median) {
            factors[m] = 1;
            return;
        }
    }
}

double sy_norm_without_buffers(const struct dl_layout *layout, uint32_t fragment, const double *sum_squares)
{
    const struct dl_slice *slices = &layout->slices[layout->fragments[fragment].first_slice];
    double sum = 0;
    for (uint32_t s = 0; s < layout->fragments[fragment].slice_count; s++) {
        if (!dl_tensor_is_buffer(&layout->tensors[slices[s].tensor])) {
            sum += sum_squares[s];
        } else if (!isfinite(sum_squares[s])) {
            return NAN;
        }
    }
    return sqrt(sum);
}
