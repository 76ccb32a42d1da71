/* sy_pace: when the next round is due.
 *
 * Each learner has a credit: the inner steps that it has taken, less those that opened rounds used up. A round is due
 * when K credits reach the steps between two rounds, H / fragments, and takes that number from every credit. So the
 * K-th fastest learner sets the pace. Credits are bounded both ways: a slow learner's debt stays small, so that it can
 * take over the pace when the fast ones leave, and at most H is saved, which is every fragment once. */
#ifndef DL_SYNCER_CORE_PACE_H
#define DL_SYNCER_CORE_PACE_H

#include "syncer/core/trust/idleness.h"

struct sy_credit {
    int64_t steps;
    bool awaits_pull; /* The learner stands at its boundary until it is pulled. */
};

struct sy_pace {
    const struct sy_roster *roster;
    const struct sy_links *links;
    const struct sy_idleness *idleness;
    struct sy_credit *members;
    uint64_t index; /* Rounds opened by pace, modulo the fragments. */
};

void sy_pace_advance(struct sy_pace *pace, uint32_t m, uint64_t steps);
void sy_pace_set_waiting(struct sy_pace *pace, uint32_t m, bool awaits_pull);
void sy_pace_clear(struct sy_pace *pace, uint32_t m);
void sy_pace_restart(struct sy_pace *pace); /* The steady rounds begin. */
/* Call when learners leave or the quorum changes: forgives debts until a quorum is out of debt. */
void sy_pace_forgive(struct sy_pace *pace);
int64_t sy_pace_due_steps(const struct sy_pace *pace); /* Between the last round and the next. */
bool sy_pace_is_due(const struct sy_pace *pace, uint32_t need);
void sy_pace_spend(struct sy_pace *pace); /* A round opens. */
/* A syncer that `is_behind` saves credit for the next round only, or it would catch up with a burst of pushes. */
void sy_pace_cap(struct sy_pace *pace, bool is_behind);

#endif
