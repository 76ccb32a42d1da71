/* The schedule of the outer momentum (momentum.h). The constants come from tests/experiment/simulator.py. */
#include "syncer/merge/momentum.h"

#include <math.h>

/* AdamW divides by the gradient noise of one learner, which is sqrt(M) times that of all M together. So the mean of M
 * pushes is about sqrt(M) times shorter than data-parallel training's step, and the gain grows accordingly. */
#define GAIN_FIRST 1.25
#define GAIN_LATER 1.65
#define GAIN_STEPS 2000.0
/* DL_RULE_MEASURED multiplies weight decay by the gain, so its long runs need less of it. */
#define MEASURED_GAIN 1.3
#define MEASURED_GAIN_LATER 0.9
#define MEASURED_GAIN_FROM 1000.0 /* It falls over GAIN_STEPS from this step on. */
#define LEARNERS_MAX 16.0         /* More learners were not tried, and raise the gain no further. */
/* With DL_RULE_FAITHFUL the gain equals the spread up to this interval. An outer gradient grows more slowly than its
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
#define FADE_SHARE 0.4        /* Over this last share of the budget, the step fades to the plain mean. */
#define FADE_HORIZONS 5.0     /* With DL_RULE_FAITHFUL it takes at most so many of the momentum's time constants. */
#define UNSCALED_STEPS 1600.0 /* Runs up to this length keep their learning rate. */
#define STEP_SCALE_MIN 0.4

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

/* Goes from `first` to `later` in GAIN_STEPS. */
static double gain_after(double steps, double first, double later)
{
    return first + (later - first) * fmin(fmax(steps, 0) / GAIN_STEPS, 1);
}

static double fade_share(const struct sy_momentum_round *round)
{
    double step_share = round->progress / fmax(round->elapsed_steps, 1);
    return round->is_faithful && step_share > 0 ? fmin(FADE_HORIZONS * horizon_of(round) * step_share, FADE_SHARE)
                                                : FADE_SHARE;
}

/* The schedule of both rules, for a spread of 1 and with the given share of its strength. */
static struct sy_momentum schedule(const struct sy_momentum_round *round, double share, double gain)
{
    double strength = share * fmin((double)round->merges / RAMP_MERGES, 1) *
                      fmin(fmax(1 - round->progress, 0) / fade_share(round), 1);
    return (struct sy_momentum){.boost = strength / (1 + round->elapsed_steps / BOOST_STEPS),
                                .gain = strength * gain,
                                .decay = fmax(exp(-round->steps / horizon_of(round)), DECAY_MIN)};
}

static struct sy_momentum with_spread(struct sy_momentum step, double spread)
{
    step.boost *= sqrt(spread) - 1;
    step.gain *= spread;
    return step;
}

struct sy_momentum sy_momentum_schedule(const struct sy_momentum_round *round)
{
    double gain = gain_after(round->elapsed_steps, GAIN_FIRST, GAIN_LATER);
    struct sy_momentum step =
        with_spread(schedule(round, round->orthogonal, gain), sqrt(fmin(fmax(round->learners, 1), LEARNERS_MAX)));
    step.gain /= round->step_scale;
    return step;
}

struct sy_momentum sy_momentum_schedule_measured(const struct sy_momentum_round *round)
{
    double gain = round->is_faithful
                      ? gain_after(round->elapsed_steps, 1, fmax(2 * round->steps / (round->steps + GAIN_INTERVAL), 1))
                      : gain_after(round->elapsed_steps - MEASURED_GAIN_FROM, MEASURED_GAIN, MEASURED_GAIN_LATER);
    struct sy_momentum step = schedule(round, round->capable * (1 - round->restraint), gain);
    double horizon = horizon_of(round);
    step.slow_decay = fmax(exp(-round->steps / fmin(4 * horizon, horizon + SLOW_HORIZON_MORE)), SLOW_DECAY_MIN);
    step.raw = fmax(round->capable - round->orthogonal, 0);
    return step;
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
    struct sy_momentum step = with_spread(round, ratio);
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

uint8_t sy_step_scale_percent(double run_steps)
{
    return (uint8_t)lround(100 * fmax(sqrt(UNSCALED_STEPS / fmax(run_steps, UNSCALED_STEPS)), STEP_SCALE_MIN));
}
