/* sy_losses: follows the validation and the training loss, and notices when the model gets worse instead of better. */
#ifndef DL_SYNCER_CORE_LOSSES_H
#define DL_SYNCER_CORE_LOSSES_H

#include "syncer/core/claims.h"

struct sy_trend {
    bool is_known, diverges;
    double best, last;
};

struct sy_losses {
    const struct sy_claims *claims;
    struct sy_trend validation, training;
    uint64_t merges;
    double training_mean;
    bool evaluated;
    struct dl_wire_evaluation first_evaluation, last_evaluation;
};

void sy_losses_evaluated(struct sy_losses *losses, uint32_t m, const struct dl_wire_evaluation *evaluation);
void sy_losses_merged(struct sy_losses *losses);
void sy_losses_text(const struct sy_losses *losses, char *text, size_t size); /* Empty: all is well. */

#endif
