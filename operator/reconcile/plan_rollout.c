/* Replaces outdated learners in waves, one pool at a time.
 *
 * A learner is stopped before its replacement starts, so no spare GPU is needed, and the replacement copies the
 * training state from a learner that stays. A pool's first wave is one learner, the trial (plan_trial.h). Later ones
 * double, up to a quarter of the pool. A wave waits until every up-to-date learner that has a node is proven: the
 * evidence is good, and it has not crashed lately.
 *
 * Learners without a node cannot all be waited for, since a pool may always have some, and any of them may get the node
 * that a wave has freed. Instead a wave of N sets the pool's goal to N more proven learners than it has. Since pools
 * may share nodes, N more in the whole job will do too.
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
#include "operator/reconcile/plan_trial.h"

#define WAVE_SHARE 4
#define SLOW_NS INT64_C(1800000000000) /* A learner that runs for so long without joining counts as stuck. */

struct survey {
    struct {
        uint32_t outdated, updated, proven;
        const struct op_slot *unplaced; /* An up-to-date learner without a node. */
        const struct op_slot *refused;  /* One that the syncers refuse. It may be banned, whatever its template. */
    } pools[DL_SPEC_POOLS_MAX + 1];
    uint32_t outdated, connected, proven;
    uint32_t pending, pending_outdated;
};

void op_rollout_on_edit(struct op_planner *planner)
{
    planner->rollout.calm_since_ns = 0;
    planner->rollout.job_goal = 0;
    planner->rollout.leaver = (struct op_leaver){0};
    for (uint32_t pool = 0; pool < DL_SPEC_POOLS_MAX; pool++) { /* The proven learners may be outdated again. */
        planner->rollout.goals[pool] =
            op_wanted_has_proven(planner->wanted, pool) ? 0 : DL_MIN(planner->rollout.goals[pool], 1u);
    }
}

static bool has_lasted(struct op_planner *planner, int64_t since_ns)
{
    return since_ns != 0 && op_planner_is_due(planner, since_ns + planner->wanted->limits.settle_ns);
}

/* --- what the rollout waits for --- */

/* Keeps in `*since_ns` the time from which something has been true, or 0. */
static void track(int64_t *since_ns, bool is_true, int64_t now_ns)
{
    *since_ns = !is_true ? 0 : *since_ns != 0 ? *since_ns : now_ns;
}

static bool is_replaceable(const struct op_planner *planner, const struct op_slot *slot)
{
    return op_slot_is_staying(slot) && op_slot_is_outdated(slot) && !op_slot_is_parked(planner, slot);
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

static bool is_slow(struct op_planner *planner, const struct op_slot *slot)
{
    const struct op_instance *current = slot->seen.current;
    return current != NULL && current->state == OP_RUNNING && current->is_watched && !current->has_merged &&
           op_planner_is_due(planner, current->started_ns + SLOW_NS);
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
    } else if (op_slot_is_trial(planner, slot) && op_slot_is_staying(slot) && current->state == OP_PENDING &&
               !current->avoids_nodes) {
        survey->pools[slot->life.pool].unplaced = slot; /* Even after a failure, since it needs a node to be judged. */
    } else if (slot->join.absent_exits > 0) {
        wait_for(planner, slot, OP_ROLLOUT_NOT_TRAINING);
    } else if (op_slot_is(slot, OP_SLOT_GIVEN_UP) || slot->backoff.crashes > 0 || slot->backoff.failed_starts > 0) {
        wait_for(planner, slot, OP_ROLLOUT_FAILING);
    } else if (slot->trial.verdict > OP_VERDICT_GOOD) {
        wait_for(planner, slot, OP_ROLLOUT_NOT_TRAINING);
    } else if (slot->trial.verdict == OP_VERDICT_GOOD && has_lasted(planner, slot->training_since_ns)) {
        survey->pools[slot->life.pool].proven++;
        survey->proven++;
    } else if (is_unplaced(planner, slot)) {
        survey->pools[slot->life.pool].unplaced = slot;
    } else {
        wait_for(planner, slot, OP_ROLLOUT_STARTING);
    }
}

static void judge_pool(struct op_planner *planner, uint32_t pool, const struct survey *survey, bool has_donor)
{
    const struct op_slot *unplaced = survey->pools[pool].unplaced;
    /* A scavenging pool removes a learner that finds no node, and adds another later. */
    bool tries_again = planner->wanted->pools[pool].scavenges && planner->scavenging[pool].last_failed;
    uint32_t goal = DL_MIN(planner->rollout.goals[pool], DL_MAX(survey->pools[pool].updated, tries_again ? 1u : 0u));
    bool is_job_short = planner->rollout.job_goal == 0 || survey->proven < planner->rollout.job_goal;
    bool is_short = survey->pools[pool].proven < goal && is_job_short;
    bool is_awaited = is_short || has_donor || op_pool_awaits_trial(planner, pool);
    if (unplaced != NULL && is_awaited &&
        ((is_short && op_trial_has_reservation(planner)) || !lacks_room(planner, unplaced))) {
        wait_for(planner, unplaced, OP_ROLLOUT_STARTING);
    } else if (planner->plan->rollout.wait != OP_ROLLOUT_FREE) {
        return;
    } else if (survey->pools[pool].refused != NULL && (is_short || has_donor)) {
        wait_for(planner, survey->pools[pool].refused, OP_ROLLOUT_FAILING);
    } else if (is_short) {
        wait_for(planner, unplaced, OP_ROLLOUT_NO_ROOM);
    }
}

/* --- learners that go at once --- */

/* A trial cannot pass while the learners that its rounds need are waiting for nodes that the edit has given up. */
static bool starves_trial(const struct op_planner *planner)
{
    uint32_t connected = planner->wanted->remote_learners;
    bool has_trial = false;
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        const struct op_slot *slot = &planner->learners[i];
        connected += op_slot_is_connected(slot);
        has_trial = has_trial || (op_slot_is_connected(slot) && op_slot_is_trial(planner, slot));
    }
    return has_trial && connected < planner->wanted->quorum;
}

/* Whether an idle learner with the proven template should make way for the new one. */
static bool yields(struct op_planner *planner, struct op_slot *slot)
{
    bool is_pending = slot->seen.current->state == OP_PENDING;
    if (op_slot_is_parked(planner, slot)) {
        return false;
    }
    if (is_pending && lacks_room(planner, slot) && starves_trial(planner)) {
        op_trial_exempt(slot);
    }
    return slot->trial.is_exempt || op_pool_starts_all(planner, slot->life.pool) ||
           !op_pool_awaits_trial(planner, slot->life.pool) || (is_pending && op_trial_has_reservation(planner));
}

/* Whether it has a template that has failed: the one that halted the rollout, or that of an earlier edit. Learners that
 * train well stay if their template passed its trial and failed only later. */
static bool is_condemned(const struct op_planner *planner, const struct op_slot *slot)
{
    const struct op_instance *current = slot->seen.current;
    if (current->is_edited) {
        return !current->has_proven_template && slot->trial.verdict > OP_VERDICT_GOOD;
    }
    return planner->trials.stages[current->pool] == OP_POOL_HALTED &&
           (op_pool_awaits_trial(planner, current->pool) || !current->has_merged);
}

/* Whether the learner has yet to take a step, in a pool that has no earlier template to fall back to. */
static bool has_nothing_to_lose(const struct op_planner *planner, const struct op_slot *slot)
{
    const struct op_instance *current = slot->seen.current;
    return current->is_edited && current->is_watched && !slot->join.has_stepped &&
           (slot->life.was_started_here || current->restarts > 0) && slot->life.pool != OP_POOL_NONE &&
           !op_wanted_has_proven(planner->wanted, slot->life.pool);
}

void op_rollout_replace_idle(struct op_planner *planner, struct op_slot *slot)
{
    if (!op_slot_is_staying(slot)) {
        return;
    }
    const struct op_instance *current = slot->seen.current;
    bool is_down = current->state != OP_RUNNING && (!slot->join.has_joined || current->restarts > 1);
    bool is_idle = is_down || has_nothing_to_lose(planner, slot) ||
                   (slot->life.is_new && has_lasted(planner, slot->join.absent_since_ns));
    bool goes = current->is_outdated;
    if (slot->kind == OP_EVALUATOR) {
        goes = goes || current->is_edited;
    } else if (planner->wanted->rolls && op_slot_is_outdated(slot) && is_idle) {
        goes = goes || !op_wanted_has_proven(planner->wanted, slot->life.pool) ||
               (current->is_edited && !current->has_proven_template) || yields(planner, slot);
    }
    if (goes) {
        (void)op_planner_withdraw(planner, slot, OP_REASON_TEMPLATE_CHANGED);
    } else if (current->has_other_image) {
        (void)op_planner_withdraw(planner, slot, OP_REASON_IMAGE_DIFFERS);
    } else if (slot->kind == OP_LEARNER && is_condemned(planner, slot)) {
        (void)op_planner_hand_over(planner, slot, OP_REASON_TEMPLATE_CHANGED);
    }
}

/* --- edits that all learners try at once --- */

/* Whether there are trials, and each one lacks room or has not joined for a long time. */
static bool are_trials_stuck(struct op_planner *planner)
{
    bool has_stuck = false;
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        const struct op_slot *slot = &planner->learners[i];
        if (!op_slot_is_trial(planner, slot)) {
            continue;
        }
        if (!op_slot_is_up(slot)) {
            has_stuck = has_stuck || slot->gang.withdrawals > 0 || planner->wanted->is_quota_full;
        } else if (is_unplaced(planner, slot) ? lacks_room(planner, slot)
                                              : is_slow(planner, slot) && !op_slot_is_connected(slot)) {
            has_stuck = true;
        } else {
            return false;
        }
    }
    return has_stuck;
}

/* --- waves --- */

/* A trial needs a node, so it takes the place of a learner that has one. Learners of earlier edits go first. */
static bool is_replaced_before(const struct op_slot *a, const struct op_slot *b)
{
    const struct op_instance *one = a->seen.current, *other = b->seen.current;
    if ((one->state == OP_PENDING) != (other->state == OP_PENDING)) {
        return other->state == OP_PENDING;
    }
    if (one->has_proven_template != other->has_proven_template) {
        return other->has_proven_template;
    }
    return op_slot_goes_before(a, b);
}

static struct op_slot *choose_outdated(struct op_planner *planner, uint32_t pool)
{
    struct op_slot *victim = NULL;
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        struct op_slot *slot = &planner->learners[i];
        if (is_replaceable(planner, slot) && slot->life.pool == pool &&
            (victim == NULL || is_replaced_before(slot, victim))) {
            victim = slot;
        }
    }
    return victim;
}

/* Sets the goal for which a learner was stopped, once it has gone. One that stores the state leaves by itself. */
static void follow_leaver(struct op_planner *planner)
{
    struct op_leaver *leaver = &planner->rollout.leaver;
    if (leaver->incarnation != 0 && planner->learners[leaver->id].life.counted >= leaver->incarnation) {
        if (leaver->pool != OP_POOL_NONE) {
            planner->rollout.goals[leaver->pool] = leaver->goal;
            planner->rollout.job_goal = leaver->job_goal;
        }
        *leaver = (struct op_leaver){0};
    }
}

/* Stops a learner so that `pool` gets `gain` more proven ones. Any pending pod may take the node that this frees, so
 * before a trial the outdated ones are withdrawn. */
static bool stop(struct op_planner *planner, const struct survey *survey, struct op_slot *slot, uint32_t pool,
                 uint32_t gain)
{
    if (slot->seen.current->state == OP_PENDING) { /* It frees no node, so nothing can be expected in return. */
        op_trial_exempt(slot);
        return op_planner_withdraw(planner, slot, OP_REASON_TEMPLATE_CHANGED);
    }
    if (survey->pending > 0 && op_pool_awaits_trial(planner, pool)) {
        op_trial_reserve_node(planner);
        if (survey->pending_outdated > 0) {
            op_planner_wake(planner, planner->now_ns);
            return false;
        }
    }
    planner->rollout.leaver = (struct op_leaver){.id = slot->id,
                                                 .incarnation = slot->life.incarnation,
                                                 .pool = pool,
                                                 .goal = survey->pools[pool].proven + gain,
                                                 .job_goal = survey->proven + gain};
    bool is_stopped = op_planner_hand_over(planner, slot, OP_REASON_TEMPLATE_CHANGED);
    follow_leaver(planner);
    return is_stopped;
}

/* A pool whose trial is waiting for a node gains nothing from a second one, if that frees no node either. */
static bool has_wave(struct op_planner *planner, const struct survey *survey, uint32_t pool)
{
    const struct op_slot *victim = choose_outdated(planner, pool);
    return victim != NULL && (victim->seen.current->state != OP_PENDING || survey->pools[pool].unplaced == NULL);
}

static void stop_wave(struct op_planner *planner, const struct survey *survey)
{
    uint32_t pool = 0;
    while (!has_wave(planner, survey, pool)) {
        if (pool++ == OP_POOL_NONE) {
            return;
        }
    }
    uint32_t proven = survey->pools[pool].proven, outdated = survey->pools[pool].outdated;
    uint32_t spare = survey->connected - DL_MIN(survey->connected, planner->wanted->quorum);
    uint32_t wave = DL_MAX(DL_MIN(DL_MIN(proven, spare), (proven + outdated) / WAVE_SHARE), 1u);
    for (uint32_t stopped = 1; stopped <= wave; stopped++) {
        struct op_slot *victim = choose_outdated(planner, pool);
        if (victim == NULL || !stop(planner, survey, victim, pool, stopped)) {
            return;
        }
        op_backoff_reset(victim);
    }
}

static void stop_donor(struct op_planner *planner, const struct survey *survey, struct op_slot *donor)
{
    uint32_t pool = 0;
    while (pool < OP_POOL_NONE && survey->pools[pool].unplaced == NULL) {
        pool++;
    }
    if (stop(planner, survey, donor, pool, 1)) {
        op_slot_retire(donor, OP_REASON_TEMPLATE_CHANGED);
    }
}

/* A pool that awaits its trial keeps its goal while all its learners are away, or it would give up another one. */
static void drop_goals(struct op_planner *planner)
{
    for (uint32_t pool = 0; pool < DL_SPEC_POOLS_MAX; pool++) {
        if (planner->trials.stages[pool] != OP_POOL_TRIAL) {
            planner->rollout.goals[pool] = 0;
        }
    }
}

void op_planner_roll(struct op_planner *planner, struct op_slot *donor, bool may_start)
{
    struct survey survey = {0};
    bool is_any_leaving = false;
    follow_leaver(planner);
    if (may_start) {
        op_planner_recall_trials(planner, planner->trials.starts_all && are_trials_stuck(planner));
    }
    track(&planner->rollout.calm_since_ns, are_syncers_up(planner), planner->now_ns);
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        struct op_slot *slot = &planner->learners[i];
        track(&slot->training_since_ns, op_slot_is_connected(slot) && slot->seen.current->has_merged, planner->now_ns);
        is_any_leaving = is_any_leaving || op_slot_is(slot, OP_SLOT_LEAVING);
        survey.connected += op_slot_is_connected(slot) ? 1 : 0;
        survey.outdated += is_replaceable(planner, slot) ? 1 : 0;
        bool is_pending = op_slot_is_staying(slot) && slot->seen.current->state == OP_PENDING;
        survey.pending += is_pending;
        survey.pending_outdated += is_pending && is_replaceable(planner, slot);
        if (op_slot_is_trial(planner, slot) && op_slot_is_staying(slot) && !is_pending) {
            planner->rollout.goals[slot->life.pool] = 0; /* The template fits, so if it is preempted, try again. */
        }
        survey.pools[slot->life.pool].outdated += is_replaceable(planner, slot) ? 1 : 0;
    }
    if (!planner->wanted->rolls || survey.outdated == 0 || (donor != NULL && op_slot_is_parked(planner, donor))) {
        drop_goals(planner);
        return;
    }
    if (!may_start) {
        return;
    }
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        const struct op_slot *slot = &planner->learners[i];
        if (!op_slot_is_kept(slot) || is_replaceable(planner, slot) || op_slot_is_parked(planner, slot)) {
            continue;
        }
        if (!op_slot_uses_proven(planner->wanted, slot)) {
            judge_updated(planner, slot, &survey);
        } else if (op_slot_is_up(slot)) { /* Its next start may be the trial. */
            wait_for(planner, NULL, OP_ROLLOUT_STARTING);
        }
    }
    if (is_any_leaving) { /* It still holds a node and a place that a replacement may need. */
        wait_for(planner, NULL, OP_ROLLOUT_STARTING);
    }
    for (uint32_t pool = 0; pool < planner->wanted->pool_count; pool++) {
        if (planner->trials.stages[pool] == OP_POOL_HALTED) {
            planner->rollout.goals[pool] = 0;
        }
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
