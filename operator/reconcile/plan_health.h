/* Judges whether a learner gets to train on the nodes that it has. */
#ifndef OP_RECONCILE_PLAN_HEALTH_H
#define OP_RECONCILE_PLAN_HEALTH_H

#include "operator/reconcile/plan_state.h"

enum op_health {
    OP_HEALTH_TRAINS,
    OP_HEALTH_UNKNOWN,  /* It waits for a node, pulls or loads, and nothing has gone wrong. */
    OP_HEALTH_DOUBTFUL, /* Something has gone wrong that may pass. */
    OP_HEALTH_FAILED,   /* It could not start within its limits, and has not trained since. */
};
/* Call only for a member of a pool that scavenges. */
enum op_health op_planner_health(const struct op_planner *planner, const struct op_slot *slot);

#endif
