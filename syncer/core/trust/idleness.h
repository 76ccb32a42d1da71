/* sy_idleness: notices learners whose steps no longer move the weights.
 *
 * An optimizer that skips every step, as a gradient scaler does while gradients are not finite, still reports tokens.
 * Its pushes of zeros would keep their weight and dilute the others, and its tokens would spend the budget.
 *
 * A learner is *still* if its pushes of all fragments together are zero, or far shorter than its own earlier ones. Some
 * frozen layers, or a rate that is merely low, do not make it so. It is *idle* if its pushes are next to zero while
 * another learner moves, since a schedule may drop earlier in a fast learner. Then it has no weight, and its tokens do
 * not count. It is named once that has lasted, unless its pushes have faded away gradually, as they do when the
 * learning rate falls to zero. */
#ifndef DL_SYNCER_CORE_IDLENESS_H
#define DL_SYNCER_CORE_IDLENESS_H

#include "syncer/core/exchange/links.h"

struct sy_push_sizes { /* Sizes are L2 norms over all fragments, divided by the root of the pushes' steps. */
    float *squares;    /* By local fragment: the squared size of its last push; negative: there was none. */
    double size;
    double usual;       /* A running mean of the size, which stands while it is still; 0: it has never moved. */
    uint32_t fading;    /* Pushes that were below half of the usual size, on their way down. */
    uint32_t still;     /* Pushes since it became still; 0: it moves. */
    double still_steps; /* The steps in them. */
    double fallen_from; /* Its loss before that fell to next to nothing, and took its gradient along; 0: it has not. */
    bool is_zero;
    bool is_idle;
    bool is_named; /* It has been still for long, and not because of a schedule. */
};

struct sy_idleness {
    const struct sy_roster *roster;
    const struct sy_links *links;
    struct sy_push_sizes *members;
    bool has_stopped; /* No learner's optimizer steps. */
};

struct sy_idleness_push {
    uint32_t local, steps;
    double norm, first_norm; /* As in sy_candidate. */
    double fallen_from;      /* See sy_cross_check_fallen_from. */
};

void sy_idleness_assign(struct sy_idleness *idleness, uint32_t m);
/* Call once for each push. Returns whether the learner's pushes have become much longer than its earlier ones. */
bool sy_idleness_measure(struct sy_idleness *idleness, uint32_t m, const struct sy_idleness_push *push);
/* Call once a round's pushes are measured. Decides who is idle. `is_training_over`: the budget is spent, so
 * learners may only be waiting for the end. */
void sy_idleness_decide(struct sy_idleness *idleness, bool is_training_over);

static inline bool sy_is_idle(const struct sy_idleness *idleness, uint32_t m)
{
    return idleness->members[m].is_idle;
}

/* Whether a learner has become still so lately that it may yet turn out idle. Beside its pushes,
 * all others look long. */
bool sy_idleness_may_become_idle(const struct sy_idleness *idleness);
/* Whether a learner trains that is not idle. */
bool sy_idleness_has_mover(const struct sy_idleness *idleness);
/* Describes the idle learners that are named. Returns false if there are none. */
bool sy_idleness_idle_text(const struct sy_idleness *idleness, char *text, size_t size);

#endif
