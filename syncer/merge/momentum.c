/* The schedule of the outer momentum (momentum.h). The constants come from tests/experiment/simulator.py. */
#include "syncer/merge/momentum.h"

#include <math.h>

#define GAIN_STEPS 2000.0
/* AdamW divides by the gradient noise of one learner, which is sqrt(M) times that of all M together. So the mean of M
 * pushes is about sqrt(M) times shorter than data-parallel training's step, and the gain grows accordingly. */
#define LEARNERS_MAX 16.0 /* More learners were not tried, and raise the gain no further. */
/* The gain equals the spread up to this interval. An outer gradient grows more slowly than its
 * interval, so longer intervals get up to twice that gain, phased in over GAIN_STEPS. */
#define GAIN_INTERVAL 24.0
/* The boost helps while the loss falls quickly, and later only adds noise. It has halved after so many steps. */
#define BOOST_STEPS 300.0
/* The momentum's time constant in steps grows with the run. */
#define HORIZON_FIRST 25.0
#define HORIZON_SHARE 0.03
#define HORIZON_MAX 500.0
/* Without orthogonalization, a short outer momentum oscillates with the inner one. Such tensors get four times the
 * horizon, but at most so many steps more: a momentum that lags further behind costs loss in long runs. */
#define SLOW_HORIZON_MORE 100.0
#define DECAY_MIN 0.4 /* Even long intervals spread the gain over several rounds. */
#define SLOW_DECAY_MIN 0.8
/* The first rounds are almost plain, since a short fine-tuning run could not recover from overshooting. */
#define RAMP_MERGES 12.0
#define FADE_SHARE 0.4    /* Over this last share of the budget, the step fades to the plain mean. */
#define FADE_HORIZONS 5.0 /* It takes at most so many of the momentum's time constants. */

/* Pretraining moves the matrices by more than their L2 norm. Fine-tuning moves them by a few percent of it, or slowly
 * by a tenth at a high rate. Pretraining gains most if it orthogonalizes early, so a fast start needs less distance. */
#define PRETRAINING_DISTANCE 0.3
#define FAST_DISTANCE 0.2
#define FAST_STEPS 24.0
#define STRAIGHT_STEPS 8.0 /* The inner momentum keeps its direction for about so long. */
/* Fine-tuning gets the whole gain where two learners' pushes have this cosine. At a well-tuned rate it is about 0.2. */
#define AGREEMENT_FULL 0.4

static double horizon_of(const struct sy_momentum_round *round)
{
    return fmin(HORIZON_FIRST + HORIZON_SHARE * round->elapsed_steps, HORIZON_MAX);
}

static double fade_share(const struct sy_momentum_round *round)
{
    double step_share = round->progress / fmax(round->elapsed_steps, 1);
    return step_share > 0 ? fmin(FADE_HORIZONS * horizon_of(round) * step_share, FADE_SHARE) : FADE_SHARE;
}

struct sy_momentum sy_momentum_schedule(const struct sy_momentum_round *round)
{
    double later = fmax(2 * round->steps / (round->steps + GAIN_INTERVAL), 1);
    double gain = 1 + (later - 1) * fmin(fmax(round->elapsed_steps, 0) / GAIN_STEPS, 1);
    double strength = round->capable * (1 - round->restraint) * fmin((double)round->merges / RAMP_MERGES, 1) *
                      fmin(fmax(1 - round->progress, 0) / fade_share(round), 1);
    double horizon = horizon_of(round);
    return (struct sy_momentum){
        .boost = strength / (1 + round->elapsed_steps / BOOST_STEPS),
        .gain = strength * gain,
        .decay = fmax(exp(-round->steps / horizon), DECAY_MIN),
        .slow_decay = fmax(exp(-round->steps / fmin(4 * horizon, horizon + SLOW_HORIZON_MORE)), SLOW_DECAY_MIN),
        .raw = fmax(round->capable - round->orthogonal, 0)};
}

/* The mean cosine between two pushes. A single push is no evidence of agreement. */
static double agreement(struct sy_spread spread)
{
    return fmax(spread.learners / (spread.ratio * spread.ratio) - 1, 0) / fmax(spread.learners - 1, 1);
}

/* Tapes depend on this function, so a change to it is a new merge rule.
 *
 * Matrices that are not orthogonalized keep the pushes' own L2 norm, as with radial-directional averaging. They get the
 * gain only as far as the learners agree, because it would otherwise amplify noise. */
struct sy_momentum sy_momentum_fit(struct sy_momentum round, struct sy_spread spread, bool is_matrix)
{
    double ratio = fmin(spread.ratio, sqrt(LEARNERS_MAX));
    struct sy_momentum step = round;
    step.boost *= sqrt(ratio) - 1;
    step.gain *= ratio;
    double slow_decay = round.slow_decay > 0 ? round.slow_decay : sqrt(sqrt(round.decay));
    step.decay += (is_matrix ? round.raw : 1) * (slow_decay - round.decay);
    if (is_matrix) {
        double trust = fmin(agreement(spread) / AGREEMENT_FULL, 1);
        step.gain *= 1 - round.raw * (1 - trust * trust);
        step.boost = fmax(step.boost, round.raw * (ratio - 1));
    }
    return step;
}

/* Training is taken for a random walk, which needs no copy of the initial weights. Its strides are the pushes, or
 * several of them if they are short. */
bool sy_momentum_is_pretraining(struct sy_squares squares, double steps, double interval)
{
    if (squares.trained > 0 && steps < SY_TRAINED_STEPS) {
        return false;
    }
    double distance = fmin(FAST_DISTANCE * sqrt(fmax(steps / FAST_STEPS, 1)), PRETRAINING_DISTANCE);
    return squares.pushes * steps / interval * fmax(STRAIGHT_STEPS / interval, 1) >
           distance * distance * squares.matrices;
}
