/* The spare pods of elastic learners, and the nodes that they keep across a resize.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_SPARES_H
#define OP_CONTROLLER_SPARES_H

#include "operator/controller/job.h"
#include "operator/controller/turn.h"

struct op_job_spares {
    struct op_kept_nodes *kept_nodes; /* A list with at most one entry for each learner id. */
    int64_t due_ns;                   /* Monotonic; no spare pod is created earlier. */
};

/* Adds the spare pods that are ready to the room of their learners. */
void op_spares_add_room(const struct turn *t, struct op_instance *instances, uint32_t count);
/* Whether deleted spares still hold the nodes and quota that a learner's next pods need. */
bool op_spares_are_leaving(const struct turn *t);
/* Records the nodes of an elastic learner whose pods are about to be deleted. */
void op_spares_keep_nodes(struct turn *t, const struct op_change *change);
/* The node that this pod should prefer, borrowed until the job's next turn; NULL: none. */
const char *op_spares_kept_node(const struct turn *t, const struct op_pod_id *pod);
void op_spares_release(struct op_job *job);
/* Creates and deletes spare pods as the plan says. */
void op_spares_keep(struct turn *t);

#endif
