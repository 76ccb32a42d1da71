/* Collects the unmerged work of a learner that is about to leave, and has it merged after the learner is gone.
 *
 * The learner reports `is_leaving` and takes no further step. Each of its fragments is pulled once more, whether or not
 * a round is open. Those pushes wait for the next rounds like any late push, so the other learners notice nothing. */
#ifndef DL_SYNCER_CORE_FLUSH_H
#define DL_SYNCER_CORE_FLUSH_H

#include "syncer/core/state.h"

/* Pulls leaving learners, and opens the rounds that nobody else would. Call before sy_rounds_check. */
void sy_flush_run(struct sy_core *core);

#endif
