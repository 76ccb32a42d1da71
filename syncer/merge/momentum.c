/* The schedule of the outer momentum (momentum.h). The constants come from tests/experiment/simulator. */
#include "syncer/merge/momentum.h"

#include <math.h>

/* AdamW divides by the gradient noise of one learner, which is sqrt(M) times that of all M together. So the mean of M
 * pushes is about sqrt(M) times shorter than data-parallel training's step, and the gain grows accordingly. */
#define GAIN_FIRST 1.25
#define GAIN_LATER 1.65
#define GAIN_STEPS 2000.0
#define LEARNERS_MAX 16.0 /* More learners were not tried, and raise the gain no further. */
/* The boost helps while the loss falls quickly, and later only adds noise. It has halved after so many steps. */
#define BOOST_STEPS 300.0
/* The momentum's time constant in steps grows with the run. */
#define HORIZON_FIRST 25.0
#define HORIZON_SHARE 0.03
#define HORIZON_MAX 500.0
#define DECAY_MIN 0.4 /* Even long intervals spread the gain over several rounds. */
/* The first rounds are almost plain, since a short fine-tuning run could not recover from overshooting. */
#define RAMP_MERGES 12.0
#define FADE_SHARE 0.4        /* Over this last share of the budget, the step fades to the plain mean. */
#define UNSCALED_STEPS 1600.0 /* Runs up to this length keep their learning rate. */
#define STEP_SCALE_MIN 0.4

struct sy_momentum sy_momentum_schedule(const struct sy_momentum_round *round)
{
    double root = sqrt(fmin(fmax(round->learners, 1), LEARNERS_MAX)), elapsed = round->elapsed_steps;
    double strength = round->orthogonal * fmin((double)round->merges / RAMP_MERGES, 1) *
                      fmin(fmax(1 - round->progress, 0) / FADE_SHARE, 1);
    double horizon = fmin(HORIZON_FIRST + HORIZON_SHARE * elapsed, HORIZON_MAX);
    return (struct sy_momentum){.boost = strength * (sqrt(root) - 1) / (1 + elapsed / BOOST_STEPS),
                                .gain = strength * root *
                                        (GAIN_FIRST + (GAIN_LATER - GAIN_FIRST) * fmin(elapsed / GAIN_STEPS, 1)) /
                                        round->step_scale,
                                .decay = fmax(exp(-round->steps / horizon), DECAY_MIN)};
}

uint8_t sy_step_scale_percent(double run_steps)
{
    return (uint8_t)lround(100 * fmax(sqrt(UNSCALED_STEPS / fmax(run_steps, UNSCALED_STEPS)), STEP_SCALE_MIN));
}
