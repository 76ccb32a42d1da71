/* sy_sum: adds the pushes of a site up, so that they cross its link as one (docs/algorithm.md, "Sites").
 *
 * The sum is their weighted mean in their codec, and the syncer merges it in place of each of them. A mean hides how
 * much the pushes differ, on which the outer step depends. So the sum comes with its spread: for each slice, how many
 * times as long as the mean the typical push is (sample.h).
 *
 * Pure; any thread; no allocation. Equal inputs give equal bits on every instruction set, which replay relies on. */
#ifndef DL_SYNCER_MERGE_SUM_H
#define DL_SYNCER_MERGE_SUM_H

#include "common/wire/relay.h"
#include "syncer/merge/merge.h"

/* The limits by which a relay judges pushes. It does not know the job's. */
extern const struct dl_sync_spec sy_sum_rules;

/* Whether pushes of the fragment can be added up. Buffers must come as a tail, which only newer syncers ask for. */
bool sy_sum_suits(const struct dl_fragment *fragment, bool has_tail);

/* The pushes of a sum have the same base, so their staleness does not count. */
static inline double sy_sum_weight(const struct dl_sync_spec *sync, const struct dl_push_facts *facts)
{
    return sy_merge_weight(sync, facts->steps, facts->tokens, 0);
}

/* These take up to DL_SUMMANDS_MAX finite pushes of one codec with positive weights, in the order of learner ids. */
void sy_sum_spread(const struct dl_layout *layout, uint32_t fragment, const struct sy_push *pushes, uint32_t count,
                   char spread[DL_WIRE_SPREAD_MAX]);
struct sy_blocks {
    uint64_t first, count;
};
/* Encodes blocks of the weights. */
void sy_sum_encode(const struct sy_push *pushes, uint32_t count, struct sy_blocks blocks, uint8_t *out);
/* Merges the buffers as the syncer would (buffers.h), into the tail of `out`, which may be one of the pushes. */
void sy_sum_buffers(const struct dl_layout *layout, uint32_t fragment, const struct sy_push *pushes, uint32_t count,
                    uint8_t *out);

/* Whether `count` pushes can have that spread: not even unrelated ones exceed the root of their number. */
bool sy_sum_is_possible(const char *spread, uint32_t slices, uint32_t count);
/* Turns the slices' sums of squares of a sum into those of its typical push. */
void sy_sum_scale_squares(const char *spread, double *squares);

#endif
