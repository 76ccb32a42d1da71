/* sy_outer_state: the outer optimizer's arrays of one fragment, and how they are stored.
 *
 * The stored state is the momentum or first moment, AdamW's second moment, and a trailer that begins with the count of
 * steps (little-endian). The residual of the update stream is kept apart from it. All of these are float32 and zero at
 * first. From DL_RULE_COMPACT on, the momentum is in bfloat16 and the residual in the int8 codec. Pure; any thread. */
#ifndef DL_SYNCER_MERGE_STATE_H
#define DL_SYNCER_MERGE_STATE_H

#include <stdint.h>

#include "common/spec/spec.h"
#include "syncer/merge/stream.h"

struct sy_outer_state { /* Arrays are NULL where the optimizer has none. */
    float *first, *second, *residual;
    uint16_t *compact_momentum; /* In place of `first`, */
    uint8_t *compact_residual;  /* and of `residual`. */
    uint64_t steps;
};

uint64_t sy_outer_state_bytes(const struct dl_sync_spec *sync, uint64_t padded_elements);
uint64_t sy_outer_residual_bytes(const struct dl_sync_spec *sync, uint64_t padded_elements);

/* Returns pointers into `stored` and `residual`. The latter may be NULL. */
struct sy_outer_state sy_outer_state_in(const struct dl_sync_spec *sync, uint64_t padded_elements, void *stored,
                                        void *residual);
void sy_outer_state_set_steps(const struct dl_sync_spec *sync, uint64_t padded_elements, void *stored, uint64_t steps);

/* A job that began before DL_RULE_COMPACT has stored its momentum in float32. If a state of `stored_bytes` is such a
 * one and the reader wants the compact one, sy_outer_state_compact rounds it to that. */
bool sy_outer_state_needs_compacting(uint64_t padded_elements, uint64_t stored_bytes, uint64_t wanted_bytes);
void sy_outer_state_compact(uint64_t padded_elements, const void *stored, void *out);

#endif
