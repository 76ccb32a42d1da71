/* Tries an edited template on one learner, while every other start uses the pool's proven template.
 *
 * A trial that passes (evidence.h) opens the way for the rest of its pool. One that fails is stopped, and all starts in
 * its pool use the proven template until that pool's template changes, or the owner accepts it. The other pools of the
 * same edit wait for that too, or for an edit of their own. The new template becomes the proven one when the pool has
 * no outdated learner left. */
#ifndef OP_RECONCILE_PLAN_TRIAL_H
#define OP_RECONCILE_PLAN_TRIAL_H

#include "operator/reconcile/plan_state.h"

/* Notices edits, and returns whether the owner has just accepted one. Call before slots get their fresh chance. */
bool op_trial_follow_spec(struct op_planner *planner);
/* Notes the edits that have had a push merged, in any of their pools. */
void op_trial_follow_work(struct op_planner *planner, const struct op_instance *instances, uint32_t count);
/* Updates every learner's verdict, and halts the rollout if a trial has failed. Call before the job's end is decided:
 * a failed trial must not fail the job. */
void op_planner_judge_trials(struct op_planner *planner);
/* Reports the pools whose template is now proven. Call last in a plan. */
void op_planner_prove_pools(struct op_planner *planner);

/* Chooses the template of the slot's next start (op_slot_uses_proven). False: the start has to wait. */
bool op_trial_choose(struct op_planner *planner, struct op_slot *slot);
void op_trial_on_end(struct op_slot *slot, const struct op_instance *ended);
void op_trial_on_rejection(struct op_slot *slot); /* The API server has rejected its pod. */
void op_trial_forget(struct op_slot *slot);
/* Lets the slot's next start have the new template, even if there is a trial already. */
void op_trial_exempt(struct op_slot *slot);
/* If all learners try an edit and `are_stuck`, turns that into an ordinary rollout: each pool keeps one trial, and the
 * others start again with the proven template. Call in every plan, since that can take several. */
void op_planner_recall_trials(struct op_planner *planner, bool are_stuck);
/* Keeps pods of proven templates from taking the node that is being freed for a trial. */
void op_trial_reserve_node(struct op_planner *planner);
bool op_trial_has_reservation(struct op_planner *planner);

/* Whether the pool has a new template, with which no learner has passed yet. */
bool op_pool_awaits_trial(const struct op_planner *planner, uint32_t pool);
bool op_pool_starts_all(const struct op_planner *planner, uint32_t pool); /* Each of its starts is a trial. */
/* Whether the slot runs, or is about to run, such a template. */
bool op_slot_is_trial(const struct op_planner *planner, const struct op_slot *slot);

#endif
