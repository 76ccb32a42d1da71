/* Carries out a job's plan, and tells why by events.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_PODS_H
#define OP_CONTROLLER_PODS_H

#include "operator/controller/job.h"
#include "operator/controller/turn.h"

/* Applies the limits of pod_start.h to `instance`. */
void op_pods_limit_start(const struct turn *t, struct op_held_pod *held, struct op_instance *instance);
void op_pods_carry_out(struct turn *t);

#endif
