/* Trends of the losses (losses.h). The log has a line when a divergence begins and ends. */
#include "syncer/core/losses.h"

#include <stdio.h>

#include "common/mem.h"

#define RECOVERED_SHARE 0.2
#define MERGES_MIN 64 /* Before the training loss has a trend. */
/* An evaluation this many times below the learners' loss is not of their model. It would make its checkpoint the best
 * there is, and all others bad. */
#define EVALUATION_SHARE 4

static void follow(struct sy_queue *queue, struct sy_trend *trend, double loss, const char *what)
{
    trend->last = loss;
    trend->best = trend->is_known && trend->best <= loss ? trend->best : loss;
    trend->is_known = true;
    bool is_worse = sy_loss_is_far_above(loss, trend->best);
    if (is_worse && !trend->diverges) {
        trend->diverges = true;
        sy_queue_note(queue, true,
                      "the model gets worse: %s=%.4f best=%.4f: go back to a checkpoint, or look for the cause first",
                      what, loss, trend->best);
    } else if (trend->diverges && loss <= trend->best + RECOVERED_SHARE * fabs(trend->best)) {
        trend->diverges = false;
        sy_queue_note(queue, false, "the model is as good as before: %s=%.4f best=%.4f", what, loss, trend->best);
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
        follow(queue, &losses->validation, isfinite(loss) ? loss : INFINITY, "validation_loss");
    }
    if (!isfinite(loss)) {
        sy_queue_note(queue, true, "evaluation ignored member=%u loss=%f round=%llu: not a number", m, loss, round);
        return;
    }
    losses->first_evaluation = losses->evaluated ? losses->first_evaluation : *evaluation;
    losses->evaluated = true;
    losses->last_evaluation = *evaluation;
    if (losses->training.diverges) { /* Whatever the evaluator says, this is no model to go back to. */
        losses->last_evaluation.loss = fmax(loss, losses->training.last);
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
    if (shard->spec->sync.rule < DL_RULE_MEASURED || state->restraint != (losses->is_restrained ? 0 : 1)) {
        return;
    }
    losses->is_restrained = !losses->is_restrained;
    sy_queue_note(shard->queue, losses->is_restrained, "%s: training_loss=%.4f reference=%.4f",
                  losses->is_restrained ? "the training loss keeps rising, so the outer momentum is off for now"
                                        : "the outer momentum is back",
                  state->loss, state->reference);
}

void sy_losses_merged(struct sy_losses *losses)
{
    double loss = sy_typical_loss(losses->claims->reports);
    if (!isfinite(loss)) {
        return;
    }
    const struct sy_shard *shard = losses->claims->shard;
    sy_divergence_observe(&losses->divergence,
                          &(struct sy_divergence_merge){.loss = loss,
                                                        .norm = sqrt(sy_shard_squares(shard).weights),
                                                        .tokens = losses->claims->tokens,
                                                        .fragments = shard->fragment_count});
    tell_restraint(losses);
    if (++losses->merges >= MERGES_MIN) {
        follow(shard->queue, &losses->training, losses->divergence.loss, "training_loss");
    }
}

bool sy_losses_have_diverged(const struct sy_losses *losses)
{
    return sy_divergence_is_plain(&losses->divergence);
}

void sy_losses_divergence_text(const struct sy_losses *losses, char *text, size_t size)
{
    bool has_checkpoint = losses->good_checkpoint[0] != 0;
    snprintf(text, size, "the model has diverged: training loss %.3g, it was %.3g. Lower the learning rate, and %s%s",
             losses->divergence.loss, losses->divergence.reference,
             has_checkpoint ? "roll back to checkpoint " : "start again: no checkpoint is older than the divergence",
             losses->good_checkpoint);
}

void sy_losses_text(const struct sy_losses *losses, char *text, size_t size)
{
    const struct sy_trend *worse = losses->validation.diverges ? &losses->validation : &losses->training;
    text[0] = 0;
    if (worse->diverges) {
        snprintf(text, size, "the model gets worse: %s loss %.3g, it was %.3g",
                 worse == &losses->validation ? "validation" : "training", worse->last, worse->best);
    }
}
