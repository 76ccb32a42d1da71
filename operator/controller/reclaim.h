/* Withdraws scavenged learners for a waiting pod of higher priority, where that pod needs DRA devices. The scheduler
 * preempts nothing for those.
 *
 * The operator picks the node with the cheapest victims, lists that node's pods to see that CPU and memory suffice too,
 * and asks the victims' jobs to give them up. Later waiters share the room that is being made. The operator cannot
 * check all that the scheduler does, such as affinity between pods. So if a pod still waits beside its room, no other
 * node of that zone and model is emptied for it for a while.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_RECLAIM_H
#define OP_CONTROLLER_RECLAIM_H

#include "operator/controller/occupancy.h"
#include "operator/controller/turn.h"
#include "operator/kube/reflector.h"
#include "operator/render/objects.h"

#define OP_RECLAIM_KEY "reclaim" /* In the queue of jobs. No job's key lacks a slash. */

struct op_reclaim {
    struct op_map waiters;       /* By "namespace/name". */
    struct op_map leavers;       /* By uid: until when a withdrawn pod's devices count as free (int64_t). */
    struct op_reflector *lister; /* Lists one node's pods for one waiter; NULL: none. */
    char listed_node[OP_NODE_NAME_MAX], listed_for[OP_KEY_MAX];
    int64_t listed_ns;
    cJSON *listed_pods; /* Their requests, by uid. */
};

/* For the watch on pods without a node. The context is the controller. */
void op_reclaim_on_pod(void *context, const struct op_object *object);
void op_reclaim_on_pod_gone(void *context, const char *namespace, const char *name);
/* Call when OP_RECLAIM_KEY is due. */
void op_reclaim_pass(struct op_controller *c);
void op_reclaim_release(struct op_controller *c);

/* Call before a job's plan, and after it. */
void op_reclaim_restrict(struct turn *t);
void op_reclaim_on_plan(const struct turn *t);
/* Sets how a learner's new pods rank under fair shares. Learners from before those have the lowest class, whatever
 * their share, so the priorities alone would take all of them. */
void op_reclaim_rank(const struct turn *t, uint32_t learner, struct op_render *render);

#endif
