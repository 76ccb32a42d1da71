/* Makes room for a syncer in a full ResourceQuota. */
#ifndef OP_RECONCILE_PLAN_QUOTA_H
#define OP_RECONCILE_PLAN_QUOTA_H

#include "operator/reconcile/plan_state.h"

/* Withdraws one more instance if a syncer needs its quota. */
void op_planner_free_quota(struct op_planner *planner);

#endif
