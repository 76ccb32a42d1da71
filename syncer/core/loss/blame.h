/* Puts the learners' losses before sy_cross_check once a sync, and tells the owner whom it blames. */
#ifndef DL_SYNCER_CORE_BLAME_H
#define DL_SYNCER_CORE_BLAME_H

#include "syncer/core/state.h"

void sy_blame_start(struct sy_core *core); /* At the first event. */
void sy_blame_run(struct sy_core *core);   /* When a round has closed, and its weights are counted. */
/* Whether the owner is told of a blame. That waits for the checkpoints' new verdicts, since the remedy names one. */
bool sy_blame_is_shown(const struct sy_core *core);
/* Names the learners that pull the model away, or did, and the remedy. Returns false if there are none. */
bool sy_blame_text(const struct sy_core *core, char *text, size_t size);

#endif
