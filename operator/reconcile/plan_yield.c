/* Does the preemption that the scheduler omits: among pods of one priority, for a pod that a ResourceQuota refuses, and
 * for devices of resource claims if the operator may not read those.
 *
 * Nobody can say which pod is in the way, so those that rank lower go one at a time, the last first, until there is
 * room. If there is none even without them, they return, and the next attempt follows with exponential backoff. For
 * regular learners, the backoff ends early when one more of them finds no room, or when prospects_of() changes.
 *
 * A quota reports its usage, so a pool is spared once its pod has left without changing anything. Under a quota, the
 * pods of the namespace's other jobs stand in the same order. */
#include "operator/reconcile/plan_yield.h"

#include "common/hash/hash.h"
#include "common/mem.h"
#include "operator/reconcile/plan_backoff.h"
#include "operator/reconcile/plan_changes.h"
#include "operator/reconcile/plan_ending.h"
#include "operator/reconcile/plan_order.h"
#include "operator/reconcile/plan_pools.h"
#include "operator/reconcile/plan_refusal.h"
#include "operator/reconcile/plan_scavenge.h"
#include "operator/reconcile/plan_slot.h"

#define REST_NS INT64_C(600000000000)
#define DOUBLINGS_MAX 6u
#define RECENT_NS INT64_C(7000000000) /* An older refusal may not reflect the last withdrawal. */

struct shortage {
    enum op_tier tier;
    uint32_t lacking;     /* Those of this tier without room. */
    uint32_t displaced;   /* A bit for each pool that gives way to those of them that get no node by waiting. */
    bool is_refused;      /* A quota keeps refusing one of them. */
    bool has_unused;      /* A learner of that pool has quota but finds no node, so more quota would not help. */
    bool may_have_unused; /* That will soon be known. */
    uint64_t limits;      /* As in the refusal. */
    bool is_served;       /* The room has been of use, so earlier attempts no longer count. */
    struct {              /* One of these changes when a pod frees quota, whoever of the job takes it. */
        uint64_t usage;
        uint64_t lacking, pods; /* Those that are refused, and the most pods that one of them got. */
    } standing;
};

/* --- who lacks room --- */

static bool lacks_node(struct op_planner *planner, const struct op_slot *slot)
{
    const struct op_instance *instance = slot->seen.current;
    return op_slot_is_staying(slot) && instance->state == OP_PENDING && instance->unschedulable &&
           !op_planner_awaits_node(planner, instance);
}

static bool is_stuck(struct op_planner *planner, const struct op_slot *slot)
{
    return lacks_node(planner, slot) &&
           op_planner_is_due(planner, slot->seen.current->since_ns + planner->wanted->limits.settle_ns);
}

static bool is_still_refused(struct op_planner *planner, const struct op_slot *slot)
{
    return slot->refusal.can_fit && planner->now_ns - slot->refusal.refused_ns <= RECENT_NS &&
           op_planner_is_due(planner, slot->refusal.since_ns + planner->wanted->limits.settle_ns);
}

static void note_refused(struct op_planner *planner, const struct op_slot *slot, struct shortage *shortage)
{
    shortage->standing.pods = DL_MAX(shortage->standing.pods, (uint64_t)slot->refusal.rank);
    if (is_still_refused(planner, slot)) {
        shortage->is_refused = true;
        shortage->standing.usage = slot->refusal.usage;
        shortage->limits = slot->refusal.limits;
    }
}

static void survey_pool(struct op_planner *planner, uint32_t pool, struct shortage *shortage)
{
    uint32_t placed = 0, waiting = 0, admitted = 0, over_quota = 0, base = op_pool_base_size(planner, pool);
    uint32_t displaces = planner->wanted->pools[pool].displaces;
    bool has_stuck = false, has_unschedulable = false;
    for (const struct op_slot *slot = planner->learners; slot < planner->learners + planner->learner_count; slot++) {
        if (op_slot_is_member(slot, pool) && op_slot_is_over_quota(slot)) {
            over_quota += slot->refusal.can_fit ? 1 : 0;
        } else if (op_slot_is_member(slot, pool)) {
            admitted += op_slot_is_staying(slot) ? 1 : 0;
            placed += op_slot_is_placed(slot) ? 1 : 0;
            waiting += !op_slot_is_placed(slot) && (op_slot_is_staying(slot) || slot->gang.withdrawals > 0) ? 1 : 0;
            has_stuck = is_stuck(planner, slot) || has_stuck;
            has_unschedulable = lacks_node(planner, slot) || has_unschedulable;
        }
    }
    uint32_t lacking = displaces != 0 ? DL_MIN(waiting, base - DL_MIN(base, placed)) : 0;
    over_quota = DL_MIN(over_quota, base - DL_MIN(base, admitted));
    for (uint32_t i = 0; i < planner->learner_count && over_quota > 0; i++) {
        if (op_slot_is_member(&planner->learners[i], pool) && op_slot_is_over_quota(&planner->learners[i])) {
            note_refused(planner, &planner->learners[i], shortage);
        }
    }
    shortage->has_unused = shortage->has_unused || (over_quota > 0 && has_stuck);
    shortage->may_have_unused = shortage->may_have_unused || (over_quota > 0 && has_unschedulable && !has_stuck);
    planner->plan->room.regular += planner->wanted->pools[pool].replicas;
    shortage->lacking += lacking + over_quota;
    shortage->standing.lacking += over_quota;
    shortage->displaced |= lacking > 0 && has_stuck ? displaces : 0;
}

static void survey_regular(struct op_planner *planner, struct shortage *shortage)
{
    for (uint32_t pool = 0; pool < planner->wanted->pool_count; pool++) {
        survey_pool(planner, pool, shortage);
    }
    shortage->is_served = shortage->lacking == 0;
}

/* On nodes, only the job's evaluator could make way for the first learner, and plan_evaluator.c withdraws it anyway. */
static void survey_first(struct op_planner *planner, struct shortage *shortage)
{
    for (const struct op_slot *slot = planner->learners; slot < planner->learners + planner->learner_count; slot++) {
        shortage->is_served = shortage->is_served || op_slot_is_connected(slot);
        if (op_slot_is_over_quota(slot) && slot->refusal.can_fit &&
            op_order_tier_of_start(planner, slot->life.pool) == OP_TIER_FIRST) {
            shortage->standing.lacking = shortage->lacking = 1;
            note_refused(planner, slot, shortage);
        }
    }
}

static void survey_evaluator(struct op_planner *planner, struct shortage *shortage)
{
    const struct op_slot *slot = &planner->evaluator;
    shortage->is_served = op_slot_is_staying(slot) && slot->seen.current->state == OP_RUNNING;
    if (op_slot_is_over_quota(slot)) {
        shortage->standing.lacking = shortage->lacking = slot->refusal.can_fit ? 1 : 0;
        note_refused(planner, slot, shortage);
    } else if (planner->wanted->evaluator_yields && is_stuck(planner, slot)) {
        shortage->lacking = 1;
        /* One learner's room is enough for an evaluator, unless something else is in its way. */
        shortage->displaced =
            planner->yield.claims[OP_TIER_EVALUATOR].has_freed_node ? 0 : planner->wanted->evaluator_displaces;
    }
}

/* --- making room --- */

/* A pod keeps its devices until it is gone. */
static bool has_leaver(const struct op_planner *planner)
{
    bool has = planner->evaluator.seen.alive > 0 && !op_slot_is_staying(&planner->evaluator);
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        const struct op_slot *slot = &planner->learners[i];
        enum op_reason reason = slot->life.reason;
        has = has || (op_slot_is(slot, OP_SLOT_LEAVING) &&
                      (reason == OP_REASON_LEARNER_NEEDS_ROOM || reason == OP_REASON_EVALUATOR_NEEDS_ROOM ||
                       reason == OP_REASON_OTHER_JOB_NEEDS_QUOTA));
    }
    return has;
}

static void give_way(struct op_planner *planner, struct op_slot *victim, enum op_reason reason)
{
    if (victim->kind == OP_EVALUATOR) {
        (void)op_planner_withdraw(planner, victim, reason);
    } else {
        op_scavenge_give_back(planner, victim, reason);
    }
}

static void withdraw(struct op_planner *planner, struct op_slot *victim, enum op_tier tier)
{
    struct op_slot *evaluator = &planner->evaluator;
    enum op_reason reason = tier == OP_TIER_EVALUATOR ? OP_REASON_EVALUATOR_NEEDS_ROOM : OP_REASON_LEARNER_NEEDS_ROOM;
    /* A pending evaluator could take the node that is freed. */
    if (tier > OP_TIER_EVALUATOR && op_slot_is_placed(victim) && planner->wanted->evaluator_yields &&
        op_slot_is_staying(evaluator) && !op_slot_is_placed(evaluator)) {
        give_way(planner, evaluator, reason);
    }
    give_way(planner, victim, reason);
}

/* A pending pod holds quota too, and a learner without a pod would compete for what is freed. Both go first. So this
 * withdraws learners up to the first that has a pod, or asks another job for one. Returns whether it found any. */
static bool free_quota(struct op_planner *planner, const struct shortage *shortage, struct op_claim_on_room *claim)
{
    uint64_t standing = dl_hash64(&shortage->standing, sizeof shortage->standing, 0);
    claim->spared = planner->yield.underway == shortage->tier
                        ? claim->spared | (standing == claim->standing ? claim->tried : 0)
                        : 0;
    claim->standing = standing;
    claim->tried = 0;
    /* A job that waits for its first learner has no other learner to withdraw. */
    const struct op_candidates candidates = {.pools = shortage->tier == OP_TIER_FIRST ? 0 : ~claim->spared,
                                             .has_evaluator = planner->wanted->evaluator_yields};
    for (bool has_withdrawn = false;; has_withdrawn = true) {
        struct op_victim victim = op_order_choose_victim(planner, &candidates, shortage->tier);
        if (!shortage->has_unused && op_neighbors_go_first(&planner->wanted->neighbors, victim.tier, shortage->tier)) {
            planner->plan->room.asks = true;
            planner->plan->room.standing = standing;
            return true;
        }
        if (victim.slot == NULL) {
            return has_withdrawn;
        }
        bool has_pod = op_slot_is_staying(victim.slot);
        claim->tried = has_pod && victim.slot->kind == OP_LEARNER ? 1u << victim.slot->life.pool : 0;
        withdraw(planner, victim.slot, shortage->tier);
        if (has_pod) {
            return true;
        }
    }
}

static bool make_room(struct op_planner *planner, const struct shortage *shortage, struct op_claim_on_room *claim)
{
    if (shortage->is_refused && free_quota(planner, shortage, claim)) {
        claim->is_for_quota = true;
        return true;
    }
    /* The evaluator has the first pool's template. */
    struct op_candidates candidates = {.pools = shortage->displaced,
                                       .has_evaluator =
                                           planner->wanted->evaluator_yields && (shortage->displaced & 1) != 0,
                                       .needs_node = true};
    struct op_victim victim = op_order_choose_victim(planner, &candidates, shortage->tier);
    if (victim.slot == NULL) {
        return false;
    }
    withdraw(planner, victim.slot, shortage->tier);
    claim->has_freed_node = true;
    candidates.needs_node = false; /* A learner that waits could take the evaluator's node. */
    while (shortage->tier == OP_TIER_EVALUATOR &&
           (victim = op_order_choose_victim(planner, &candidates, shortage->tier)).slot != NULL &&
           !op_slot_is_placed(victim.slot)) {
        withdraw(planner, victim.slot, shortage->tier);
    }
    return true;
}

/* When this changes, an attempt that has failed may succeed. */
static uint64_t prospects_of(const struct op_planner *planner, const struct shortage *shortage)
{
    const uint64_t facts[] = {shortage->limits, planner->wanted->neighbors.regular, shortage->has_unused};
    return shortage->is_refused ? dl_hash64(facts, sizeof facts, 0) : 0;
}

static void rest(struct op_planner *planner, const struct shortage *shortage, struct op_claim_on_room *claim)
{
    planner->yield.underway = OP_TIER_NONE;
    *claim = (struct op_claim_on_room){.hopeless = shortage->lacking,
                                       .prospects = prospects_of(planner, shortage),
                                       .next_ns = planner->now_ns + (REST_NS << DL_MIN(claim->failures, DOUBLINGS_MAX)),
                                       .failures = claim->failures + 1};
}

/* Only one job of a namespace frees quota at a time, so that each can tell what its withdrawals have changed. */
static bool is_others_turn(struct op_planner *planner, const struct shortage *shortage)
{
    bool is = shortage->is_refused && planner->wanted->neighbors.takes >= shortage->tier;
    if (is) {
        op_planner_wake(planner, planner->now_ns + planner->wanted->limits.settle_ns);
    }
    return is;
}

static void serve(struct op_planner *planner, const struct shortage *shortage)
{
    struct op_claim_on_room *claim = &planner->yield.claims[shortage->tier];
    bool is_underway = planner->yield.underway == shortage->tier;
    int64_t settled_ns = planner->now_ns + planner->wanted->limits.settle_ns;
    if (shortage->lacking == 0) {
        /* A first learner that has got its quota may still find no node, and would then ask for the quota again. */
        if (is_underway) {
            rest(planner, shortage, claim);
        }
        if (shortage->is_served) {
            *claim = (struct op_claim_on_room){0};
        }
        return;
    }
    claim->hopeless = DL_MIN(claim->hopeless, shortage->lacking);
    claim->is_for_quota = is_underway && claim->is_for_quota && shortage->standing.lacking > 0;
    claim->has_freed_node = is_underway && claim->has_freed_node;
    if (is_underway && (has_leaver(planner) || planner->wanted->neighbors.has_leaver)) {
        claim->next_ns = settled_ns;
        op_planner_wake(planner, settled_ns);
        return;
    }
    bool has_new_prospects =
        claim->prospects != 0 && shortage->is_refused && claim->prospects != prospects_of(planner, shortage);
    bool has_news =
        !is_underway && shortage->tier == OP_TIER_REGULAR && (shortage->lacking > claim->hopeless || has_new_prospects);
    bool may_act = shortage->displaced != 0 || shortage->is_refused ||
                   (is_underway && shortage->tier == OP_TIER_EVALUATOR && !claim->is_for_quota);
    if (!may_act || shortage->may_have_unused || (!has_news && !op_planner_is_due(planner, claim->next_ns)) ||
        (!is_underway && (planner->yield.underway > shortage->tier || is_others_turn(planner, shortage)))) {
        return;
    }
    if (make_room(planner, shortage, claim)) {
        planner->yield.underway = shortage->tier;
        claim->next_ns = settled_ns;
        op_planner_wake(planner, settled_ns);
    } else if (is_underway) {
        rest(planner, shortage, claim);
    }
}

/* --- other jobs --- */

static struct op_victim choose_for_neighbor(struct op_planner *planner, enum op_tier above)
{
    const struct op_wanted *wanted = planner->wanted;
    const struct op_candidates candidates = {
        .pools = OP_ALL_POOLS, .has_evaluator = wanted->evaluator_yields, .needs_pod = true};
    bool holds = wanted->holds_learners || wanted->holds_work || op_planner_is_last(planner);
    return op_order_choose_victim(planner, &candidates, holds ? OP_TIER_NONE : above);
}

static void serve_neighbors(struct op_planner *planner)
{
    struct op_slot *victim = choose_for_neighbor(planner, planner->wanted->neighbors.asks).slot;
    if (victim != NULL) {
        give_way(planner, victim, OP_REASON_OTHER_JOB_NEEDS_QUOTA);
    }
    planner->plan->room.gives = choose_for_neighbor(planner, OP_TIER_REGULAR).tier;
    planner->plan->room.has_leaver = victim != NULL || has_leaver(planner);
}

/* --- pods for which the scheduler preempts nothing (controller/reclaim.h) --- */

static uint32_t surplus_of(const struct op_planner *planner, uint32_t pool)
{
    uint32_t placed = 0;
    for (const struct op_slot *slot = planner->learners; slot < planner->learners + planner->learner_count; slot++) {
        placed += op_slot_is_member(slot, pool) && op_slot_is_placed(slot);
    }
    placed -= DL_MIN(placed, op_pool_base_size(planner, pool));
    return DL_MIN(placed, planner->scavenging[pool].extra);
}

/* The pool's pending learners go too, since they could take the first of the devices that are freed. */
static void yield_devices(struct op_planner *planner, uint32_t pool)
{
    struct op_slot *end = planner->learners + planner->learner_count;
    bool has_yielded = false;
    for (struct op_slot *slot = planner->learners; slot < end; slot++) {
        if (op_slot_is_member(slot, pool) && op_slot_is_placed(slot) && slot->seen.current->must_yield &&
            surplus_of(planner, pool) > 0) {
            give_way(planner, slot, OP_REASON_OTHER_POD_NEEDS_DEVICES);
            has_yielded = true;
        }
    }
    for (struct op_slot *slot = planner->learners; slot < end && has_yielded; slot++) {
        if (op_slot_is_member(slot, pool) && !op_slot_is_placed(slot) &&
            planner->scavenging[pool].extra > surplus_of(planner, pool)) {
            give_way(planner, slot, OP_REASON_OTHER_POD_NEEDS_DEVICES);
        }
    }
    planner->plan->pools[pool].surplus = planner->wanted->holds_learners ? 0 : surplus_of(planner, pool);
}

static void yield_evaluators_devices(struct op_planner *planner)
{
    struct op_slot *slot = &planner->evaluator;
    if (op_slot_is_staying(slot) && slot->seen.current->must_yield &&
        op_planner_withdraw(planner, slot, OP_REASON_OTHER_POD_NEEDS_DEVICES)) {
        op_backoff_until(slot, planner->now_ns + planner->wanted->limits.backoff_max_ns);
    }
}

void op_planner_yield(struct op_planner *planner)
{
    yield_evaluators_devices(planner);
    for (uint32_t pool = 0; pool < planner->wanted->pool_count; pool++) {
        yield_devices(planner, pool);
    }
    static void (*const surveys[])(struct op_planner *, struct shortage *) = {
        [OP_TIER_EVALUATOR] = survey_evaluator, [OP_TIER_FIRST] = survey_first, [OP_TIER_REGULAR] = survey_regular};
    for (enum op_tier tier = OP_TIER_REGULAR; tier >= OP_TIER_EVALUATOR; tier--) {
        struct shortage shortage = {.tier = tier};
        surveys[tier](planner, &shortage);
        serve(planner, &shortage);
    }
    enum op_tier underway = planner->yield.underway;
    planner->plan->room.takes = planner->yield.claims[underway].is_for_quota ? underway : OP_TIER_NONE;
    serve_neighbors(planner);
}
