/* Follows the main learner's script after training. It saves and publishes the result, so the job succeeds only once
 * that script has exited with 0.
 *
 * If the learner is disrupted first, or no learner was there at the end, one is started again. It joins the ended job,
 * gets the final weights and the main learner's role, and goes straight to the lines after its loop. */
#ifndef OP_RECONCILE_PLAN_SCRIPT_H
#define OP_RECONCILE_PLAN_SCRIPT_H

#include "operator/reconcile/plan_state.h"

/* Call in each plan of a job that ends. Returns the slot whose learner is to be started again, or NULL. */
struct op_slot *op_script_follow(struct op_planner *planner);
/* Whether the job still waits for the script, and so needs its syncers. */
bool op_script_is_awaited(const struct op_planner *planner);
/* Whether this slot runs the script that is awaited. */
bool op_script_runs_in(const struct op_planner *planner, const struct op_slot *slot);
/* When the scripts that still run after training are asked to stop. */
int64_t op_script_due_ns(const struct op_planner *planner);
/* Call when the script is asked to stop before it has finished. */
void op_script_on_stop(struct op_planner *planner);

#endif
