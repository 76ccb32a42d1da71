/* Starts an elastic learner's next incarnation on the pods that stay from its last one (agents.h).
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_ASSIGN_H
#define OP_CONTROLLER_ASSIGN_H

#include "operator/controller/turn.h"

/* Gives the learner's free pods the first ranks, in their old order, and then creates the missing pods. False: no pod
 * stays, so op_start has to create them all. */
bool op_assign(struct turn *t, const struct op_change *change);

#endif
