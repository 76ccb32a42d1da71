/* Decides how many learners each pool should have, which ids they get, and which learners go when
 * there are too many. */
#include "operator/reconcile/plan_pools.h"

#include "common/mem.h"
#include "operator/reconcile/plan_backoff.h"
#include "operator/reconcile/plan_changes.h"
#include "operator/reconcile/plan_fallback.h"
#include "operator/reconcile/plan_gang.h"
#include "operator/reconcile/plan_join.h"
#include "operator/reconcile/plan_slot.h"

uint32_t op_pool_count_members(const struct op_planner *planner, uint32_t pool)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        count += op_slot_is_member(&planner->learners[i], pool) ? 1 : 0;
    }
    return count;
}

void op_slot_free_if_gone(struct op_slot *slot)
{
    if (op_slot_is(slot, OP_SLOT_LEAVING) && !op_slot_is_up(slot)) {
        op_slot_move(slot, OP_SLOT_FREE, OP_REASON_NONE);
        op_backoff_reset(slot);
        op_join_forget_exits(slot);
    }
}

void op_slot_retire(struct op_slot *slot, enum op_reason reason)
{
    if (op_slot_is_kept(slot)) {
        op_slot_move(slot, OP_SLOT_LEAVING, reason);
        op_gang_forget_withdrawals(slot);
        op_slot_free_if_gone(slot);
    }
}

uint32_t op_pool_base_size(const struct op_planner *planner, uint32_t pool)
{
    const struct op_fallback *fallback = &planner->fallbacks[pool];
    return planner->wanted->pools[pool].replicas - fallback->lent + fallback->doubled +
           op_planner_substitutes_in(planner, pool);
}

static int victim_rank(const struct op_slot *slot)
{
    if (slot->seen.current == NULL || slot->seen.current->state == OP_TERMINATING) {
        return 0;
    }
    if (slot->seen.current->state == OP_PENDING && slot->seen.current->unschedulable) {
        return slot->seen.current->node_due_ns == 0 ? 1 : 2;
    }
    bool is_ready = slot->seen.current->state == OP_RUNNING && slot->seen.current->ready;
    return !is_ready ? 3 : (slot->seen.current->disrupted ? 4 : 5);
}

bool op_slot_goes_before(const struct op_slot *a, const struct op_slot *b)
{
    int rank_a = victim_rank(a), rank_b = victim_rank(b);
    if (rank_a != rank_b) {
        return rank_a < rank_b;
    }
    if (rank_a > 0) {
        const struct op_instance *one = a->seen.current, *other = b->seen.current;
        if (one->size != other->size) {
            return one->size < other->size;
        }
        if (one->behind != other->behind) {
            return one->behind > other->behind;
        }
        if (one->tokens_per_second < other->tokens_per_second || one->tokens_per_second > other->tokens_per_second) {
            return one->tokens_per_second < other->tokens_per_second;
        }
    }
    return a->id > b->id;
}

static void choose_victim(struct op_planner *planner, uint32_t pool)
{
    struct op_slot *victim = NULL;
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        struct op_slot *slot = &planner->learners[i];
        if (op_slot_is_member(slot, pool) && (victim == NULL || op_slot_goes_before(slot, victim))) {
            victim = slot;
        }
    }
    if (victim != NULL) {
        op_slot_retire(victim, OP_REASON_SCALE_DOWN);
    }
    if (victim != NULL && op_slot_is(victim, OP_SLOT_FREE) && pool < planner->wanted->pool_count &&
        planner->wanted->pools[pool].scavenges) {
        op_planner_wake(planner, planner->now_ns); /* It had no pod, so no event follows, but the pool may grow now. */
    }
}

static uint32_t id_limit(const struct op_planner *planner)
{
    uint32_t limit = planner->wanted->learner_ids;
    return limit != 0 ? DL_MIN(limit, planner->learner_count) : planner->learner_count;
}

static bool add_member(struct op_planner *planner, uint32_t pool)
{
    for (uint32_t i = 0; i < id_limit(planner); i++) {
        struct op_slot *slot = &planner->learners[i];
        if (!op_slot_is(slot, OP_SLOT_FREE) || slot->seen.alive > 0) {
            continue;
        }
        op_slot_want(slot);
        op_slot_assign(slot, pool);
        op_backoff_until(slot, planner->now_ns);
        return true;
    }
    return false;
}

void op_planner_scale(struct op_planner *planner)
{
    const struct op_wanted *wanted = planner->wanted;
    uint32_t room = DL_MIN(wanted->learners_max, (uint32_t)DL_SPEC_LEARNERS_MAX);
    planner->plan->desired = 0;
    for (uint32_t i = id_limit(planner); i < planner->learner_count; i++) {
        op_slot_retire(&planner->learners[i], OP_REASON_SCALE_DOWN);
    }
    for (uint32_t pool = 0; pool < DL_SPEC_POOLS_MAX; pool++) {
        uint32_t desired = 0;
        if (pool < wanted->pool_count) {
            struct op_plan_pool *shown = &planner->plan->pools[pool];
            uint32_t base = op_pool_base_size(planner, pool);
            desired = DL_MIN(base + planner->scavenging[pool].extra, room);
            shown->desired = desired - DL_MIN(desired, planner->fallbacks[pool].doubled);
            shown->scavenged = desired - DL_MIN(desired, base);
            planner->plan->desired += shown->desired;
        }
        room -= desired;
        uint32_t members = op_pool_count_members(planner, pool);
        for (; members > desired; members--) {
            choose_victim(planner, pool);
        }
        while (members < desired && add_member(planner, pool)) {
            members++;
        }
    }
}
