/* Deletes pods, and frees those with a volume from nodes that are shut down.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_DELETION_H
#define OP_CONTROLLER_DELETION_H

#include "operator/controller/cache.h"
#include "operator/controller/context.h"
#include "operator/controller/job.h"
#include "operator/controller/turn.h"

/* `is_stuck`: it would not heed a signal, so it gets no time to end in order. */
void op_deletion_ask(struct op_controller *c, struct op_job *job, struct op_held_pod *pod, bool is_stuck);
/* Force-deletes a syncer or an export pod if its node is shut down. */
void op_deletion_free_stranded(struct turn *t, struct op_held_pod *held);
/* Sets `t->problem` and returns true if such a pod is on a node that does not respond. */
bool op_deletion_note_stranded(struct turn *t, const struct op_held_pod *held);

#endif
