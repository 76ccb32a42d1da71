/* Trends of the losses (losses.h). The log has a line when a divergence begins and ends. */
#include "syncer/core/loss/losses.h"

#include <stdio.h>

#include "common/mem.h"

#define COLLAPSE_EVALUATIONS 2
/* An evaluation this many times below the learners' loss is not of their model. It would make its checkpoint the best
 * there is, and all others bad. */
#define EVALUATION_SHARE 4

static void follow_validation(struct sy_queue *queue, struct sy_trend *trend, double loss)
{
    trend->last = loss;
    trend->best = trend->is_known && trend->best <= loss ? trend->best : loss;
    trend->is_known = true;
    bool was_worse = trend->worse > 0;
    bool is_worse = was_worse ? !dl_loss_is(loss, DL_LOSS_RECOVERED, trend->best) : dl_loss_is_bad(loss, trend->best);
    trend->worse = is_worse ? trend->worse + 1 : 0;
    if (is_worse != was_worse) {
        sy_queue_note(queue, is_worse, "the model %s: validation_loss=%.4f best=%.4f",
                      is_worse ? "gets worse" : "is as good as before", loss, trend->best);
    }
}

void sy_losses_evaluated(struct sy_losses *losses, uint32_t m, const struct dl_wire_evaluation *evaluation)
{
    struct sy_queue *queue = losses->claims->shard->queue;
    double loss = evaluation->loss, seen = sy_typical_loss(losses->claims->reports);
    unsigned long long round = evaluation->round;
    if (isfinite(loss) && seen > 0 && loss < seen / EVALUATION_SHARE) {
        sy_queue_note(queue, true, "evaluation ignored member=%u loss=%f round=%llu: learners see a loss of %f", m,
                      loss, round, seen);
        return;
    }
    if (isfinite(loss) || losses->validation.is_known) {
        follow_validation(queue, &losses->validation, isfinite(loss) ? loss : INFINITY);
    }
    if (losses->validation.worse == 1) {
        sy_divergence_on_worse_validation(&losses->divergence, losses->last_evaluation.tokens);
    }
    if (!isfinite(loss)) {
        sy_queue_note(queue, true, "evaluation ignored member=%u loss=%f round=%llu: not a number", m, loss, round);
        return;
    }
    losses->first_evaluation = losses->evaluated ? losses->first_evaluation : *evaluation;
    losses->evaluated = true;
    losses->last_evaluation = *evaluation;
    if (losses->divergence.risen_syncs > 0) { /* Whatever the evaluator says, this is no model to go back to. */
        losses->last_evaluation.loss = fmax(loss, losses->divergence.loss);
    }
    /* It cannot have measured a model that is still to be trained. Checkpoints are judged by this number. */
    losses->last_evaluation.tokens = DL_MIN(evaluation->tokens, losses->claims->tokens);
    sy_queue_note(queue, false, "evaluated loss=%.6f round=%llu tokens=%llu", loss, round,
                  (unsigned long long)evaluation->tokens);
}

static void tell_restraint(struct sy_losses *losses)
{
    const struct sy_shard *shard = losses->claims->shard;
    const struct sy_divergence *state = &losses->divergence;
    if (shard->spec->sync.rule < DL_RULE_ORTHOGONAL || state->restraint != (losses->is_restrained ? 0 : 1)) {
        return;
    }
    losses->is_restrained = !losses->is_restrained;
    sy_queue_note(shard->queue, losses->is_restrained, "%s: training_loss=%.4f reference=%.4f",
                  losses->is_restrained ? "the training loss keeps rising, so the outer momentum is off for now"
                                        : "the outer momentum is back",
                  state->loss, state->reference);
}

static void tell_collapse(struct sy_losses *losses)
{
    const struct sy_divergence *state = &losses->divergence;
    if (sy_divergence_has_collapsed(state) != losses->has_collapsed) {
        losses->has_collapsed = !losses->has_collapsed;
        sy_queue_note(losses->claims->shard->queue, losses->has_collapsed, "the model %s: training_loss=%.4f best=%.4f",
                      losses->has_collapsed ? "gets worse" : "is as good as before", state->loss, state->best);
    }
}

/* A loss tells of the weights of a sync or two ago, since merges take that long to reach the learners and come back. */
static uint64_t tried_tokens(struct sy_losses *losses)
{
    if (++losses->merges % losses->claims->shard->fragment_count == 0) {
        losses->sync_tokens[1] = losses->sync_tokens[0];
        losses->sync_tokens[0] = sy_count_held(losses->count);
    }
    bool is_in_doubt = losses->validation.worse > 0 || losses->nans.any_has_failed ||
                       sy_cross_check_questions_model(&losses->claims->roster->guard->cross_check);
    return is_in_doubt ? 0 : losses->sync_tokens[1];
}

void sy_losses_merged(struct sy_losses *losses)
{
    const struct sy_shard *shard = losses->claims->shard;
    struct sy_divergence *state = &losses->divergence;
    const struct sy_divergence_merge merge = {.loss = sy_typical_loss(losses->claims->reports),
                                              .norm = sqrt(sy_shard_squares(shard).weights),
                                              .tokens = sy_count_held(losses->count),
                                              .tried_tokens = tried_tokens(losses),
                                              .fragments = shard->fragment_count,
                                              .revision = shard->spec->training.data.revision,
                                              .is_validation_worse = losses->validation.worse > 0};
    if (isfinite(merge.loss)) {
        sy_divergence_observe(state, &merge);
        losses->is_hopeless = sy_divergence_is_hopeless(state, merge.fragments, &losses->trial);
        tell_restraint(losses);
        tell_collapse(losses);
    } else if (state->syncs == 0) { /* The script reports no loss, so finite pushes are all that speaks for it. */
        state->proven_tokens = fmax(state->proven_tokens, (double)merge.tried_tokens);
    }
}

bool sy_losses_have_diverged(const struct sy_losses *losses)
{
    return sy_divergence_is_plain(&losses->divergence);
}

bool sy_losses_have_collapsed(const struct sy_losses *losses)
{
    return sy_divergence_has_collapsed(&losses->divergence) || losses->validation.worse >= COLLAPSE_EVALUATIONS;
}

uint64_t sy_losses_good_tokens(const struct sy_losses *losses)
{
    const struct sy_cross_check *check = &losses->claims->roster->guard->cross_check;
    uint64_t tokens = sy_divergence_good_tokens(&losses->divergence);
    return sy_cross_check_blames(check) ? DL_MIN(tokens, check->good_tokens) : tokens;
}

/* Followed by the checkpoint's id, which may be empty. */
static const char *way_back(const struct sy_losses *losses)
{
    return losses->is_good_unknown           ? "roll back to `good` if the bucket has it"
           : losses->good_checkpoint[0] != 0 ? "roll back to checkpoint "
                                             : "start again: no checkpoint is older";
}

void sy_losses_text(const struct sy_losses *losses, char *text, size_t size)
{
    const struct sy_trend *validation = &losses->validation;
    bool is_validation = validation->worse > 0;
    text[0] = 0;
    if (is_validation || sy_divergence_has_collapsed(&losses->divergence)) {
        snprintf(text, size, "the model gets worse: %s loss %.3g, it was %.3g. Unless that is intended, %s%s",
                 is_validation ? "validation" : "training", is_validation ? validation->last : losses->divergence.loss,
                 is_validation ? validation->best : losses->divergence.best,
                 losses->good_checkpoint[0] != 0 ? way_back(losses) : "check the learning rate and the data",
                 losses->good_checkpoint);
    }
}

static bool is_evaluated_as_nan(const struct sy_losses *losses)
{
    return losses->validation.is_known && !isfinite(losses->validation.last);
}

bool sy_losses_spoil_result(const struct sy_losses *losses)
{
    return sy_losses_have_diverged(losses) || is_evaluated_as_nan(losses) || sy_nans_spoil_result(&losses->nans);
}

bool sy_losses_are_hopeless(const struct sy_losses *losses)
{
    return losses->is_hopeless || sy_nans_are_hopeless(&losses->nans);
}

void sy_losses_failure_text(const struct sy_losses *losses, char *text, size_t size)
{
    const struct sy_divergence *state = &losses->divergence;
    if (sy_losses_have_diverged(losses)) {
        snprintf(text, size,
                 "the model has diverged: training loss %.3g, it was %.3g. Lower the learning rate, and %s%s",
                 state->loss, state->reference, way_back(losses), losses->good_checkpoint);
        return;
    }
    snprintf(
        text, size, "the model gives NaN: %s. %s, and %s%s",
        losses->nans.all_have_failed ? "every learner's pushes are rejected" : "its validation loss is not finite",
        state->risen_syncs > 0
            ? "The loss rose before, so lower the learning rate"
            : "A merge may have moved a weight out of its valid range. Pass bounds= to the Learner, or clip gradients",
        way_back(losses), losses->good_checkpoint);
}
