/* Counts the GPU hours of a job's pods (reconcile/usage.h), and writes them as metrics. Called by the loop's thread. */
#ifndef OP_CONTROLLER_USAGE_H
#define OP_CONTROLLER_USAGE_H

#include "common/text/metrics.h"
#include "operator/controller/turn.h"

void op_usage_count_pods(const struct turn *t);
void op_usage_write_metrics(const struct op_controller *c, struct dl_metrics *metrics);

#endif
