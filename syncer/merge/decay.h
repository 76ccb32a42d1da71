/* sy_decay: keeps the outer step of DL_RULE_FAITHFUL from amplifying weight decay.
 *
 * The gain makes up for noise that cancels in the mean of the pushes. Weight decay is the same in every push, so the
 * gain would multiply it. The syncer does not know the learners' optimizers, so it measures the decay by its effect:
 * the part of the merged gradient g that shrinks the parameters G. The step applies g, in all, A = 1 + boost + gain
 * times, so g keeps only 1 / A of that part. A slice that grows is amplified as a whole.
 *
 * A block that holds little but decay, as an unused row does, is measured by itself. The decay that its momentum holds
 * is then known too, so each of its steps can be made exact.
 *
 * Elements without a gradient take no part, so frozen weights stay as they are.
 * Pure; any thread; no allocation. Equal inputs give equal bits on every instruction set, which replay relies on. */
#ifndef DL_SYNCER_MERGE_DECAY_H
#define DL_SYNCER_MERGE_DECAY_H

#include <stddef.h>

#include "syncer/merge/momentum.h"

struct sy_radial {   /* Sums over the elements whose gradient is not zero. */
    double count;    /* 1 */
    double gradient; /* g * g */
    double weights;  /* G * G */
    double along;    /* g * G */
};

struct sy_decay {          /* For one slice. All zero: the step has no gain, and needs no correction. */
    double scale, release; /* A step is scale * g + release * m, with the momentum m. */
    double excess;         /* The multiple of G that the gradient gives up. */
};

void sy_radial_add(struct sy_radial *sums, const float *gradient, const float *theta); /* Adds one block. */

/* `sample` holds some or all blocks of the slice, and `step` has been fitted to it. */
struct sy_decay sy_decay_plan(struct sy_radial sample, struct sy_momentum step);

/* Corrects `count` elements of the slice's merged gradient, from the start of a block on. The arrays have whole blocks,
 * and the gradient's padding becomes zero. `momentum` is in bfloat16. */
void sy_decay_correct(const struct sy_decay *decay, const float *theta, const uint16_t *momentum, size_t count,
                      float *gradient);

#endif
