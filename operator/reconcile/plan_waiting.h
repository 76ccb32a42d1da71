/* Limits what it costs to wait for a syncer at the end of a job.
 *
 * Once the budget is used, learners pause and keep their work until every shard has merged it. After a quarter of an
 * hour all but a quorum free their nodes. Their work is then trained again once the syncer is back. */
#ifndef OP_RECONCILE_PLAN_WAITING_H
#define OP_RECONCILE_PLAN_WAITING_H

#include "operator/reconcile/plan_state.h"

/* Stops the learners that need not wait any longer. Returns whether that time has come: then none may start. */
bool op_planner_release_waiting(struct op_planner *planner);

#endif
