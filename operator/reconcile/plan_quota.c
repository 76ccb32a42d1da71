/* Withdraws the evaluator and learners, one at a time, until a syncer fits its ResourceQuota. */
#include "operator/reconcile/plan_quota.h"

#include "operator/reconcile/plan_changes.h"
#include "operator/reconcile/plan_pools.h"

/* After a pod is gone, its quota has to be released and the syncer's admission checked again. */
#define QUOTA_SETTLE_NS INT64_C(6000000000)

static bool is_stopping(const struct op_slot *slot)
{
    return slot->seen.current != NULL ? slot->seen.current->state == OP_TERMINATING : slot->seen.alive > 0;
}

void op_planner_free_quota(struct op_planner *planner)
{
    if (!planner->wanted->needs_quota) {
        planner->quota.is_withdrawing = false;
        return;
    }
    bool is_withdrawing = is_stopping(&planner->evaluator);
    struct op_slot *victim = NULL;
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        struct op_slot *slot = &planner->learners[i];
        is_withdrawing = is_withdrawing || is_stopping(slot);
        if (slot->seen.current != NULL && (victim == NULL || op_slot_goes_before(slot, victim))) {
            victim = slot;
        }
    }
    victim = planner->evaluator.seen.current != NULL ? &planner->evaluator : victim;
    if (planner->quota.is_withdrawing && !is_withdrawing) {
        planner->quota.withdrawn_ns = planner->now_ns;
    }
    planner->quota.is_withdrawing = is_withdrawing;
    if (is_withdrawing || victim == NULL) {
        return;
    }
    if (planner->now_ns < planner->quota.withdrawn_ns + QUOTA_SETTLE_NS) {
        op_planner_wake(planner, planner->quota.withdrawn_ns + QUOTA_SETTLE_NS);
    } else if (op_planner_withdraw(planner, victim, OP_REASON_SYNCER_NEEDS_QUOTA)) {
        planner->quota.is_withdrawing = true;
    }
}
