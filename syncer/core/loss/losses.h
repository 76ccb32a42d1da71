/* sy_losses: follows the validation and the training loss, and notices when the model gets worse instead of better. */
#ifndef DL_SYNCER_CORE_LOSSES_H
#define DL_SYNCER_CORE_LOSSES_H

#include "syncer/core/budget/count.h"
#include "syncer/core/loss/nans.h"

struct sy_trend {
    bool is_known;
    uint32_t worse; /* Evaluations since it rose far above the best; 0: it has not, or has come back. */
    double best, last;
};

struct sy_losses {
    const struct sy_claims *claims;
    const struct sy_count *count;
    struct sy_trend validation;
    uint64_t merges;
    uint64_t sync_tokens[2]; /* The job's tokens when the last sync ended, and the one before. */
    bool evaluated;
    struct dl_wire_evaluation first_evaluation, last_evaluation;
    struct sy_divergence divergence;
    struct sy_divergence_trial trial;
    struct sy_nans nans;
    bool is_hopeless;                  /* The trial is over. */
    bool is_restrained, has_collapsed; /* As the log has last said. */
    char good_checkpoint[SY_CORE_CHECKPOINT_MAX];
    bool is_good_outdated; /* A learner was blamed since it was set, which may date the damage earlier. */
    bool is_good_unknown;  /* The bucket may have a good checkpoint, but has not been listed yet. */
    bool is_blame_untold;  /* The log has yet to name that learner. */
};

void sy_losses_evaluated(struct sy_losses *losses, uint32_t m, const struct dl_wire_evaluation *evaluation);
void sy_losses_merged(struct sy_losses *losses);

bool sy_losses_have_diverged(const struct sy_losses *losses);
bool sy_losses_have_collapsed(const struct sy_losses *losses);  /* The model has been far worse than before for long. */
uint64_t sy_losses_good_tokens(const struct sy_losses *losses); /* The checkpoint to go back to has at most so many. */
void sy_losses_text(const struct sy_losses *losses, char *text, size_t size); /* Empty: all is well. */

bool sy_losses_spoil_result(const struct sy_losses *losses); /* A job that ends now has failed. */
bool sy_losses_are_hopeless(const struct sy_losses *losses); /* More training would not change that. */
void sy_losses_failure_text(const struct sy_losses *losses, char *text, size_t size);

#endif
