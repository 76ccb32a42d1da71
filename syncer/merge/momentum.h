/* sy_momentum: the outer step of the default merge rule, and its schedule. With g the mean of a round's pushes:
 *
 *     u = m + g,    m = decay * u,    G = G - (1 + boost) * g - gain * (1 - decay) * u
 *
 * So each outer gradient is applied 1 + boost times at once, and `gain` times more over the following rounds.
 * docs/algorithm.md explains the schedule. The tape has each round's numbers, so replay does not depend on it.
 *
 * Pure; any thread. */
#ifndef DL_SYNCER_MERGE_MOMENTUM_H
#define DL_SYNCER_MERGE_MOMENTUM_H

#include <stdbool.h>
#include <stdint.h>

struct sy_momentum { /* All zero: a plain step. */
    double boost, gain, decay;
    /* The share of the round's weight whose pushes are not orthogonalized although they could be. */
    double raw;
    double slow_decay; /* For tensors that are not orthogonalized. 0, as in older tapes: the fourth root of `decay`. */
    bool drops_residual; /* The step follows a checkpoint, which has no residual (stream.h), and so can be replayed. */
};

struct sy_squares {  /* Squared L2 norms that a merge has measured in its fragment. */
    double weights;  /* All parameters but buffers. */
    double matrices; /* Those that can be orthogonalized, */
    double pushes;   /* and the typical push in them. */
    double trained;  /* How many more of their elements are in matrices that look trained than in others (sample.h). */
    double zeros;    /* Their elements in slices that are zero. */
};

struct sy_spread { /* How much a round's pushes differ in one slice (sample.h). */
    double ratio;  /* From 1, if they are equal, to sqrt(learners), if they are unrelated. */
    double learners;
};

struct sy_momentum_round { /* What the schedule depends on. */
    uint64_t merges;       /* Merges of this fragment, including this one. */
    double orthogonal;     /* The share of the round's weight whose pushes are orthogonalized. */
    double capable;        /* The share whose learners could orthogonalize. The others get the plain mean. */
    double restraint;      /* See syncer/core/loss/divergence.h. */
    double steps;          /* That its pushes cover. */
    double elapsed_steps;  /* That a learner has taken since the job began. */
    double progress;       /* The share of the budget that is used. */
};

/* The schedule gives a round's boost and gain per unit of spread. The merge then fits them to each slice's spread
 * (sample.h), with arithmetic that gives the same bits everywhere. */
struct sy_momentum sy_momentum_schedule(const struct sy_momentum_round *round);
struct sy_momentum sy_momentum_fit(struct sy_momentum round, struct sy_spread spread, bool is_matrix);

#define SY_TRAINED_STEPS 200.0 /* Pretrained weights are exempt this long: Adam's first steps move them far, too. */

/* Whether learners should orthogonalize from now on: `squares` are those of all fragments, a learner has taken `steps`,
 * and one push covers `interval` of them. */
bool sy_momentum_is_pretraining(struct sy_squares squares, double steps, double interval);

#endif
