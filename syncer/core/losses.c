/* Trends of the losses (losses.h). The log has a line when a divergence begins and ends. */
#include "syncer/core/losses.h"

#include <stdio.h>

#include "common/mem.h"

#define WORSE 1.5 /* A loss of this many times the best one is no noise. */
#define RECOVERED 1.2
#define LOSS_NOISE 0.1 /* Near a loss of zero, a ratio says little. */
#define MEAN_OVER 16.0 /* Merges, for the training loss, which varies from step to step. */
#define MERGES_MIN 64
/* An evaluation this many times below the learners' loss is not of their model. It would make its checkpoint the best
 * there is, and all others bad. */
#define EVALUATION_SHARE 4

static void follow(struct sy_queue *queue, struct sy_trend *trend, double loss, const char *what)
{
    trend->last = loss;
    trend->best = trend->is_known && trend->best <= loss ? trend->best : loss;
    trend->is_known = true;
    bool is_worse = !(loss <= WORSE * trend->best + LOSS_NOISE);
    if (is_worse && !trend->diverges) {
        trend->diverges = true;
        sy_queue_note(queue, true,
                      "the model gets worse: %s=%.4f best=%.4f: go back to a checkpoint, or look for the cause first",
                      what, loss, trend->best);
    } else if (trend->diverges && loss <= RECOVERED * trend->best) {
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

void sy_losses_merged(struct sy_losses *losses)
{
    double loss = sy_typical_loss(losses->claims->reports);
    if (!isfinite(loss)) {
        return;
    }
    losses->merges++;
    losses->training_mean += fmax(1.0 / (double)losses->merges, 1 / MEAN_OVER) * (loss - losses->training_mean);
    if (losses->merges >= MERGES_MIN) {
        follow(losses->claims->shard->queue, &losses->training, losses->training_mean, "training_loss");
    }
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
