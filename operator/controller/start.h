/* Creates the pods of a learner or the evaluator, after the PodGroup that their scheduler needs. An elastic learner
 * first takes over the pods that stay from its last incarnation (agents.h).
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_START_H
#define OP_CONTROLLER_START_H

#include "operator/controller/turn.h"

/* Starts a learner or the evaluator. Some schedulers want to know first which pods belong together. */
void op_start(struct turn *t, const struct op_change *change);

#endif
