/* The initial weights: one learner's parameters become version 1. */
#ifndef DL_SYNCER_CORE_SEED_H
#define DL_SYNCER_CORE_SEED_H

#include "syncer/core/state.h"

void sy_seed_run(struct sy_core *core); /* After every event. */
void sy_seed_received(struct sy_core *core, uint32_t local);
void sy_seed_stored(struct sy_core *core, uint32_t local);
void sy_seed_left(struct sy_core *core, uint32_t m); /* Does nothing unless `m` is the seeder. */
int64_t sy_seed_deadline(const struct sy_core *core);

#endif
