/* Closes rounds once they have their quorum and nobody else is awaited, and counts them when they are committed. */
#ifndef DL_SYNCER_CORE_CLOSING_H
#define DL_SYNCER_CORE_CLOSING_H

#include "syncer/core/state.h"

void sy_rounds_check(struct sy_core *core); /* After every event. */
/* Gives the round up. What it has received gets `verdict`. */
void sy_round_abandon(struct sy_core *core, uint32_t local, enum dl_verdict verdict);
/* Waits no longer: a round with its quorum is closed, and one without is given up. */
void sy_round_hurry(struct sy_core *core, uint32_t local);
void sy_round_committed(struct sy_core *core, uint32_t local);
void sy_round_broadcast(struct sy_core *core, uint32_t local);

#endif
