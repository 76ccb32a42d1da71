/* Ranks a job's pods for room (see plan_order.h). A pool's learners are alike, so a learner has no fixed tier: as many
 * are regular as the pool has replicas, and of the others the last one to go is the job's first learner. */
#include "operator/reconcile/plan_order.h"

#include "common/mem.h"
#include "operator/reconcile/plan_changes.h"
#include "operator/reconcile/plan_pools.h"
#include "operator/reconcile/plan_refusal.h"
#include "operator/reconcile/plan_slot.h"

static bool has_other_learner(const struct op_planner *planner, const struct op_slot *except)
{
    bool has = planner->wanted->remote_learners > 0;
    for (size_t i = 0; i < planner->learner_count; i++) {
        const struct op_slot *slot = &planner->learners[i];
        has = has || (slot != except && op_slot_is_placed(slot) && !op_slot_is_over_quota(slot));
    }
    return has;
}

bool op_order_has_first(const struct op_planner *planner)
{
    return has_other_learner(planner, NULL);
}

static bool is_of_use(const struct op_slot *slot, const struct op_candidates *candidates)
{
    return candidates->needs_node ? op_slot_is_placed(slot) : !candidates->needs_pod || op_slot_is_staying(slot);
}

static struct op_slot *choose_in_pool(struct op_planner *planner, const struct op_candidates *candidates, uint32_t pool)
{
    struct op_slot *victim = NULL;
    uint32_t count = 0;
    for (struct op_slot *slot = planner->learners; slot < planner->learners + planner->learner_count; slot++) {
        if (op_slot_is_member(slot, pool) && is_of_use(slot, candidates)) {
            count++;
            victim = victim == NULL || op_slot_goes_before(slot, victim) ? slot : victim;
        }
    }
    return planner->scavenging[pool].extra > 0 && count > op_pool_base_size(planner, pool) ? victim : NULL;
}

struct op_victim op_order_choose_victim(struct op_planner *planner, const struct op_candidates *candidates,
                                        enum op_tier above)
{
    struct op_victim victim = {0};
    for (uint32_t pool = 0; pool < planner->wanted->pool_count; pool++) {
        struct op_slot *slot = (candidates->pools >> pool & 1) != 0 ? choose_in_pool(planner, candidates, pool) : NULL;
        if (slot != NULL && (victim.slot == NULL || op_slot_goes_before(slot, victim.slot))) {
            bool is_first = op_slot_is_placed(slot) && !has_other_learner(planner, slot);
            victim = (struct op_victim){slot, is_first ? OP_TIER_FIRST : OP_TIER_FURTHER};
        }
    }
    struct op_slot *evaluator = &planner->evaluator;
    if (victim.tier != OP_TIER_FURTHER && candidates->has_evaluator && op_slot_is_staying(evaluator) &&
        is_of_use(evaluator, candidates)) {
        victim = (struct op_victim){evaluator, OP_TIER_EVALUATOR};
    }
    const struct op_victim nobody = {0};
    return victim.tier < above ? victim : nobody;
}

enum op_tier op_order_tier_of_start(const struct op_planner *planner, uint32_t pool)
{
    if (pool == OP_POOL_NONE) {
        return OP_TIER_REGULAR;
    }
    uint32_t up = 0;
    for (const struct op_slot *slot = planner->learners; slot < planner->learners + planner->learner_count; slot++) {
        bool has_pod = (op_slot_is_staying(slot) || op_slot_is_expected(slot)) && !op_slot_is_over_quota(slot);
        up += op_slot_is_member(slot, pool) && has_pod ? 1 : 0;
    }
    return up < op_pool_base_size(planner, pool)   ? OP_TIER_REGULAR
           : up > 0 || op_order_has_first(planner) ? OP_TIER_FURTHER
                                                   : OP_TIER_FIRST;
}

bool op_order_defers(struct op_planner *planner, enum op_tier tier)
{
    bool is_for_neighbor = tier < DL_MIN(planner->wanted->neighbors.takes, OP_TIER_REGULAR);
    if (is_for_neighbor) { /* Nothing tells this job when the other one is done. */
        op_planner_wake(planner, planner->now_ns + planner->wanted->limits.settle_ns);
    }
    return is_for_neighbor || tier < planner->yield.underway;
}
