/* Follows the training loss and the weights' norm over merges (divergence.h). */
#include "syncer/core/divergence.h"

#include <math.h>

#define FAR_SHARE 0.5
#define NEAR_SHARE 0.1
#define LOSS_NOISE 0.1      /* Near a loss of zero, a ratio says little. */
#define AVERAGE_MERGES 16.0 /* The training loss varies from step to step. */
#define AVERAGE_SYNCS_MAX 8.0
#define SETTLE_SYNCS 4.0   /* Before that, the average is too noisy for a reference. */
#define RESTRAIN_SYNCS 4.0 /* From the full step to the plain one. */
#define ACCEPT_SYNCS 32.0  /* A rise that lasts so long is accepted, and the full step takes as long to return. */
#define GROWTH_MAX 3.0

bool sy_loss_is_far_above(double loss, double than)
{
    return !(loss <= than + FAR_SHARE * fabs(than) + LOSS_NOISE);
}

bool sy_divergence_is_plain(const struct sy_divergence *state)
{
    return state->growth >= GROWTH_MAX && state->loss > state->first_loss;
}

void sy_divergence_observe(struct sy_divergence *state, const struct sy_divergence_merge *merge)
{
    double step = 1.0 / merge->fragments;
    state->syncs += step;
    double share = fmax(step / state->syncs, fmax(1 / AVERAGE_MERGES, step / AVERAGE_SYNCS_MAX));
    state->loss += share * (merge->loss - state->loss);
    state->first_loss = state->syncs <= 1 ? state->loss : state->first_loss;
    /* Even the first rounds can diverge, and must then not raise the reference. */
    bool is_settling = state->syncs <= SETTLE_SYNCS && !sy_loss_is_far_above(state->loss, state->first_loss);
    state->reference = is_settling ? state->loss : fmin(state->reference, state->loss);
    bool is_high = sy_loss_is_far_above(state->loss, state->reference);
    state->high_syncs = is_high ? state->high_syncs + step : 0;
    state->growth = is_high && state->good_norm > 0 ? fmax(state->growth, merge->norm / state->good_norm) : 0;
    state->restraint = fmin(fmax(state->restraint + step / (is_high ? RESTRAIN_SYNCS : -ACCEPT_SYNCS), 0), 1);
    if (state->high_syncs >= ACCEPT_SYNCS && !sy_divergence_is_plain(state)) {
        state->reference = state->loss;
    }
    /* The average lags, so the newest loss must be good, too. */
    double near = state->reference + NEAR_SHARE * fabs(state->reference) + LOSS_NOISE;
    if (state->loss <= near && merge->loss <= near) {
        state->good_tokens = (double)merge->tokens;
        state->good_norm = merge->norm;
    }
    state->good_norm = state->good_norm > 0 ? state->good_norm : merge->norm;
}
