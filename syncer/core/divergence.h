/* sy_divergence: notices that training diverges, restrains the outer step, and judges the final model.
 *
 * A rising loss alone proves nothing: rate restarts, new data, curricula, GANs and reinforcement learning all raise it.
 * So a rise first only takes the outer momentum away. If the loss stays high without it, the momentum was not the
 * cause, and the new level becomes the reference. The model has diverged only if its loss is also above the
 * job's first, and the L2 norm of the weights exploded as the loss rose.
 *
 * Pure; no allocation. Times are counted in syncs: one merge of every fragment. */
#ifndef DL_SYNCER_CORE_DIVERGENCE_H
#define DL_SYNCER_CORE_DIVERGENCE_H

#include <stdbool.h>
#include <stdint.h>

struct sy_divergence { /* All zero at first. It is saved with the job's totals. */
    double syncs;      /* That were observed. */
    double loss;       /* A moving average of the training loss. */
    double first_loss;
    double reference;   /* The lowest average since the last rise was accepted. */
    double good_norm;   /* The weights' L2 norm when the loss was last near the reference, */
    double good_tokens; /* and the job's tokens then. */
    double high_syncs;  /* For which the loss has been far above the reference. */
    double growth;      /* The largest norm of that time over good_norm. */
    double restraint;   /* From 0, the full outer step, to 1, the plain step. */
};

struct sy_divergence_merge { /* What is known after one merge. */
    double loss;             /* The typical learner's; finite. */
    double norm;             /* 0: unknown. */
    uint64_t tokens;
    uint32_t fragments;
};

void sy_divergence_observe(struct sy_divergence *state, const struct sy_divergence_merge *merge);
bool sy_divergence_is_plain(const struct sy_divergence *state); /* The model has plainly diverged. */

/* Whether `loss` is above `than` by more than noise explains. Losses may be negative. */
bool sy_loss_is_far_above(double loss, double than);

#endif
