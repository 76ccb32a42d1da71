/* Describes the job, as the last step of every plan. */
#ifndef OP_RECONCILE_PLAN_REPORT_H
#define OP_RECONCILE_PLAN_REPORT_H

#include "operator/reconcile/plan_state.h"

/* Fills in the phase, the message and the counts. */
void op_planner_report(struct op_planner *planner, struct op_plan *plan);

#endif
