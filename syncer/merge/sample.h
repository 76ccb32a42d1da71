/* sy_sample: estimates the norms in one slice of a merge from blocks that are spread over it.
 *
 * The step of DL_RULE_MEASURED depends on the norm of the merged gradient, so it needs that norm first. A sample spares
 * the merge a second pass over the pushes. A slice of up to SY_SAMPLE_BLOCKS blocks is measured whole.
 *
 * Pure; any thread; no allocation. Equal inputs give equal bits on every instruction set, which replay relies on. */
#ifndef DL_SYNCER_MERGE_SAMPLE_H
#define DL_SYNCER_MERGE_SAMPLE_H

#include "syncer/merge/decay.h"
#include "syncer/merge/merge.h"

#define SY_SAMPLE_BLOCKS 256

struct sy_sample {
    const struct sy_merge_job *job;
    const struct dl_slice *slice;
    /* Before DL_RULE_FAITHFUL the blocks are evenly spaced, which in many matrices always hits the same columns. */
    enum dl_merge_rule rule;
    uint32_t index; /* The slice's place in its fragment. */
};

/* A site's spread has a character for each slice (sum.h), which stands for a ratio from 1 up in steps of 0.05. */
#define SY_SPREAD_LEAST '!'
#define SY_SPREAD_STEPS 20.0

static inline double sy_spread_squared(const char *spread, uint32_t slice)
{
    double ratio = spread == NULL ? 1 : 1 + (spread[slice] - SY_SPREAD_LEAST) / SY_SPREAD_STEPS;
    return ratio * ratio;
}

/* The ratio is sqrt(sum w |q|^2 / |sum w q|^2) for the pushes q with the normalized weights w: 1 if they are equal, and
 * sqrt(M) if M of equal weight are unrelated. It is clamped to that range, so that pushes which cancel each other
 * cannot raise the gain. `factors` are those of the weighted mean, with clipping. The sampled blocks of that mean are
 * added to `radial`, unless it is NULL. */
struct sy_spread sy_sample_spread(const struct sy_sample *sample, const float *factors, struct sy_radial *radial);

/* Returns the sum of squares of the slice's parameters before the merge. */
double sy_sample_parameters(const struct sy_sample *sample);

/* Whether those parameters have heavier tails than a random initialization gives them. */
bool sy_sample_looks_trained(const struct sy_sample *sample);

/* Whether the tensor has the shape of a low-rank adapter's factor. It adds to frozen weights that the syncer does not
 * have, so its own norm and its distribution say nothing about how far the model has moved. */
bool sy_is_adapter(const struct dl_tensor *tensor);

#endif
