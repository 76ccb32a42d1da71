/* Does the preemption that the scheduler omits: for devices of resource claims, among pods of one priority, and for a
 * learner that a ResourceQuota refuses.
 *
 * Nobody can say which pod is in the way, so the evaluator and then the scavenged learners go one at a time, until the
 * learner has its node. If it has none even without them, they return, and are left alone for ever longer unless one
 * more learner finds no room. A quota reports its usage, so a pool is spared once its pod has left without changing
 * anything. */
#include "operator/reconcile/plan_yield.h"

#include "common/mem.h"
#include "operator/reconcile/plan_changes.h"
#include "operator/reconcile/plan_pools.h"
#include "operator/reconcile/plan_refusal.h"
#include "operator/reconcile/plan_scavenge.h"
#include "operator/reconcile/plan_slot.h"

#define REST_NS INT64_C(600000000000)
#define DOUBLINGS_MAX 6u
#define RECENT_NS INT64_C(7000000000) /* An older refusal may not reflect the last withdrawal. */

struct shortage {
    uint32_t lacking;   /* Regular learners without a node. */
    uint32_t displaced; /* A bit for each pool that gives way to those of them that get none by waiting. */
    uint32_t surplus;   /* A bit for each pool that has more learners on nodes than its regular ones. */
    bool is_refused;    /* A quota keeps refusing a regular learner. */
    struct op_quota_standing standing;
};

static bool is_placed(const struct op_slot *slot)
{
    return op_slot_is_staying(slot) && slot->seen.current->state != OP_PENDING;
}

static bool is_stuck(struct op_planner *planner, const struct op_instance *instance)
{
    return instance->unschedulable && !op_planner_awaits_node(planner, instance) &&
           op_planner_is_due(planner, instance->since_ns + planner->wanted->limits.settle_ns);
}

static bool is_still_refused(struct op_planner *planner, const struct op_slot *slot)
{
    return planner->now_ns - slot->refusal.refused_ns <= RECENT_NS &&
           op_planner_is_due(planner, slot->refusal.since_ns + planner->wanted->limits.settle_ns);
}

static void survey_pool(struct op_planner *planner, uint32_t pool, struct shortage *shortage)
{
    uint32_t placed = 0, waiting = 0, admitted = 0, over_quota = 0, rank = 0, base = op_pool_base_size(planner, pool);
    uint32_t displaces = planner->wanted->pools[pool].displaces;
    bool has_stuck = false;
    const struct op_slot *refused = NULL;
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        const struct op_slot *slot = &planner->learners[i];
        if (!op_slot_is_member(slot, pool)) {
            continue;
        }
        if (op_slot_is_over_quota(slot)) {
            over_quota += slot->refusal.can_fit ? 1 : 0;
            rank = DL_MAX(rank, slot->refusal.rank);
            refused = slot->refusal.can_fit && is_still_refused(planner, slot) ? slot : refused;
            continue;
        }
        admitted += op_slot_is_staying(slot) ? 1 : 0;
        bool is_pending = op_slot_is_staying(slot) && !is_placed(slot);
        placed += is_placed(slot) ? 1 : 0;
        waiting += is_pending || (!is_placed(slot) && slot->gang.withdrawals > 0) ? 1 : 0;
        has_stuck = (displaces != 0 && is_pending && is_stuck(planner, slot->seen.current)) || has_stuck;
    }
    uint32_t lacking = displaces != 0 ? DL_MIN(waiting, base - DL_MIN(base, placed)) : 0;
    over_quota = DL_MIN(over_quota, base - DL_MIN(base, admitted));
    shortage->lacking += lacking + over_quota;
    if (over_quota > 0) {
        shortage->standing.lacking += over_quota;
        shortage->standing.rank = DL_MAX(shortage->standing.rank, rank);
    }
    if (over_quota > 0 && refused != NULL) {
        shortage->is_refused = true;
        shortage->standing.usage = refused->refusal.usage;
    }
    shortage->displaced |= lacking > 0 && has_stuck ? displaces : 0;
    shortage->surplus |= placed > base && planner->scavenging[pool].extra > 0 ? 1u << pool : 0;
}

/* The evaluator has the first pool's template. Returns NULL if nobody is left. */
static struct op_slot *choose_victim(struct op_planner *planner, const struct shortage *shortage)
{
    if (planner->wanted->evaluator_yields && (shortage->displaced & 1) != 0 && is_placed(&planner->evaluator)) {
        return &planner->evaluator;
    }
    struct op_slot *victim = NULL;
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        struct op_slot *slot = &planner->learners[i];
        bool is_extra = is_placed(slot) && slot->life.pool != OP_POOL_NONE &&
                        ((shortage->displaced & shortage->surplus) >> slot->life.pool & 1) != 0;
        victim = is_extra && (victim == NULL || op_slot_goes_before(slot, victim)) ? slot : victim;
    }
    return victim;
}

/* A pending pod holds quota too, and a learner without a pod would compete for what is freed. Both go first. */
static struct op_slot *choose_quota_victim(struct op_planner *planner)
{
    struct op_slot *victim = NULL;
    for (uint32_t pool = 0; pool < planner->wanted->pool_count; pool++) {
        bool has_extra = planner->scavenging[pool].extra > 0 && (planner->yield.spared >> pool & 1) == 0 &&
                         op_pool_count_members(planner, pool) > op_pool_base_size(planner, pool);
        for (uint32_t i = 0; i < planner->learner_count && has_extra; i++) {
            struct op_slot *slot = &planner->learners[i];
            bool is_next = op_slot_is_member(slot, pool) && (victim == NULL || op_slot_goes_before(slot, victim));
            victim = is_next ? slot : victim;
        }
    }
    bool has_evaluator = planner->wanted->evaluator_yields && op_slot_is_staying(&planner->evaluator);
    return has_evaluator && (victim == NULL || is_placed(victim)) ? &planner->evaluator : victim;
}

/* A pod keeps its devices until it is gone. */
static bool has_leaver(const struct op_planner *planner)
{
    bool has = planner->evaluator.seen.alive > 0 && !op_slot_is_staying(&planner->evaluator);
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        const struct op_slot *slot = &planner->learners[i];
        has = has || (op_slot_is(slot, OP_SLOT_LEAVING) && slot->life.reason == OP_REASON_LEARNER_NEEDS_ROOM);
    }
    return has;
}

static void withdraw(struct op_planner *planner, struct op_slot *victim)
{
    struct op_slot *evaluator = &planner->evaluator;
    /* A pending evaluator could take the node that is freed. */
    if (victim == evaluator ||
        (planner->wanted->evaluator_yields && op_slot_is_staying(evaluator) && !is_placed(evaluator))) {
        (void)op_planner_withdraw(planner, evaluator, OP_REASON_LEARNER_NEEDS_ROOM);
    }
    if (victim != evaluator) {
        op_scavenge_give_back(planner, victim);
    }
}

/* Withdraws learners up to the first that has a pod. Returns whether there was any. */
static bool free_quota(struct op_planner *planner, const struct op_quota_standing *standing)
{
    struct op_yield *state = &planner->yield;
    bool was_in_vain = standing->usage == state->standing.usage && standing->lacking == state->standing.lacking &&
                       standing->rank == state->standing.rank;
    state->spared = state->is_underway ? state->spared | (was_in_vain ? state->tried : 0) : 0;
    state->standing = *standing;
    state->tried = 0;
    bool has_withdrawn = false, had_pod = false;
    for (struct op_slot *victim; !had_pod && (victim = choose_quota_victim(planner)) != NULL;) {
        had_pod = op_slot_is_staying(victim);
        state->tried = had_pod && victim->kind == OP_LEARNER ? 1u << victim->life.pool : 0;
        has_withdrawn = true;
        withdraw(planner, victim);
    }
    return has_withdrawn;
}

static bool make_room(struct op_planner *planner, const struct shortage *shortage)
{
    if (shortage->is_refused && free_quota(planner, &shortage->standing)) {
        return true;
    }
    struct op_slot *victim = choose_victim(planner, shortage);
    if (victim != NULL) {
        withdraw(planner, victim);
    }
    return victim != NULL;
}

void op_planner_yield(struct op_planner *planner)
{
    struct op_yield *state = &planner->yield;
    struct shortage shortage = {0};
    for (uint32_t pool = 0; pool < planner->wanted->pool_count; pool++) {
        survey_pool(planner, pool, &shortage);
    }
    if (shortage.lacking == 0) {
        *state = (struct op_yield){0};
        return;
    }
    state->hopeless = DL_MIN(state->hopeless, shortage.lacking);
    if (state->is_underway && has_leaver(planner)) {
        state->next_ns = planner->now_ns + planner->wanted->limits.settle_ns;
        return;
    }
    bool has_news = !state->is_underway && shortage.lacking > state->hopeless;
    if ((shortage.displaced == 0 && !shortage.is_refused) ||
        (!has_news && !op_planner_is_due(planner, state->next_ns))) {
        return;
    }
    if (make_room(planner, &shortage)) {
        state->is_underway = true;
        state->next_ns = planner->now_ns + planner->wanted->limits.settle_ns;
        op_planner_wake(planner, state->next_ns);
    } else if (state->is_underway) {
        state->is_underway = false;
        state->hopeless = shortage.lacking;
        state->next_ns = planner->now_ns + (REST_NS << DL_MIN(state->failures, DOUBLINGS_MAX));
        state->failures++;
    }
}
