/* Collects a learner's pushes and losses, and judges them (see evidence.h). */
#include "operator/reconcile/evidence.h"

#include <math.h>

#include "common/loss_levels.h"
#include "common/mem.h"

#define INTERVALS 3
#define STEPS_MIN 24 /* Warm-up intervals are short, and a fresh optimizer ramps its rate up over 20 steps. */
#define REFUSED_SHARE 0.25
#define REFUSED_MIN 4u
#define SAMPLES_MIN 8u
#define SAMPLES_MAX 48u  /* Evidence that is still mixed by then is not gross. */
#define REPEAT_STEPS 100 /* The syncers repeat the last loss of a script that reports it only now and then. */

static uint32_t count_losses(const struct op_evidence *evidence)
{
    return DL_MIN(evidence->samples, (uint32_t)OP_EVIDENCE_LOSSES);
}

void op_evidence_observe(struct op_evidence *evidence, uint64_t step, const struct op_delivery *delivery)
{
    bool is_new = delivery->loss != evidence->delivery.loss || isinf(delivery->loss) ||
                  step >= evidence->sampled_step + REPEAT_STEPS;
    if (delivery->has_loss && is_new && step > evidence->step) {
        evidence->losses[evidence->samples++ % OP_EVIDENCE_LOSSES] = (float)delivery->loss;
        evidence->sampled_step = step;
    }
    evidence->delivery = *delivery;
    evidence->first_step = evidence->step != 0 ? DL_MIN(evidence->first_step, step) : step;
    evidence->step = step;
}

double op_evidence_mean_loss(const struct op_evidence *evidence)
{
    double mean = 0;
    for (uint32_t i = 0; i < count_losses(evidence); i++) {
        mean += (double)evidence->losses[i] / count_losses(evidence);
    }
    return mean;
}

static double refused_share(const struct op_delivery *delivery)
{
    return (double)delivery->refused / (double)DL_MAX(delivery->merged + delivery->refused, UINT64_C(1));
}

void op_baseline_add(struct op_baseline *baseline, const struct op_evidence *evidence)
{
    double mean = op_evidence_mean_loss(evidence), highest = 0; /* A healthy policy loss rises from below zero. */
    if (evidence->step - evidence->first_step >= STEPS_MIN) {
        baseline->refused_share = fmax(baseline->refused_share, refused_share(&evidence->delivery));
    }
    if (evidence->samples < SAMPLES_MIN || !isfinite(mean)) {
        return;
    }
    for (uint32_t i = 0; i < count_losses(evidence); i++) {
        highest = fmax(highest, (double)evidence->losses[i]);
    }
    baseline->loss_limit = fmax(baseline->loss_limit, highest + dl_loss_margin(mean, DL_LOSS_TOLERABLE));
    baseline->loss = baseline->has_loss ? fmax(baseline->loss, mean) : mean;
    baseline->has_loss = true;
}

static enum op_verdict judge_pushes(const struct op_delivery *delivery, double usual_share, uint64_t fragments)
{
    if (refused_share(delivery) > fmin(usual_share + REFUSED_SHARE, 1 - REFUSED_SHARE)) {
        return delivery->refused >= DL_MAX(fragments, REFUSED_MIN) ? OP_VERDICT_REFUSED : OP_VERDICT_OPEN;
    }
    return delivery->merged >= INTERVALS * fragments ? OP_VERDICT_GOOD : OP_VERDICT_OPEN;
}

static enum op_verdict judge_loss(const struct op_evidence *evidence, const struct op_baseline *baseline)
{
    uint32_t count = count_losses(evidence), high = 0;
    if (count == 0 || !baseline->has_loss) {
        return OP_VERDICT_GOOD; /* A script need not report its loss. */
    }
    for (uint32_t i = 0; i < count; i++) {
        high += (double)evidence->losses[i] > baseline->loss_limit;
    }
    if (count == OP_EVIDENCE_LOSSES && 4 * high >= 3 * count) {
        return OP_VERDICT_HIGH_LOSS;
    }
    bool is_in_line = count >= SAMPLES_MIN && 4 * high <= count;
    return is_in_line || evidence->samples >= SAMPLES_MAX ? OP_VERDICT_GOOD : OP_VERDICT_OPEN;
}

enum op_verdict op_evidence_judge(const struct op_evidence *evidence, const struct op_baseline *baseline,
                                  uint32_t fragments)
{
    enum op_verdict pushes = OP_VERDICT_GOOD, loss = OP_VERDICT_GOOD;
    if (baseline != NULL) {
        pushes = judge_pushes(&evidence->delivery, baseline->refused_share, DL_MAX(fragments, 1u));
        loss = judge_loss(evidence, baseline);
    }
    if (pushes > OP_VERDICT_GOOD || loss > OP_VERDICT_GOOD) {
        return pushes > OP_VERDICT_GOOD ? pushes : loss;
    }
    bool has_trained = evidence->step - evidence->first_step >= STEPS_MIN;
    return has_trained && pushes == OP_VERDICT_GOOD && loss == OP_VERDICT_GOOD ? OP_VERDICT_GOOD : OP_VERDICT_OPEN;
}
