/* The one scale on which a loss is compared with an earlier or another learner's one. Divergence, the cross-check of
 * learners, the verdicts on checkpoints and the operator's rollouts all ask here whether a loss is bad. They differ
 * only in which losses they compare, and for how long. Losses may be negative. */
#ifndef DL_COMMON_LOSS_LEVELS_H
#define DL_COMMON_LOSS_LEVELS_H

#include <math.h>
#include <stdbool.h>

#define DL_LOSS_NOISE 0.1 /* Near a loss of zero, a ratio says little. */

enum dl_loss_level {
    DL_LOSS_UNCHANGED, /* For means over many steps, */
    DL_LOSS_PASSING,   /* and for validation losses: these two allow for no noise. */
    DL_LOSS_NEAR,
    DL_LOSS_RECOVERED, /* A loss that was bad must come back to this level. */
    DL_LOSS_TOLERABLE, /* Beyond it, a loss is bad. */
};

/* How far above `reference` a loss of this level may be. */
static inline double dl_loss_margin(double reference, enum dl_loss_level level)
{
    static const double shares[] = {[DL_LOSS_UNCHANGED] = 0.02,
                                    [DL_LOSS_PASSING] = 0.05,
                                    [DL_LOSS_NEAR] = 0.1,
                                    [DL_LOSS_RECOVERED] = 0.2,
                                    [DL_LOSS_TOLERABLE] = 0.5};
    return shares[level] * fabs(reference) + (level >= DL_LOSS_NEAR ? DL_LOSS_NOISE : 0);
}

static inline bool dl_loss_is(double loss, enum dl_loss_level level, double reference)
{
    return loss <= reference + dl_loss_margin(reference, level);
}

static inline bool dl_loss_is_bad(double loss, double reference) /* NaN is. */
{
    return !dl_loss_is(loss, DL_LOSS_TOLERABLE, reference);
}

#endif
