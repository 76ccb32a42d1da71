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
    bool evaluated;
    struct dl_wire_evaluation first_evaluation, last_evaluation;
    struct sy_divergence divergence;
    bool is_restrained; /* The log has said that the outer step is the plain one. */
    char good_checkpoint[64];
};

void sy_losses_evaluated(struct sy_losses *losses, uint32_t m, const struct dl_wire_evaluation *evaluation);
void sy_losses_merged(struct sy_losses *losses);
void sy_losses_text(const struct sy_losses *losses, char *text, size_t size); /* Empty: all is well. */
bool sy_losses_have_diverged(const struct sy_losses *losses);
void sy_losses_divergence_text(const struct sy_losses *losses, char *text, size_t size);

#endif
