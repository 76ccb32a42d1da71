/* sy_divergence: notices that training diverges, restrains the outer step, and judges the final model.
 *
 * A rising loss alone proves nothing: rate restarts, new data, curricula, GANs and reinforcement learning all raise it.
 * So a rise first only takes the outer momentum away. If the loss stays high without it, the momentum was not the
 * cause, and the new level becomes the reference. The model has diverged only if its loss is also above the
 * job's first, and the L2 norm of the weights exploded as the loss rose. It stays diverged until the loss is halfway
 * back from the first one to the reference.
 *
 * A loss that stays far above its best, without such an explosion, is a collapse. It fails no job, but it is reported,
 * and the last checkpoint before it is kept. New data (training.data.revision) sets a new best.
 *
 * Pure; no allocation. Times are counted in syncs: one merge of every fragment. */
#ifndef DL_SYNCER_CORE_DIVERGENCE_H
#define DL_SYNCER_CORE_DIVERGENCE_H

#include <stdbool.h>
#include <stdint.h>

#include "common/loss_levels.h"

struct sy_divergence { /* All zero at first. It is saved with the job's totals. */
    double syncs;      /* That were observed. */
    double loss;       /* A moving average of the training loss. */
    double first_loss;
    double reference;     /* The lowest average since the last rise was accepted. */
    double good_norm;     /* The weights' L2 norm when the loss was last near the reference, */
    double good_tokens;   /* and the job's tokens then, unless the validation loss had risen. */
    double high_syncs;    /* For which the loss has been far above the reference. */
    double growth;        /* The largest norm of that time over good_norm. */
    double restraint;     /* From 0, the full outer step, to 1, the plain step. */
    double best;          /* The lowest average on the current data. */
    double usual;         /* Follows the average down at once, and up slowly. */
    double risen_syncs;   /* Since the loss rose far above the best; 0: it has not, or has come back. */
    double proven_tokens; /* Weights up to these tokens have since trained with a loss near the usual one. */
    double revision;      /* The data's revision; 0: `best` and `usual` are not set yet. */
    double rebase_syncs;  /* Until then the average still moves to the level of new data. */
    double plain_syncs;   /* For which it has plainly diverged. */
};

struct sy_divergence_merge { /* What is known after one merge. */
    double loss;             /* The typical learner's; finite. */
    double norm;             /* 0: unknown. */
    uint64_t tokens;
    uint64_t tried_tokens; /* Learners have trained on the weights up to these tokens; 0: none may count as proven. */
    uint32_t fragments, revision;
    bool is_validation_worse; /* The validation loss is far above its best. */
};

struct sy_divergence_trial { /* The time that a diverged model gets to recover. All zero at first; not saved. */
    double syncs, halfway_loss, lowest_loss;
    bool has_relapsed;
};

void sy_divergence_observe(struct sy_divergence *state, const struct sy_divergence_merge *merge);
/* Call when the validation loss turns far above its best. The evaluation before that was at `sound_tokens`. */
void sy_divergence_on_worse_validation(struct sy_divergence *state, uint64_t sound_tokens);
bool sy_divergence_is_plain(const struct sy_divergence *state); /* The model has plainly diverged. */
bool sy_divergence_has_collapsed(const struct sy_divergence *state);
/* Whether the loss has stayed far above even the job's first for a long time, with or without an explosion. */
bool sy_divergence_is_ruined(const struct sy_divergence *state);
uint64_t sy_divergence_good_tokens(const struct sy_divergence *state); /* The weights trained well up to so many. */
/* Call after each observation. Returns true once the model has plainly diverged for long, and does not improve. */
bool sy_divergence_is_hopeless(const struct sy_divergence *state, uint32_t fragments,
                               struct sy_divergence_trial *trial);

#endif
