/* sy_tiles: carries out the plan of merge.c, tile by tile on the pool's threads.
 *
 * A fragment consists of slices, each a part of one tensor, and a slice is cut into tiles. The first pass goes over all
 * tiles: it finishes those of slices that are averaged, and for RDA it leaves the mean direction and its length. Only
 * when the length of a slice's whole direction is known can a second pass finish the RDA slices:
 *
 *   fragment   | slice 0: mean         | slice 1: RDA          |
 *   tiles      |  0  |  1  |  2  |  3  |  4  |  5  |  6  |  7  |
 *   pass 1       done                    direction, length
 *   pass 2                               done */
#ifndef DL_SYNCER_MERGE_TILES_H
#define DL_SYNCER_MERGE_TILES_H

#include "syncer/merge/decay.h"
#include "syncer/merge/kernels.h"
#include "syncer/merge/merge.h"

/* Each slice begins a new tile, so that norms are added in the same order however the tiles are shared out. */
#define SY_TILE (16 * DL_BLOCK)

/* How one slice is merged. */
struct sy_slice_plan {
    const struct dl_slice *slice;
    uint64_t first_tile, tile_count;
    bool is_buffer, is_rda;
    bool is_mean_of_rda; /* The directions cancel out, so the second pass uses the mean. */
    float gain;          /* The outer gradient is `gain` times the tile's sum. */
    double limit;        /* No push adds more than this length. */
    double radius;       /* sum w |x| / sum w */
    double reach;        /* The length that the mean direction would have if all learners agreed. */
    float *factors;      /* What each push is multiplied by. */
    struct sy_decay decay;
    struct sy_outer_factors outer;
    struct sy_stream_step stream;
};

struct sy_tiles { /* The threads only read it; each writes its own tiles and partial sums. */
    const struct dl_sync_spec *sync;
    const struct sy_merge_job *job;
    const struct dl_fragment *fragment;
    const struct sy_slice_plan *slices;
    double *partials; /* Gets each tile's sum of squares: of its gradient, or of its mean direction. */
    bool has_rda;     /* A second pass follows. */
};

void sy_tiles_first_pass(const struct sy_tiles *tiles, struct sy_pool *pool);
void sy_tiles_second_pass(const struct sy_tiles *tiles, struct sy_pool *pool);

#endif
