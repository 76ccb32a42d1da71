/* sy_steps: the job's one count of steps, which its schedules follow.
 *
 * A learner's own count begins anew when it is replaced, and the tokens of one step change with the number of learners.
 * So whenever work is merged, the count grows by the steps that the round's learners have taken since they last took
 * part in a round, divided by the learners that train at that time. */
#ifndef DL_SYNCER_CORE_STEPS_H
#define DL_SYNCER_CORE_STEPS_H

#include "syncer/core/rounds/rounds.h"
#include "syncer/core/trust/claims.h"

struct sy_steps {
    const struct sy_claims *claims;
    uint64_t *counted; /* By member: its step when it last took part in a round. */
    double merged;
    uint32_t training; /* The learners that trained when the last round closed. */
};

void sy_steps_assign(struct sy_steps *steps, uint32_t m, uint64_t step);   /* A slot gets another incarnation. */
void sy_steps_count(struct sy_steps *steps, const struct sy_round *round); /* The round has closed. */
uint64_t sy_steps_now(const struct sy_steps *steps);                       /* With those that are not merged yet. */

#endif
