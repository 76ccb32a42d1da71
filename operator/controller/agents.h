/* Resizes elastic learners in place: polls the agents in their pods, and tells those that stay to stop their trainer.
 * assign.c then assigns the idle pods to the next incarnation. A pod whose agent does not answer is replaced instead.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_AGENTS_H
#define OP_CONTROLLER_AGENTS_H

#include "operator/controller/turn.h"

/* Whether the pod's node seems to be gone, although Kubernetes may not say so yet. */
bool op_agents_is_silent(const struct turn *t, const struct op_held_pod *held);
/* Whether the pod was given to a later incarnation than the watch shows. */
bool op_agents_is_reassigned(const struct op_held_pod *held);
/* Whether the pod can be given to its learner's next incarnation now. */
bool op_agents_is_free(const struct turn *t, const struct op_held_pod *held);
/* For a pod whose incarnation is over: stops its trainer. False: the pod has to be deleted instead. */
bool op_agents_release(struct turn *t, struct op_held_pod *held, bool is_stuck);
/* Polls the agents, and deletes the released pods that will not be used again. Call it after the plan's starts. */
void op_agents_keep(struct turn *t);

#endif
