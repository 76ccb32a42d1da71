/* Decides how many learners each pool should have, which ids they get, and which learners go when
 * there are too many. */
#include "operator/reconcile/plan_pools.h"

#include <assert.h>

#include "common/mem.h"
#include "operator/reconcile/plan_backoff.h"
#include "operator/reconcile/plan_changes.h"
#include "operator/reconcile/plan_fallback.h"
#include "operator/reconcile/plan_gang.h"
#include "operator/reconcile/plan_join.h"
#include "operator/reconcile/plan_refusal.h"
#include "operator/reconcile/plan_slot.h"
#include "operator/reconcile/plan_trial.h"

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
        op_join_forget(slot);
        op_refusal_forget(slot);
        op_trial_forget(slot);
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
        if (one->has_merged != other->has_merged) {
            return other->has_merged;
        }
        if (one->is_edited != other->is_edited) {
            return one->is_edited;
        }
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

struct scaling { /* The last entries stand for OP_POOL_NONE. */
    uint32_t desired[DL_SPEC_POOLS_MAX + 1], members[DL_SPEC_POOLS_MAX + 1];
    struct op_slot *donor;
};

static void choose_sizes(struct op_planner *planner, struct scaling *scaling)
{
    uint32_t room = DL_MIN(planner->wanted->learners_max, (uint32_t)DL_SPEC_LEARNERS_MAX);
    for (uint32_t pool = 0; pool < planner->wanted->pool_count; pool++) {
        struct op_plan_pool *shown = &planner->plan->pools[pool];
        uint32_t base = op_pool_base_size(planner, pool);
        uint32_t desired = DL_MIN(base + planner->scavenging[pool].extra, room);
        shown->desired = desired - DL_MIN(desired, planner->fallbacks[pool].doubled);
        shown->scavenged = desired - DL_MIN(desired, base);
        planner->plan->desired += shown->desired;
        scaling->desired[pool] = desired;
        room -= desired;
    }
}

/* Whether a rollout would keep this learner for the sake of its optimizer state. */
static bool has_state(const struct op_planner *planner, const struct op_slot *slot)
{
    return planner->wanted->rolls && op_slot_is_staying(slot) && slot->seen.current->state == OP_RUNNING &&
           !slot->life.is_new;
}

/* Whether this plan has taken substitutes out of the pool, which are no longer needed. */
static bool releases_substitutes(const struct op_planner *planner, uint32_t pool)
{
    for (uint32_t i = 0; i < planner->wanted->pool_count; i++) {
        const struct op_plan_pool *lender = &planner->plan->pools[i];
        if (planner->wanted->pools[i].fallback_pool == pool && lender->lent < lender->lent_before) {
            return true;
        }
    }
    return false;
}

/* Whether the job needs all its learners, and has a place for one more during a rollout. */
static bool needs_extra_learner(const struct op_planner *planner)
{
    const struct op_wanted *wanted = planner->wanted;
    uint32_t desired = planner->plan->desired;
    return desired > 0 && desired <= wanted->quorum && desired + wanted->remote_learners < wanted->learners_max;
}

static const struct op_slot *find_trial(const struct op_planner *planner)
{
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        if (op_slot_is_trial(planner, &planner->learners[i])) {
            return &planner->learners[i];
        }
    }
    return NULL;
}

/* Every plan has to choose the same one, or its replacement would be removed again. So speed does not count here. */
static struct op_slot *choose_donor(struct op_planner *planner, const struct scaling *scaling)
{
    bool has_failed_trial = false;
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        const struct op_slot *slot = &planner->learners[i];
        has_failed_trial = has_failed_trial || (op_slot_is_trial(planner, slot) && op_slot_is_parked(planner, slot) &&
                                                op_slot_is_staying(slot));
    }
    if (!needs_extra_learner(planner)) {
        return NULL;
    }
    struct op_slot *donor = NULL;
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        struct op_slot *slot = &planner->learners[i];
        bool has_to_go = op_slot_is_outdated(slot) || scaling->desired[slot->life.pool] == 0;
        bool is_over = op_slot_is_parked(planner, slot) && !has_failed_trial;
        if (has_to_go && !is_over && has_state(planner, slot) && !releases_substitutes(planner, slot->life.pool) &&
            (donor == NULL || (donor->seen.current->has_merged && !slot->seen.current->has_merged))) {
            donor = slot;
        }
    }
    return donor;
}

/* A trial may never train. So a donor that was lost is replaced by a learner with the proven template. */
static void replace_donor(const struct op_planner *planner, struct scaling *scaling)
{
    const struct op_slot *trial = find_trial(planner);
    if (scaling->donor == NULL && needs_extra_learner(planner) && trial != NULL && !op_slot_is_connected(trial) &&
        !op_slot_is_parked(planner, trial) && !op_pool_starts_all(planner, trial->life.pool)) {
        scaling->desired[trial->life.pool]++;
    }
}

static struct op_slot *choose_victim(struct op_planner *planner, const struct scaling *scaling, uint32_t pool)
{
    struct op_slot *victim = NULL;
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        struct op_slot *slot = &planner->learners[i];
        if (op_slot_is_member(slot, pool) && slot != scaling->donor &&
            (victim == NULL || op_slot_goes_before(slot, victim))) {
            victim = slot;
        }
    }
    assert(victim != NULL);
    return victim;
}

/* Returns a pool that lacks learners, if the pools together lack at least `count`, and else OP_POOL_NONE. */
static uint32_t find_vacancy(const struct scaling *scaling, uint32_t count)
{
    uint32_t vacancies = 0, found = OP_POOL_NONE;
    for (uint32_t pool = DL_SPEC_POOLS_MAX; pool-- > 0;) {
        if (scaling->members[pool] < scaling->desired[pool]) {
            vacancies += scaling->desired[pool] - scaling->members[pool];
            found = pool;
        }
    }
    return vacancies >= count ? found : OP_POOL_NONE;
}

/* An edit that shrinks one pool and grows another, as a rename does, would stop all old learners before a new one runs.
 * So the best of the surplus take the vacancies, as outdated members that the rollout replaces. */
static void shrink(struct op_planner *planner, struct scaling *scaling, uint32_t pool)
{
    for (; scaling->members[pool] > scaling->desired[pool]; scaling->members[pool]--) {
        struct op_slot *victim = choose_victim(planner, scaling, pool);
        uint32_t vacancy = find_vacancy(scaling, scaling->members[pool] - scaling->desired[pool]);
        if (vacancy != OP_POOL_NONE && has_state(planner, victim) && !releases_substitutes(planner, pool)) {
            op_slot_assign(victim, vacancy);
            scaling->members[vacancy]++;
            continue;
        }
        op_slot_retire(victim, OP_REASON_SCALE_DOWN);
        if (op_slot_is(victim, OP_SLOT_FREE) && pool < planner->wanted->pool_count &&
            planner->wanted->pools[pool].scavenges) {
            op_planner_wake(planner, planner->now_ns); /* It had no pod, so no event follows, but the pool may grow. */
        }
    }
}

struct op_slot *op_planner_scale(struct op_planner *planner)
{
    struct scaling scaling = {0};
    for (uint32_t i = id_limit(planner); i < planner->learner_count; i++) {
        op_slot_retire(&planner->learners[i], OP_REASON_SCALE_DOWN);
    }
    choose_sizes(planner, &scaling);
    scaling.donor = choose_donor(planner, &scaling);
    replace_donor(planner, &scaling);
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        struct op_slot *slot = &planner->learners[i];
        if (slot == scaling.donor) {
            op_slot_assign(slot, OP_POOL_NONE);
        } else if (op_slot_is_kept(slot)) {
            scaling.members[slot->life.pool]++;
        }
    }
    for (uint32_t pool = 0; pool <= OP_POOL_NONE; pool++) {
        shrink(planner, &scaling, pool);
    }
    for (uint32_t pool = 0; pool < DL_SPEC_POOLS_MAX; pool++) {
        while (scaling.members[pool] < scaling.desired[pool] && add_member(planner, pool)) {
            scaling.members[pool]++;
        }
    }
    return scaling.donor;
}
