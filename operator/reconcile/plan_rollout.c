/* Replaces outdated learners in waves, one pool at a time.
 *
 * A learner is stopped before its replacement starts, so no spare GPU is needed, and the replacement copies the
 * optimizer state from a learner that stays. A pool's first wave is one learner. Later ones double, up to a quarter of
 * the pool. A wave waits until every up-to-date learner that has a node is proven: its pushes are merged, and it has
 * not crashed lately. So a broken template costs one learner.
 *
 * Learners without a node cannot all be waited for, since a pool may always have some, and any of them may get the node
 * that a wave has freed. Instead a wave of N sets the pool's goal to N more proven learners than it has.
 *
 * A job with no learner to spare starts the replacement first, beside a donor (plan_pools.h). The donor is stopped when
 * that one is proven, or has found no room. */
#include "operator/reconcile/plan_rollout.h"

#include <string.h>

#include "common/mem.h"
#include "operator/reconcile/plan_backoff.h"
#include "operator/reconcile/plan_changes.h"
#include "operator/reconcile/plan_keeping.h"
#include "operator/reconcile/plan_pools.h"
#include "operator/reconcile/plan_slot.h"
#include "operator/reconcile/plan_supply.h"

#define WAVE_SHARE 4
#define SLOW_NS INT64_C(1800000000000) /* A learner that runs for so long without a merge is reported. */

struct survey {
    struct {
        uint32_t outdated, updated, proven;
        const struct op_slot *unplaced; /* An up-to-date learner without a node. */
        const struct op_slot *refused;  /* One that the syncers refuse. It may be banned, whatever its template. */
    } pools[DL_SPEC_POOLS_MAX + 1];
    uint32_t outdated, connected;
};

void op_rollout_on_edit(struct op_planner *planner)
{
    planner->rollout.calm_since_ns = 0;
    for (uint32_t pool = 0; pool < DL_SPEC_POOLS_MAX; pool++) { /* The proven learners may be outdated again. */
        planner->rollout.goals[pool] = DL_MIN(planner->rollout.goals[pool], 1u);
    }
}

static bool has_lasted(struct op_planner *planner, int64_t since_ns)
{
    return since_ns != 0 && op_planner_is_due(planner, since_ns + planner->wanted->limits.settle_ns);
}

void op_rollout_replace_idle(struct op_planner *planner, struct op_slot *slot)
{
    if (!op_slot_is_staying(slot) || !(op_slot_is_outdated(slot) || slot->seen.current->is_outdated)) {
        return;
    }
    const struct op_instance *current = slot->seen.current;
    bool is_down = current->state != OP_RUNNING && (!slot->join.has_joined || current->restarts > 1);
    bool is_idle = is_down || (slot->life.is_new && has_lasted(planner, slot->join.absent_since_ns));
    if (current->is_outdated || slot->kind == OP_EVALUATOR || (planner->wanted->rolls && is_idle)) {
        (void)op_planner_withdraw(planner, slot, OP_REASON_TEMPLATE_CHANGED);
    }
}

/* --- what the rollout waits for --- */

/* Keeps in `*since_ns` the time from which something has been true, or 0. */
static void track(int64_t *since_ns, bool is_true, int64_t now_ns)
{
    *since_ns = !is_true ? 0 : *since_ns != 0 ? *since_ns : now_ns;
}

static bool is_connected(const struct op_slot *slot)
{
    return op_slot_is_staying(slot) && slot->seen.current->state == OP_RUNNING && slot->seen.current->connected;
}

static bool is_replaceable(const struct op_slot *slot)
{
    return op_slot_is_staying(slot) && op_slot_is_outdated(slot);
}

/* An edit may restart the syncers too, and a learner that stops meanwhile could not deliver its last work. */
static bool are_syncers_up(const struct op_planner *planner)
{
    const struct op_wanted *wanted = planner->wanted;
    return op_planner_count_ready_syncers(planner) == wanted->shards && !wanted->is_status_stale &&
           !wanted->holds_learners && !wanted->holds_work;
}

static bool is_unplaced(const struct op_planner *planner, const struct op_slot *slot)
{
    if (op_slot_is_up(slot)) {
        return op_slot_is_staying(slot) && slot->seen.current->state == OP_PENDING;
    }
    /* A slot that is due and was not started is held back by learners.max. */
    return slot->gang.withdrawals > 0 || planner->wanted->is_quota_full ||
           planner->now_ns >= slot->backoff.next_start_ns;
}

/* Whether an unplaced learner has had its time. A queue may hold it without a verdict of the scheduler. */
static bool lacks_room(struct op_planner *planner, const struct op_slot *slot)
{
    const struct op_instance *current = slot->seen.current;
    return current == NULL || op_planner_supply(planner, slot) == OP_SUPPLY_NONE ||
           (op_planner_is_due(planner, current->since_ns + planner->wanted->pools[slot->life.pool].pending_ns) &&
            !op_planner_awaits_node(planner, current));
}

static void wait_for(struct op_planner *planner, const struct op_slot *slot, enum op_rollout_wait wait)
{
    if (wait > planner->plan->rollout.wait) {
        planner->plan->rollout.wait = wait;
        planner->plan->rollout.awaited_id = slot != NULL ? slot->id : UINT32_MAX;
    }
}

static void judge_updated(struct op_planner *planner, const struct op_slot *slot, struct survey *survey)
{
    const struct op_instance *current = slot->seen.current;
    survey->pools[slot->life.pool].updated++;
    if (op_slot_is(slot, OP_SLOT_GIVEN_UP) && slot->life.reason == OP_REASON_REFUSED) {
        survey->pools[slot->life.pool].refused = slot;
    } else if (slot->join.absent_exits > 0) {
        wait_for(planner, slot, OP_ROLLOUT_NOT_TRAINING);
    } else if (op_slot_is(slot, OP_SLOT_GIVEN_UP) || slot->backoff.crashes > 0 || slot->backoff.failed_starts > 0) {
        wait_for(planner, slot, OP_ROLLOUT_FAILING);
    } else if (has_lasted(planner, slot->training_since_ns)) {
        survey->pools[slot->life.pool].proven++;
    } else if (is_unplaced(planner, slot)) {
        survey->pools[slot->life.pool].unplaced = slot;
    } else {
        bool is_slow = current != NULL && current->state == OP_RUNNING && current->is_watched && !current->has_merged &&
                       op_planner_is_due(planner, current->started_ns + SLOW_NS);
        wait_for(planner, slot,
                 is_slow || slot->join.absent_restarts > 0 ? OP_ROLLOUT_NOT_TRAINING : OP_ROLLOUT_STARTING);
    }
}

static void judge_pool(struct op_planner *planner, uint32_t pool, const struct survey *survey, bool has_donor)
{
    const struct op_slot *unplaced = survey->pools[pool].unplaced;
    /* A scavenging pool removes a learner that finds no node, and adds another later. */
    bool tries_again = planner->wanted->pools[pool].scavenges && planner->scavenging[pool].last_failed;
    uint32_t goal = DL_MIN(planner->rollout.goals[pool], DL_MAX(survey->pools[pool].updated, tries_again ? 1u : 0u));
    bool is_short = survey->pools[pool].proven < goal;
    if (unplaced != NULL && (is_short || has_donor) && !lacks_room(planner, unplaced)) {
        wait_for(planner, unplaced, OP_ROLLOUT_STARTING);
    } else if (planner->plan->rollout.wait != OP_ROLLOUT_FREE) {
        return;
    } else if (survey->pools[pool].refused != NULL && (is_short || has_donor)) {
        wait_for(planner, survey->pools[pool].refused, OP_ROLLOUT_FAILING);
    } else if (is_short) {
        wait_for(planner, unplaced, OP_ROLLOUT_NO_ROOM);
    }
}

/* --- waves --- */

static struct op_slot *choose_outdated(struct op_planner *planner, uint32_t pool)
{
    struct op_slot *victim = NULL;
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        struct op_slot *slot = &planner->learners[i];
        if (is_replaceable(slot) && slot->life.pool == pool && (victim == NULL || op_slot_goes_before(slot, victim))) {
            victim = slot;
        }
    }
    return victim;
}

static bool stop(struct op_planner *planner, struct op_slot *slot)
{
    return !op_keeping_holds(planner, slot, OP_REASON_TEMPLATE_CHANGED) &&
           op_planner_withdraw(planner, slot, OP_REASON_TEMPLATE_CHANGED);
}

static void stop_wave(struct op_planner *planner, const struct survey *survey)
{
    uint32_t pool = 0;
    while (survey->pools[pool].outdated == 0) {
        pool++;
    }
    uint32_t proven = survey->pools[pool].proven, outdated = survey->pools[pool].outdated;
    uint32_t spare = survey->connected - DL_MIN(survey->connected, planner->wanted->quorum);
    uint32_t wave = DL_MAX(DL_MIN(DL_MIN(proven, spare), (proven + outdated) / WAVE_SHARE), 1u);
    for (uint32_t stopped = 1; stopped <= wave; stopped++) {
        struct op_slot *victim = choose_outdated(planner, pool);
        if (victim == NULL || !stop(planner, victim)) {
            return;
        }
        op_backoff_reset(victim);
        planner->rollout.goals[pool] = proven + stopped;
    }
}

static void stop_donor(struct op_planner *planner, const struct survey *survey, struct op_slot *donor)
{
    if (!stop(planner, donor)) {
        return;
    }
    op_slot_retire(donor, OP_REASON_TEMPLATE_CHANGED);
    for (uint32_t pool = 0; pool < DL_SPEC_POOLS_MAX; pool++) {
        if (survey->pools[pool].unplaced != NULL) {
            planner->rollout.goals[pool] = survey->pools[pool].proven + 1;
        }
    }
}

void op_planner_roll(struct op_planner *planner, struct op_slot *donor, bool may_start)
{
    struct survey survey = {0};
    bool is_any_leaving = false;
    track(&planner->rollout.calm_since_ns, are_syncers_up(planner), planner->now_ns);
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        struct op_slot *slot = &planner->learners[i];
        track(&slot->training_since_ns, is_connected(slot) && slot->seen.current->has_merged, planner->now_ns);
        is_any_leaving = is_any_leaving || op_slot_is(slot, OP_SLOT_LEAVING);
        survey.connected += is_connected(slot) ? 1 : 0;
        survey.outdated += is_replaceable(slot) ? 1 : 0;
        survey.pools[slot->life.pool].outdated += is_replaceable(slot) ? 1 : 0;
    }
    if (!planner->wanted->rolls || survey.outdated == 0) {
        memset(planner->rollout.goals, 0, sizeof planner->rollout.goals);
        return;
    }
    if (!may_start) {
        return;
    }
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        const struct op_slot *slot = &planner->learners[i];
        if (op_slot_is_kept(slot) && !is_replaceable(slot)) {
            judge_updated(planner, slot, &survey);
        }
    }
    if (is_any_leaving) { /* It still holds a node and a place that a replacement may need. */
        wait_for(planner, NULL, OP_ROLLOUT_STARTING);
    }
    for (uint32_t pool = 0; pool < planner->wanted->pool_count; pool++) {
        judge_pool(planner, pool, &survey, donor != NULL);
    }
    if (planner->plan->rollout.wait != OP_ROLLOUT_FREE || !has_lasted(planner, planner->rollout.calm_since_ns)) {
        return;
    }
    memset(planner->rollout.goals, 0, sizeof planner->rollout.goals);
    if (donor != NULL) {
        stop_donor(planner, &survey, donor);
    } else {
        stop_wave(planner, &survey);
    }
}
