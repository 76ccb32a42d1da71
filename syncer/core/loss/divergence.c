/* Follows the training loss and the weights' norm over merges (divergence.h). */
#include "syncer/core/loss/divergence.h"

#include <math.h>

#define AVERAGE_MERGES 16.0 /* The training loss varies from step to step. */
#define AVERAGE_SYNCS_MAX 8.0
#define SETTLE_SYNCS 4.0   /* Before that, the average is too noisy for a reference. */
#define RESTRAIN_SYNCS 4.0 /* From the full step to the plain one. */
#define ACCEPT_SYNCS 32.0  /* A rise that lasts so long is accepted, and the full step takes as long to return. */
#define GROWTH_MAX 3.0
#define COLLAPSE_SYNCS 8.0 /* The restraint has then had time to act. */
#define TRIAL_SYNCS 16.0
#define HOPEFUL_SHARE 0.02 /* A diverged model that steadily improves so much in half a trial gets another. */

/* The average lags, so the newest loss must be good, too. */
static bool is_near(const struct sy_divergence *state, const struct sy_divergence_merge *merge, double than)
{
    return dl_loss_is(fmax(state->loss, merge->loss), DL_LOSS_NEAR, than);
}

bool sy_divergence_has_collapsed(const struct sy_divergence *state)
{
    return state->risen_syncs >= COLLAPSE_SYNCS;
}

bool sy_divergence_is_ruined(const struct sy_divergence *state)
{
    return sy_divergence_has_collapsed(state) && dl_loss_is_bad(state->usual, state->first_loss);
}

/* Learners repair some of the damage between two merges, so the loss of a diverged model can dip below the first. */
static bool has_exploded(const struct sy_divergence *state)
{
    double halfway_back = fmin(state->first_loss, (state->first_loss + state->reference) / 2);
    return state->growth >= GROWTH_MAX && state->loss > (state->plain_syncs > 0 ? halfway_back : state->first_loss);
}

bool sy_divergence_is_plain(const struct sy_divergence *state)
{
    return has_exploded(state) && state->loss > -state->reference; /* As for a collapse in follow_best. */
}

/* A divergence may follow a rise that was intended, and then only needs to be undone itself. */
uint64_t sy_divergence_good_tokens(const struct sy_divergence *state)
{
    return (uint64_t)fmax(state->proven_tokens, sy_divergence_is_plain(state) ? state->good_tokens : 0);
}

/* A rise that was accepted since the last evaluation was not intended after all. */
void sy_divergence_on_worse_validation(struct sy_divergence *state, uint64_t sound_tokens)
{
    if (dl_loss_is_bad(state->reference, state->best)) {
        state->good_tokens = fmin(state->good_tokens, (double)sound_tokens);
    }
}

bool sy_divergence_is_hopeless(const struct sy_divergence *state, uint32_t fragments, struct sy_divergence_trial *trial)
{
    trial->syncs = sy_divergence_is_plain(state) ? trial->syncs + 1.0 / fragments : 0;
    if (trial->syncs <= TRIAL_SYNCS / 2) {
        trial->halfway_loss = trial->lowest_loss = state->loss;
        trial->has_relapsed = false;
    }
    double margin = HOPEFUL_SHARE * fabs(trial->halfway_loss);
    trial->lowest_loss = fmin(trial->lowest_loss, state->loss);
    trial->has_relapsed = trial->has_relapsed || state->loss > trial->lowest_loss + margin;
    if (trial->syncs >= TRIAL_SYNCS && !trial->has_relapsed && state->loss < trial->halfway_loss - margin) {
        trial->syncs = 0;
    }
    return trial->syncs >= TRIAL_SYNCS;
}

static void follow_best(struct sy_divergence *state, const struct sy_divergence_merge *merge, double step)
{
    if (state->revision == 0 || state->syncs <= SETTLE_SYNCS) {
        state->best = state->usual = state->reference;
    } else if (state->revision != merge->revision) {
        state->rebase_syncs = state->syncs + 2 * AVERAGE_SYNCS_MAX;
    }
    state->revision = merge->revision;
    state->best = state->syncs < state->rebase_syncs ? state->loss : fmin(state->best, state->loss);
    state->usual = fmin(state->loss, state->usual + (state->loss - state->usual) * step / ACCEPT_SYNCS);
    /* A policy loss dips below zero, and returns as the policy improves. So it must end up well above zero. */
    double best = state->best < 0 ? fmax(state->first_loss, -state->best) : state->best;
    bool has_risen =
        state->risen_syncs > 0 ? !dl_loss_is(state->loss, DL_LOSS_RECOVERED, best) : dl_loss_is_bad(state->loss, best);
    state->risen_syncs = has_risen ? state->risen_syncs + step : 0;
    if (!has_risen && is_near(state, merge, state->usual)) {
        state->proven_tokens = fmax(state->proven_tokens, (double)merge->tried_tokens);
    }
}

void sy_divergence_observe(struct sy_divergence *state, const struct sy_divergence_merge *merge)
{
    double step = 1.0 / merge->fragments;
    state->syncs += step;
    double share = fmax(step / state->syncs, fmax(1 / AVERAGE_MERGES, step / AVERAGE_SYNCS_MAX));
    state->loss += share * (merge->loss - state->loss);
    state->first_loss = state->syncs <= 1 ? state->loss : state->first_loss;
    /* Even the first rounds can diverge, and must then not raise the reference. */
    bool is_settling = state->syncs <= SETTLE_SYNCS && !dl_loss_is_bad(state->loss, state->first_loss);
    state->reference = is_settling ? state->loss : fmin(state->reference, state->loss);
    bool is_high = dl_loss_is_bad(state->loss, state->reference);
    state->high_syncs = is_high ? state->high_syncs + step : 0;
    state->growth = is_high && state->good_norm > 0 ? fmax(state->growth, merge->norm / state->good_norm) : 0;
    state->restraint = fmin(fmax(state->restraint + step / (is_high ? RESTRAIN_SYNCS : -ACCEPT_SYNCS), 0), 1);
    state->plain_syncs = has_exploded(state) ? state->plain_syncs + step : 0;
    if (state->high_syncs >= ACCEPT_SYNCS && state->plain_syncs == 0) {
        state->reference = state->loss;
    }
    if (is_near(state, merge, state->reference)) {
        /* A slow divergence is accepted step by step, so only the validation loss tells it from an intended rise. */
        state->good_tokens = merge->is_validation_worse ? state->good_tokens : (double)merge->tokens;
        state->good_norm = merge->norm;
    }
    state->good_norm = state->good_norm > 0 ? state->good_norm : merge->norm;
    follow_best(state, merge, step);
}
