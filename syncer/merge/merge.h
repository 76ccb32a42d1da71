/* sy_merge: merges the pushes of a round into one outer gradient, and takes the outer optimiser's step with it.
 *
 * A push is the encoded difference x between the version that a learner started from and its own parameters. There are
 * two ways to merge, chosen for each slice of the fragment by the role of its tensor and the spec:
 *
 *   weighted mean                            g = sum w x / sum w
 *   radial-directional averaging (RDA)       g = (sum w |x| / sum w) * phi(sum w phi(x) / sum w),  phi(x) = x / |x|
 *
 * The mean of vectors that disagree is shorter than they are, so with more learners the model would move less. RDA
 * therefore averages lengths and directions separately. Where the directions cancel out (below SY_RDA_LENGTH_MIN of the
 * length that they would have if all agreed) it uses the mean. With a single learner both give x itself.
 *
 * RDA gives every direction the same say, however small its norm. An expert that one learner trained, while weight
 * decay alone moved it in the others, would then mostly decay. So with DL_RULE_IDLE_EXPERTS, a slice of a tensor with
 * "expert" in its name uses the mean if many pushes are idle in it.
 *
 * DL_RULE_ORTHOGONAL merges by the mean, and steps with the momentum of momentum.h. DL_RULE_MEASURED fits that momentum
 * to each slice first. DL_RULE_TRUSTING lengthens the mean if slow learners have shortened it: see sy_merge_stretch.
 *
 * Buffers are merged by other rules: see buffers.h.
 *
 * With sync.trust open, no push adds more of a slice than the median length of the round's pushes there.
 *
 * Equal inputs must give equal bits, on any number of threads and any instruction set. So sums are made in a fixed
 * order: learners by ascending id, norms in float32 within a block and in double over blocks and tiles. The mean
 * reads the encoded pushes once. RDA reads them once, leaves the mean direction in an array, and then reads that
 * together with two others.
 *
 * Pure, except for the pool's threads. One thread at a time may use a sy_merge. */
#ifndef DL_SYNCER_MERGE_MERGE_H
#define DL_SYNCER_MERGE_MERGE_H

#include <stddef.h>
#include <stdint.h>

#include "common/err.h"
#include "common/spec/spec.h"
#include "common/tensor/layout.h"
#include "common/wire/wire.h"
#include "syncer/merge/momentum.h"
#include "syncer/merge/pool.h"
#include "syncer/merge/state.h"
#include "syncer/merge/stream.h"

/* The mean direction of M unrelated differences has a length of about 1 / sqrt(M), which is 0.03 for 1024 of them.
 * Where they cancel out, rounding leaves about sqrt(M) * 2^-24, which is 2e-6. This limit lies between the two. */
#define SY_RDA_LENGTH_MIN 0x1p-16
/* A slice's difference with a smaller norm counts as zero, since the inverse of its norm would not
 * be safe in float32. */
#define SY_NORM_MIN 0x1p-100

/* One push, as the merge needs it. */
struct sy_push {
    uint32_t learner;
    enum dl_codec codec;
    const uint8_t *encoded; /* The difference, as dl_packing_of_push lays it out, with any alignment. */
    double weight;          /* Finite and not negative; see sy_merge_weight. */
    uint32_t steps;         /* The inner steps that it covers; 0: unknown. */
    double trimmed;         /* 0 .. 1: the share of the push's length that is not merged. */
    /* One value per slice of the fragment, by dl_codec_sum_squares over its blocks; finite. */
    const double *sum_squares;
    bool has_tail;
    bool skips_buffers; /* Only its weights are merged: see sy_buffers_accept. */
    const char *spread; /* `encoded` is a site's sum with this spread, which `sum_squares` include (sum.h). Or NULL. */
};

static inline struct dl_encoded sy_push_at(const struct sy_push *push, const struct dl_fragment *fragment,
                                           uint64_t element)
{
    return dl_packed_at((struct dl_packed){dl_packing_of_push(fragment, push->codec, push->has_tail), push->encoded},
                        element);
}

/* One merge. */
struct sy_merge_job {
    uint32_t fragment;            /* Index in the layout. */
    const struct sy_push *pushes; /* At least one, in strictly ascending order of learner ids. */
    uint32_t push_count;
    const float *theta; /* The current version. All float arrays have padded_elements and are aligned to 64 bytes. */
    float *theta_out;   /* The new version; may be the same array as `theta`. */
    float *scratch;     /* Needed when theta_out is theta and RDA is used; otherwise it may be NULL. */
    /* `theta`, `theta_out` and `scratch` may lie in pieces of `piece_elements` (a multiple of DL_BLOCK) with gaps of
     * `gap_elements` (a multiple of 16) between them, which are not touched. 0: they lie in one piece. */
    uint64_t piece_elements, gap_elements;
    struct sy_outer_state *outer; /* Updated in place. */
    struct sy_momentum momentum;  /* From DL_RULE_ORTHOGONAL on. */
    /* With an integer codec the step is quantized, and `emit_delta` gets its encoded blocks as `emit` gets values. The
     * buffers' blocks are float32 values. The weights' padding is stepped like parameters without a gradient. */
    enum dl_codec delta_codec;
    struct sy_stream_part *parts; /* Optional: gets the step of each slice, which it takes to repeat the delta. */
    void (*emit_delta)(void *context, uint64_t offset, const uint8_t *encoded, size_t blocks);
    /* Called once for each part of theta_out as soon as it is final and still in the cache: `blocks` blocks from
     * element `offset` on. Any thread of the pool may call it, several at the same time. May be NULL. */
    void (*emit)(void *context, uint64_t offset, const float *values, size_t blocks);
    /* Tells during the run how far it is: the first `elements` of theta_out and of the optimiser's arrays are
     * final, visible and emitted. The number grows up to padded_elements. Any thread of the pool may call it, one
     * at a time. May be NULL. */
    void (*ready)(void *context, uint64_t elements);
    void *context; /* Passed to these functions. */
    /* Optional: gets the hashes of those leaves of theta_out (common/hash/content.h) that one thread had whole in its
     * cache. The other entries stay as they are. An entry is final when its elements are. */
    uint64_t *leaf_hashes;
};

/* Where an element of the fragment lies in the job's arrays of parameters. */
static inline size_t sy_merge_place(const struct sy_merge_job *job, uint64_t offset)
{
    return (size_t)(job->piece_elements == 0 ? offset : offset + offset / job->piece_elements * job->gap_elements);
}

static inline uint64_t sy_slice_blocks(const struct dl_slice *slice)
{
    return (slice->count + DL_BLOCK - 1) / DL_BLOCK;
}

struct sy_merge_stats {
    struct sy_squares squares;
    double gradient_norm; /* Norm of the merged outer gradient. */
    /* How far the learners agree: the mean cosine between their differences and the merged one, weighted by weight and
     * norm. 1: all point the same way; about 1 / sqrt(M): they are unrelated; 0: all differences are zero. */
    double agreement;
    uint32_t slices_mean, slices_rda;
    uint32_t slices_fallback; /* RDA was wanted, but the directions cancelled out. */
};

struct sy_merge; /* Opaque. Its tables are large enough for every fragment of the layout and `pushes_max` pushes. */

/* `layout` and `pool` are borrowed until the sy_merge is freed. `pushes_max` is at most DL_SPEC_LEARNERS_MAX. */
DL_MUST_CHECK enum dl_rc sy_merge_new(const struct dl_layout *layout, struct sy_pool *pool, uint32_t pushes_max,
                                      struct sy_merge **out, struct dl_err *err);
void sy_merge_free(struct sy_merge *merge); /* NULL is fine. */

/* Merges the pushes as `sync->merge` says, and takes the step of `sync->outer` (whose momentum is beta1 of adamw and
 * lion). Weight decay is decoupled for every optimiser: Theta *= 1 - rate * decay. The padding between slices becomes
 * zero, whatever a push holds there. Allocates nothing. DL_EINVAL: a weight or a sum of squares is not finite, or no
 * weight is positive; then nothing was changed. */
DL_MUST_CHECK enum dl_rc sy_merge_run(struct sy_merge *merge, const struct dl_sync_spec *sync,
                                      const struct sy_merge_job *job, struct sy_merge_stats *stats, struct dl_err *err);

/* Returns the weight of a push: c_tokens * (c_tokens / c_steps), or 1 with equal weighting; times exp(-lambda *
 * staleness), where the staleness is counted in versions. 0 when c_steps or c_tokens is 0. It does not use libm's exp,
 * so that the bits are the same everywhere. */
double sy_merge_weight(const struct dl_sync_spec *sync, uint32_t c_steps, uint64_t c_tokens, uint64_t staleness);

/* Returns the factor, from 1 to 2, that gives the mean of these pushes back what slow learners take from its length. A
 * push of a quarter of the steps is about half as long, so without it the model would move less with each slow learner
 * that joins. It is exactly 1 for learners of about equal speed. Some weight must be positive. */
double sy_merge_stretch(const struct sy_push *pushes, uint32_t count);

#endif
