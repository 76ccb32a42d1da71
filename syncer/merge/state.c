/* The layout of the outer optimizer's state (state.h). */
#include "syncer/merge/state.h"

#include <string.h>

#include "common/le.h"
#include "common/spec/rule.h"

static uint64_t arrays_bytes(const struct dl_sync_spec *sync, uint64_t padded_elements)
{
    return padded_elements * (sync->rule >= DL_RULE_COMPACT ? sizeof(uint16_t) : dl_outer_arrays(sync) * sizeof(float));
}

uint64_t sy_outer_state_bytes(const struct dl_sync_spec *sync, uint64_t padded_elements)
{
    return arrays_bytes(sync, padded_elements) + SY_OUTER_TRAILER_BYTES;
}

uint64_t sy_outer_residual_bytes(const struct dl_sync_spec *sync, uint64_t padded_elements)
{
    return dl_codec_bytes(sync->rule >= DL_RULE_COMPACT ? DL_CODEC_INT8 : DL_CODEC_NONE, padded_elements);
}

struct sy_outer_state sy_outer_state_in(const struct dl_sync_spec *sync, uint64_t padded_elements, void *stored,
                                        void *residual)
{
    uint64_t steps = dl_le_get((const uint8_t *)stored + arrays_bytes(sync, padded_elements), 8);
    if (sync->rule >= DL_RULE_COMPACT) {
        return (struct sy_outer_state){.compact_momentum = stored, .compact_residual = residual, .steps = steps};
    }
    return (struct sy_outer_state){.first = dl_outer_arrays(sync) > 0 ? stored : NULL,
                                   .second = dl_outer_arrays(sync) > 1 ? (float *)stored + padded_elements : NULL,
                                   .residual = residual,
                                   .steps = steps};
}

void sy_outer_state_set_steps(const struct dl_sync_spec *sync, uint64_t padded_elements, void *stored, uint64_t steps)
{
    dl_le_put((uint8_t *)stored + arrays_bytes(sync, padded_elements), steps, 8);
}

bool sy_outer_state_needs_compacting(uint64_t padded_elements, uint64_t stored_bytes, uint64_t wanted_bytes)
{
    return stored_bytes == padded_elements * sizeof(float) + SY_OUTER_TRAILER_BYTES &&
           wanted_bytes == padded_elements * sizeof(uint16_t) + SY_OUTER_TRAILER_BYTES;
}

void sy_outer_state_compact(uint64_t padded_elements, const void *stored, void *out)
{
    dl_codec_encode(DL_CODEC_BF16, stored, padded_elements / DL_BLOCK, out);
    memcpy((uint16_t *)out + padded_elements, (const float *)stored + padded_elements, SY_OUTER_TRAILER_BYTES);
}
