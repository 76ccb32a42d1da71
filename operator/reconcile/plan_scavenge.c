/* Grows pools onto spare capacity, and shrinks them when there is none.
 *
 * Only a pending pod shows whether there is capacity. A pool asks for one learner, and for more after each cooldown in
 * which all got a node or the promise of one. It does not wait for boots and image pulls, so these overlap. Learners
 * that get no node are withdrawn as soon as that is known. The last one stays for `pending_ns`, in case the autoscaler
 * tries again, and then the pool backs off and begins with one. A quota's refusal counts as the lack of a node.
 *
 * Nodes are of no use to learners that cannot start. So the pool does not grow while one of its learners shows an
 * error. Of those that have failed (plan_health.h) it keeps one, and has one learner try at a time until it trains. */
#include "operator/reconcile/plan_scavenge.h"

#include "common/mem.h"
#include "operator/reconcile/plan_changes.h"
#include "operator/reconcile/plan_health.h"
#include "operator/reconcile/plan_order.h"
#include "operator/reconcile/plan_pools.h"
#include "operator/reconcile/plan_refusal.h"
#include "operator/reconcile/plan_slot.h"
#include "operator/reconcile/plan_supply.h"
#include "operator/reconcile/plan_trial.h"

#define PROMISED_GROWTH 16u /* Steps of 1, 16 and 256 learners. */

/* The places of learners_max that are left for scavenging. */
static uint32_t spare_places(const struct op_planner *planner)
{
    uint32_t spare = planner->wanted->learners_max;
    for (uint32_t pool = 0; pool < planner->wanted->pool_count; pool++) {
        spare -= DL_MIN(spare, op_pool_base_size(planner, pool));
    }
    return spare;
}

static void back_off(struct op_planner *planner, uint32_t pool, bool is_last)
{
    struct op_scavenging *state = &planner->scavenging[pool];
    const struct op_wanted_pool *wanted = &planner->wanted->pools[pool];
    state->backoff_until_ns =
        planner->now_ns + (state->failures == 0 ? wanted->cooldown_ns : op_pool_longest_wait_ns(wanted));
    state->failures += is_last ? 1 : 0;
    state->last_failed = true;
    state->step = 0;
}

/* Whether a first learner that a quota refuses is about to get another job's quota (plan_yield.c). */
static bool awaits_quota(const struct op_planner *planner, const struct op_slot *slot)
{
    return planner->yield.underway == OP_TIER_FIRST ||
           (slot->refusal.can_fit && op_neighbors_go_first(&planner->wanted->neighbors, OP_TIER_NONE, OP_TIER_FIRST) &&
            planner->now_ns >= planner->yield.claims[OP_TIER_FIRST].next_ns &&
            op_order_tier_of_start(planner, slot->life.pool) == OP_TIER_FIRST);
}

/* A quota takes a moment to notice that a pod is gone. */
static bool lacks_room(struct op_planner *planner, const struct op_slot *slot, uint32_t pool)
{
    if (!op_slot_is_member(slot, pool)) {
        return false;
    }
    return op_slot_is_over_quota(slot)
               ? op_planner_is_due(planner, slot->refusal.since_ns + planner->wanted->limits.settle_ns) &&
                     !awaits_quota(planner, slot)
               : op_planner_supply(planner, slot) == OP_SUPPLY_NONE;
}

/* Returns whether any learner lacks room. */
static bool take_back(struct op_planner *planner, uint32_t pool)
{
    struct op_scavenging *state = &planner->scavenging[pool];
    uint32_t lacking = 0;
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        lacking += lacks_room(planner, &planner->learners[i], pool) ? 1 : 0;
    }
    if (lacking == 0) {
        return false;
    }
    for (uint32_t i = planner->learner_count; i-- > 0 && state->extra > 0;) {
        struct op_slot *slot = &planner->learners[i];
        const struct op_instance *current = slot->seen.current;
        if (!lacks_room(planner, slot, pool)) {
            continue;
        }
        int64_t since_ns = op_slot_is_over_quota(slot) ? slot->refusal.since_ns
                           : current != NULL           ? current->since_ns
                                                       : 0;
        if (lacking == 1 && since_ns != 0 &&
            !op_planner_is_due(planner, since_ns + planner->wanted->pools[pool].pending_ns)) {
            break;
        }
        op_slot_retire(slot, OP_REASON_SCALE_DOWN);
        state->extra--;
        back_off(planner, pool, --lacking == 0 || state->extra == 0);
        if (current != NULL && current->pods_placed > 0) {
            break; /* The room that it frees may complete another learner. */
        }
    }
    return true;
}

/* --- learners that cannot start --- */

struct health {
    uint32_t training, doubtful, failed, crashed;
};

static struct health survey_health(const struct op_planner *planner, uint32_t pool)
{
    struct health sum = {0};
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        const struct op_slot *slot = &planner->learners[i];
        if (op_slot_is_member(slot, pool)) {
            enum op_health health = op_planner_health(planner, slot);
            sum.training += health == OP_HEALTH_TRAINS ? 1 : 0;
            sum.doubtful += health == OP_HEALTH_DOUBTFUL ? 1 : 0;
            sum.failed += health == OP_HEALTH_FAILED ? 1 : 0;
            sum.crashed += slot->backoff.crashes > 0 ? 1 : 0;
        }
    }
    return sum;
}

/* The one that stays is a rollout's trial, whose failures halt the edit, or else the one that has come furthest. */
static bool is_released_before(const struct op_planner *planner, const struct op_slot *a, const struct op_slot *b)
{
    if (op_slot_is_trial(planner, a) != op_slot_is_trial(planner, b)) {
        return op_slot_is_trial(planner, b);
    }
    if (op_slot_is(a, OP_SLOT_GIVEN_UP) != op_slot_is(b, OP_SLOT_GIVEN_UP)) {
        return op_slot_is(a, OP_SLOT_GIVEN_UP);
    }
    return op_slot_goes_before(a, b);
}

/* A learner that runs may be about to train, so it is released only when it ends again. */
static void release_failed(struct op_planner *planner, uint32_t pool, uint32_t failed)
{
    struct op_scavenging *state = &planner->scavenging[pool];
    for (; failed > 1 && state->extra > 0; failed--) {
        struct op_slot *victim = NULL;
        for (uint32_t i = 0; i < planner->learner_count; i++) {
            struct op_slot *slot = &planner->learners[i];
            if (op_slot_is_member(slot, pool) && op_planner_health(planner, slot) == OP_HEALTH_FAILED &&
                (victim == NULL || is_released_before(planner, slot, victim))) {
                victim = slot;
            }
        }
        if (victim == NULL || (op_slot_is_staying(victim) && victim->seen.current->state == OP_RUNNING)) {
            return;
        }
        op_slot_retire(victim, OP_REASON_SCALE_DOWN);
        state->extra--;
    }
}

/* Returns whether the learners' health lets the pool grow. The goal outlasts the learner that failed, which may be
 * taken back for lack of room. */
static bool follow_health(struct op_planner *planner, uint32_t pool)
{
    struct op_scavenging *state = &planner->scavenging[pool];
    struct health health = survey_health(planner, pool);
    state->has_trained = health.training > 0 || (state->has_trained && health.crashed == 0);
    if (health.failed > 0) {
        state->probe_goal = health.training + 1;
        state->step = 0;
        release_failed(planner, pool, health.failed);
    } else if (state->probe_goal != 0 && !planner->wanted->is_status_stale) {
        state->probe_goal = health.training < state->probe_goal ? health.training + 1 : 0;
    }
    return health.doubtful + health.failed == 0 &&
           (state->probe_goal == 0 || health.training == op_pool_count_members(planner, pool));
}

/* --- growth --- */

/* A promise is cheap to test, since an autoscaler answers in seconds. Learners of several pods that compete for the
 * nodes at hand would each get some, so those are added one at a time. */
static uint32_t next_step(const struct op_planner *planner, uint32_t pool, bool is_promised)
{
    uint32_t step = planner->scavenging[pool].probe_goal == 0 ? planner->scavenging[pool].step : 0;
    step = is_promised ? PROMISED_GROWTH * step : planner->wanted->pools[pool].sizes.max > 1 ? 1 : 2 * step;
    return DL_MAX(step, 1u);
}

/* A pool that grew beyond learners_max would take the place of another pool's learner. */
static uint32_t room_to_grow(const struct op_planner *planner, uint32_t pool)
{
    const struct op_wanted_pool *wanted = &planner->wanted->pools[pool];
    uint32_t taken = planner->wanted->remote_learners, spare = spare_places(planner);
    for (uint32_t i = 0; i < planner->wanted->pool_count; i++) {
        taken += planner->scavenging[i].extra;
    }
    uint32_t size = wanted->replicas + planner->scavenging[pool].extra;
    return DL_MIN(spare - DL_MIN(spare, taken), wanted->scavenge_max - DL_MIN(wanted->scavenge_max, size));
}

/* Makes the scavenged counts cover adopted learners and fit the limits, which may have been lowered. */
static void settle_extras(struct op_planner *planner)
{
    uint32_t spare = spare_places(planner);
    for (uint32_t pool = 0; pool < planner->wanted->pool_count; pool++) {
        struct op_scavenging *state = &planner->scavenging[pool];
        const struct op_wanted_pool *wanted = &planner->wanted->pools[pool];
        if (state->has_adopted) { /* The saved count lags behind the pods. */
            uint32_t adopted = op_pool_count_members(planner, pool);
            state->extra = DL_MAX(state->extra, adopted - DL_MIN(adopted, op_pool_base_size(planner, pool)));
            state->has_adopted = false;
        }
        state->extra = DL_MIN(state->extra, wanted->scavenge_max - DL_MIN(wanted->scavenge_max, wanted->replicas));
        state->extra = wanted->scavenges ? DL_MIN(state->extra, spare) : 0;
        spare -= state->extra;
    }
}

static void scavenge_pool(struct op_planner *planner, uint32_t pool)
{
    struct op_scavenging *state = &planner->scavenging[pool];
    const struct op_wanted_pool *wanted = &planner->wanted->pools[pool];
    if (!wanted->scavenges) {
        return;
    }
    /* An edit may have shortened the cooldown, and earlier releases have saved longer waits. */
    state->backoff_until_ns = DL_MIN(state->backoff_until_ns, planner->now_ns + op_pool_longest_wait_ns(wanted));
    bool is_healthy = follow_health(planner, pool);
    if (take_back(planner, pool) || !is_healthy) {
        return;
    }
    struct op_census census = op_planner_census(planner, pool);
    uint32_t size = op_pool_base_size(planner, pool) + state->extra, room = room_to_grow(planner, pool);
    /* The learners of a removed pool fill vacancies until they are replaced. */
    bool is_full = census.members <= size && census.members + op_pool_count_members(planner, OP_POOL_NONE) >= size;
    if (!is_full || census.with[OP_SUPPLY_OPEN] > 0 || room == 0 || planner->fallbacks[pool].lent > 0 ||
        op_order_defers(planner, size > 0 || op_order_has_first(planner) ? OP_TIER_FURTHER : OP_TIER_FIRST)) {
        return;
    }
    bool is_first = !state->has_grown && !op_order_has_first(planner); /* Regular learners get a head start. */
    for (uint32_t i = 0; i < planner->wanted->pool_count; i++) {
        is_first = is_first && op_pool_base_size(planner, i) == 0;
    }
    int64_t due_ns = (state->has_grown ? state->grown_ns : planner->started_ns) + (is_first ? 0 : wanted->cooldown_ns);
    due_ns = DL_MAX(due_ns, state->backoff_until_ns);
    if (planner->now_ns < due_ns) {
        op_planner_wake(planner, due_ns);
        return;
    }
    state->failures = state->last_failed ? state->failures : 0;
    state->last_failed = false;
    state->step = DL_MIN(next_step(planner, pool, census.with[OP_SUPPLY_COMING] > 0), room);
    state->extra += state->step;
    state->has_grown = true;
    state->grown_ns = planner->now_ns;
}

void op_scavenge_on_adopted(struct op_planner *planner, uint32_t pool)
{
    planner->scavenging[pool].has_adopted = true;
}

void op_scavenge_give_back(struct op_planner *planner, struct op_slot *slot, enum op_reason reason)
{
    op_slot_retire(slot, reason);
    planner->scavenging[slot->life.pool].extra--;
    back_off(planner, slot->life.pool, true);
}

void op_scavenge_on_edit(struct op_planner *planner)
{
    for (uint32_t i = 0; i < DL_SPEC_POOLS_MAX; i++) {
        planner->scavenging[i].has_trained = false;
    }
}

void op_scavenge_on_capacity(struct op_planner *planner)
{
    for (uint32_t i = 0; i < DL_SPEC_POOLS_MAX; i++) {
        planner->scavenging[i].backoff_until_ns = 0;
        planner->scavenging[i].failures = 0;
    }
}

static bool may_lack_room(const struct op_planner *planner, uint32_t pool)
{
    uint32_t placed = 0;
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        const struct op_slot *slot = &planner->learners[i];
        placed += op_slot_is_member(slot, pool) && op_slot_is_placed(slot);
    }
    return placed < op_pool_base_size(planner, pool) + planner->scavenging[pool].extra ||
           (planner->scavenging[pool].last_failed && room_to_grow(planner, pool) > 0);
}

void op_planner_scavenge(struct op_planner *planner)
{
    settle_extras(planner);
    for (uint32_t i = 0; i < planner->wanted->pool_count; i++) {
        scavenge_pool(planner, i);
        planner->plan->pools[i].may_lack_room = planner->wanted->pools[i].scavenges && may_lack_room(planner, i);
    }
}
