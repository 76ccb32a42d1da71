/* Chooses the template of each start during a rollout, and judges the trials (see plan_trial.h). */
#include "operator/reconcile/plan_trial.h"

#include <assert.h>

#include "common/mem.h"
#include "operator/reconcile/plan_backoff.h"
#include "operator/reconcile/plan_changes.h"
#include "operator/reconcile/plan_join.h"
#include "operator/reconcile/plan_nodes.h"
#include "operator/reconcile/plan_slot.h"

#define RESERVATION_NS INT64_C(300000000000)
#define CRASHES_OF_BROKEN_TEMPLATE 3
#define STARTS_OF_BROKEN_TEMPLATE 2 /* The second start is on another node. */

/* An edit puts every pool back to Stable, from where it moves on at once. */
static const bool allowed[OP_POOL_STAGE_COUNT][OP_POOL_STAGE_COUNT] = {
    [OP_POOL_STABLE] = {[OP_POOL_TRIAL] = true},
    [OP_POOL_TRIAL] = {[OP_POOL_WAVES] = true, [OP_POOL_HALTED] = true, [OP_POOL_STABLE] = true},
    [OP_POOL_WAVES] = {[OP_POOL_HALTED] = true, [OP_POOL_STABLE] = true},
    [OP_POOL_HALTED] = {[OP_POOL_TRIAL] = true, [OP_POOL_STABLE] = true},
};

static void move(enum op_pool_stage *stage, enum op_pool_stage to)
{
    assert(to == *stage || allowed[*stage][to]);
    *stage = to;
}

static bool has_failed(const struct op_pool_trial *trial)
{
    return trial->halt.cause != OP_HALT_NONE;
}

static bool is_failed_template(const struct op_planner *planner, uint64_t template)
{
    for (uint32_t pool = 0; pool < planner->wanted->pool_count; pool++) {
        if (has_failed(&planner->trials.pools[pool]) && planner->wanted->pools[pool].template == template) {
            return true;
        }
    }
    return false;
}

static void move_pools(struct op_planner *planner)
{
    struct op_trials *trials = &planner->trials;
    trials->failed_pool = OP_POOL_NONE;
    for (uint32_t pool = 0; pool < DL_SPEC_POOLS_MAX; pool++) {
        struct op_pool_trial *own = &trials->pools[pool];
        enum op_pool_stage *stage = &trials->stages[pool];
        if (!op_wanted_has_proven(planner->wanted, pool)) {
            move(stage, OP_POOL_STABLE);
            continue;
        }
        own->held_by = is_failed_template(planner, own->held_by) ? own->held_by : 0;
        bool is_halted = op_pool_trial_is_halted(own);
        if (*stage == OP_POOL_STABLE || (*stage == OP_POOL_HALTED && !is_halted)) {
            move(stage, OP_POOL_TRIAL);
        }
        move(stage, is_halted ? OP_POOL_HALTED : own->has_passed ? OP_POOL_WAVES : OP_POOL_TRIAL);
        if (has_failed(own) && own->edit > trials->pools[trials->failed_pool].edit) {
            trials->failed_pool = pool;
        }
    }
    trials->halt = trials->pools[trials->failed_pool].halt;
}

static enum op_pool_stage stage_of(const struct op_planner *planner, const struct op_slot *slot)
{
    return slot->kind == OP_LEARNER ? planner->trials.stages[slot->life.pool] : OP_POOL_STABLE;
}

bool op_pool_awaits_trial(const struct op_planner *planner, uint32_t pool)
{
    return planner->trials.stages[pool] != OP_POOL_STABLE && !planner->trials.pools[pool].has_passed;
}

bool op_pool_starts_all(const struct op_planner *planner, uint32_t pool)
{
    return planner->trials.starts_all && planner->trials.pools[pool].came_at_rest;
}

bool op_slot_is_trial(const struct op_planner *planner, const struct op_slot *slot)
{
    return op_slot_is_kept(slot) && slot->trial.is_updated && !slot->trial.is_banned &&
           op_pool_awaits_trial(planner, slot->life.pool);
}

/* Forgets the failures of a slot whose next start has another template. */
static void start_over(struct op_planner *planner, struct op_slot *slot)
{
    if (op_slot_is(slot, OP_SLOT_GIVEN_UP)) {
        op_slot_move(slot, OP_SLOT_WANTED, OP_REASON_REPLACEMENT);
    }
    op_backoff_reset(slot);
    op_join_forget_exits(slot);
    op_backoff_until(slot, planner->now_ns);
    slot->trial.start_errors = 0;
    slot->trial.is_rejected = false;
}

static bool is_refused(const struct op_slot *slot)
{
    return op_slot_is(slot, OP_SLOT_GIVEN_UP) && slot->life.reason == OP_REASON_REFUSED;
}

/* --- edits --- */

static void forget_edit(struct op_planner *planner)
{
    const struct op_wanted *wanted = planner->wanted;
    struct op_trials *trials = &planner->trials;
    bool is_first = trials->edit == 0;
    uint64_t acceptance = is_first ? wanted->acceptance : trials->acceptance;
    for (uint32_t pool = 0; pool < wanted->pool_count && is_first; pool++) { /* It may have changed after the end. */
        acceptance = wanted->pools[pool].trial.edit != 0 ? wanted->pools[pool].trial.acceptance : acceptance;
    }
    *trials = (struct op_trials){.edit = wanted->edit,
                                 .acceptance = acceptance,
                                 .starts_all = !is_first && (planner->is_suspended || wanted->suspend)};
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        struct op_slot *slot = &planner->learners[i];
        slot->trial = (struct op_slot_trial){
            .is_banned = is_refused(slot), .process = slot->trial.process, .evidence = slot->trial.evidence};
    }
}

/* Returns the number of the edit that this plan is the first to see, or 0. */
static uint32_t take_pools(struct op_planner *planner)
{
    const struct op_wanted *wanted = planner->wanted;
    struct op_trials *trials = &planner->trials;
    uint32_t latest = 0, begun = 0;
    for (uint32_t pool = 0; pool < wanted->pool_count; pool++) {
        latest = DL_MAX(latest, wanted->pools[pool].trial.edit);
    }
    for (uint32_t pool = 0; pool < DL_SPEC_POOLS_MAX; pool++) {
        struct op_pool_trial *own = &trials->pools[pool];
        if (wanted->pools[pool].trial.edit != 0 || !op_wanted_has_proven(wanted, pool)) {
            *own = wanted->pools[pool].trial;
        } else { /* It is empty, unless plan_saved.c has read it from the state of 0.6.0. */
            own->edit = begun = latest + 1;
            own->came_at_rest = trials->starts_all;
        }
        own->came_at_rest = own->came_at_rest && trials->starts_all;
        own->acceptance = wanted->acceptance;
    }
    return begun;
}

/* The latest edit that has failed or is being tried. An acceptance must not revive an older one that has failed. */
static uint32_t find_accepted_edit(const struct op_planner *planner)
{
    const struct op_trials *trials = &planner->trials;
    uint32_t edit = trials->pools[trials->failed_pool].edit;
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        const struct op_slot *slot = &planner->learners[i];
        if (op_slot_is_staying(slot) && slot->seen.current->state != OP_PENDING && !op_slot_is_parked(planner, slot)) {
            edit = DL_MAX(edit, trials->pools[slot->life.pool].edit);
        }
    }
    return edit;
}

/* A template that could not even train only gets another try. */
static bool can_be_waived(enum op_halt_cause cause)
{
    return cause == OP_HALT_NONE || cause == OP_HALT_REFUSED || cause == OP_HALT_LOSS;
}

static void accept(struct op_planner *planner, uint32_t edit)
{
    struct op_trials *trials = &planner->trials;
    bool has_halt = trials->failed_pool != OP_POOL_NONE;
    trials->is_accepted = trials->pools[trials->failed_pool].edit != edit || can_be_waived(trials->halt.cause);
    for (uint32_t pool = 0; pool < planner->wanted->pool_count; pool++) {
        struct op_pool_trial *own = &trials->pools[pool];
        if (own->edit == edit || !has_halt) {
            own->is_accepted = has_failed(own) ? can_be_waived(own->halt.cause) : trials->is_accepted;
            own->halt = (struct op_halt){0};
            own->held_by = 0;
        }
    }
}

bool op_trial_follow_spec(struct op_planner *planner)
{
    const struct op_wanted *wanted = planner->wanted;
    struct op_trials *trials = &planner->trials;
    if (trials->edit != wanted->edit) {
        forget_edit(planner);
    }
    uint32_t begun = take_pools(planner);
    move_pools(planner);
    bool is_accepted = trials->acceptance != wanted->acceptance && wanted->acceptance != 0;
    if (is_accepted) {
        accept(planner, begun != 0 ? begun : find_accepted_edit(planner));
        move_pools(planner);
    }
    trials->acceptance = wanted->acceptance;
    return is_accepted;
}

void op_trial_follow_work(struct op_planner *planner, const struct op_instance *instances, uint32_t count)
{
    for (const struct op_instance *it = instances; it < instances + count; it++) {
        bool is_new_work = it->kind == OP_LEARNER && it->has_merged && !it->is_edited &&
                           op_wanted_has_proven(planner->wanted, it->pool);
        for (uint32_t pool = 0; is_new_work && pool < planner->wanted->pool_count; pool++) {
            if (planner->trials.pools[pool].edit == planner->trials.pools[it->pool].edit) {
                planner->trials.pools[pool].work = OP_WORK_MERGED;
            }
        }
    }
}

/* --- starts --- */

static bool may_try(const struct op_planner *planner, const struct op_slot *slot)
{
    const struct op_slot_trial *own = &slot->trial;
    if (stage_of(planner, slot) != OP_POOL_TRIAL) {
        return stage_of(planner, slot) == OP_POOL_WAVES;
    }
    if (own->is_updated || own->is_exempt || own->is_banned || op_pool_starts_all(planner, slot->life.pool)) {
        return true;
    }
    uint32_t in_job = 0, in_pool = 0;
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        bool is_trial = op_slot_is_trial(planner, &planner->learners[i]);
        in_job += is_trial;
        in_pool += is_trial && planner->learners[i].life.pool == slot->life.pool;
    }
    return in_job == 0 || in_pool < planner->rollout.goals[slot->life.pool];
}

bool op_trial_choose(struct op_planner *planner, struct op_slot *slot)
{
    bool has_choice = stage_of(planner, slot) != OP_POOL_STABLE;
    bool is_updated = !has_choice || may_try(planner, slot);
    if (has_choice && is_updated && !slot->trial.is_updated) {
        start_over(planner, slot);
    }
    slot->trial.is_updated = is_updated;
    slot->trial.is_exempt = false;
    return is_updated || !op_trial_has_reservation(planner);
}

void op_trial_on_end(struct op_slot *slot, const struct op_instance *ended)
{
    slot->trial.start_errors += ended->has_start_error ? 1 : 0;
    /* A new operator may never have seen it run, and its saved state may be older than the start. An instance that has
     * vanished does not tell its template. */
    if (ended->end == OP_END_EXIT && !ended->is_edited && ended->pool == slot->life.pool) {
        slot->trial.is_updated = true;
    }
}

void op_trial_on_rejection(struct op_slot *slot)
{
    slot->trial.is_rejected = true;
}

void op_trial_forget(struct op_slot *slot)
{
    slot->trial = (struct op_slot_trial){0};
}

void op_trial_exempt(struct op_slot *slot)
{
    slot->trial.is_exempt = true;
}

void op_planner_recall_trials(struct op_planner *planner, bool are_stuck)
{
    struct op_trials *trials = &planner->trials;
    if (are_stuck) {
        trials->starts_all = false;
        trials->recalls = true;
    }
    bool has_trial[DL_SPEC_POOLS_MAX] = {0}, has_surplus = false;
    for (uint32_t i = 0; i < planner->learner_count && trials->recalls; i++) {
        struct op_slot *slot = &planner->learners[i];
        if (!op_slot_is_trial(planner, slot)) {
            continue;
        }
        if (has_trial[slot->life.pool] && !op_slot_is_connected(slot)) {
            has_surplus = true;
            if (op_slot_is_staying(slot) ? op_planner_withdraw(planner, slot, OP_REASON_TEMPLATE_CHANGED)
                                         : !op_slot_is_expected(slot)) {
                slot->trial.is_updated = slot->trial.is_exempt = false;
                start_over(planner, slot);
            }
        }
        has_trial[slot->life.pool] = true;
    }
    trials->recalls = has_surplus;
}

void op_trial_reserve_node(struct op_planner *planner)
{
    planner->trials.reserved_until_ns = planner->now_ns + RESERVATION_NS;
}

bool op_trial_has_reservation(struct op_planner *planner)
{
    return !op_planner_is_due(planner, planner->trials.reserved_until_ns);
}

/* --- verdicts --- */

/* A learner that is moving to another pool counts as outdated there. */
static void follow_template(struct op_slot *slot)
{
    if (op_slot_is_staying(slot)) {
        slot->trial.is_updated = !op_slot_is_outdated(slot);
    }
}

static void observe(struct op_planner *planner, struct op_slot *slot)
{
    const struct op_instance *current = slot->seen.current;
    struct op_slot_trial *own = &slot->trial;
    struct op_trials *trials = &planner->trials;
    follow_template(slot);
    uint64_t process = op_slot_is_staying(slot) ? (current->incarnation << 16) + current->restarts : 0;
    if (own->process != process) {
        own->process = process;
        own->evidence = (struct op_evidence){0};
        own->verdict = OP_VERDICT_OPEN;
    }
    if (op_slot_is_connected(slot)) {
        op_evidence_observe(&own->evidence, current->step, &current->delivery);
        own->is_banned = own->is_rejected = false;
        own->start_errors = 0;
        trials->starts_all = trials->starts_all && (own->is_updated || planner->wanted->suspend);
    }
    if (op_slot_is_staying(slot) && op_slot_is_trial(planner, slot) && op_trial_has_reservation(planner)) {
        trials->reserved_until_ns =
            current->state == OP_PENDING ? DL_MAX(trials->reserved_until_ns, current->node_due_ns) : 0;
    }
}

/* Whether the learner's template is known to train, so that its loss is a standard for others. */
static bool is_established(const struct op_planner *planner, const struct op_slot *slot)
{
    const struct op_instance *current = slot->seen.current;
    return op_slot_is_connected(slot) &&
           (current->has_proven_template || (!current->is_edited && !op_pool_awaits_trial(planner, current->pool)));
}

/* During a rollout a baseline only widens, so that it still covers the learners that were replaced. */
static void update_baselines(struct op_planner *planner)
{
    struct op_baseline fresh[OP_POOL_NONE + 1] = {0};
    bool is_stable = true; /* A pool that is halted or has no nodes may stay so for weeks. */
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        const struct op_slot *slot = &planner->learners[i];
        bool is_rolling = stage_of(planner, slot) == OP_POOL_TRIAL || stage_of(planner, slot) == OP_POOL_WAVES;
        is_stable = is_stable && !(is_rolling && op_slot_is_staying(slot) && slot->seen.current->state != OP_PENDING);
        if (is_established(planner, slot)) {
            op_baseline_add(&planner->baselines[slot->seen.current->pool], &slot->trial.evidence);
            op_baseline_add(&fresh[slot->seen.current->pool], &slot->trial.evidence);
            op_baseline_add(&fresh[OP_POOL_NONE], &slot->trial.evidence);
        }
    }
    for (uint32_t pool = 0; pool <= OP_POOL_NONE && is_stable; pool++) {
        if (planner->trials.stages[pool] == OP_POOL_STABLE &&
            (fresh[pool].has_loss || !planner->baselines[pool].has_loss)) {
            planner->baselines[pool] = fresh[pool];
        }
    }
}

/* The other pools of the same edit wait too, since it tends to bring them all the same code. */
static void halt(struct op_planner *planner, uint32_t failed, struct op_halt why)
{
    const struct op_wanted *wanted = planner->wanted;
    struct op_trials *trials = &planner->trials;
    if (has_failed(&trials->pools[failed])) {
        return;
    }
    for (uint32_t pool = 0; pool < wanted->pool_count; pool++) {
        struct op_pool_trial *own = &trials->pools[pool];
        if (!op_wanted_has_proven(wanted, pool) || has_failed(own)) {
            continue;
        }
        if (wanted->pools[pool].template == wanted->pools[failed].template) {
            own->halt = why;
        } else if (own->held_by == 0 && own->edit == trials->pools[failed].edit) {
            own->held_by = wanted->pools[failed].template;
        }
    }
    move_pools(planner);
    trials->starts_all = false;
    trials->reserved_until_ns = 0;
    op_planner_forgive_nodes(planner); /* The template's crashes were held against them. */
    start_over(planner, &planner->evaluator);
}

static void judge_training(struct op_planner *planner, struct op_slot *slot)
{
    struct op_slot_trial *own = &slot->trial;
    bool has_data_changed = slot->life.pool != OP_POOL_NONE && planner->wanted->pools[slot->life.pool].has_new_data;
    if (own->verdict == OP_VERDICT_GOOD || !op_slot_is_connected(slot)) {
        return;
    }
    struct op_baseline baseline =
        planner->baselines[planner->baselines[slot->life.pool].has_loss ? slot->life.pool : OP_POOL_NONE];
    baseline.has_loss = baseline.has_loss && !is_established(planner, slot) && !has_data_changed;
    bool is_accepted = stage_of(planner, slot) == OP_POOL_STABLE ? planner->trials.is_accepted
                                                                 : planner->trials.pools[slot->life.pool].is_accepted;
    own->verdict = op_evidence_judge(&own->evidence, is_accepted ? NULL : &baseline, planner->progress->fragments);
    if (!op_slot_is_trial(planner, slot) || stage_of(planner, slot) != OP_POOL_TRIAL) {
        return;
    }
    if (own->verdict > OP_VERDICT_GOOD) {
        halt(planner, slot->life.pool,
             (struct op_halt){.cause = own->verdict == OP_VERDICT_REFUSED ? OP_HALT_REFUSED : OP_HALT_LOSS,
                              .learner = slot->id,
                              .loss = op_evidence_mean_loss(&own->evidence),
                              .others_loss = baseline.loss});
    } else if (own->verdict == OP_VERDICT_GOOD && slot->backoff.crashes == 0) {
        planner->trials.pools[slot->life.pool].has_passed = true;
        move_pools(planner);
    } else {
        own->verdict = OP_VERDICT_OPEN; /* After a crash it must first train for as long as that counts. */
    }
}

static void judge_failures(struct op_planner *planner, struct op_slot *slot)
{
    struct op_slot_trial *own = &slot->trial;
    bool is_halted = stage_of(planner, slot) == OP_POOL_HALTED;
    bool is_broken =
        op_slot_is(slot, OP_SLOT_GIVEN_UP) || own->is_rejected || own->start_errors >= STARTS_OF_BROKEN_TEMPLATE;
    if (!op_slot_is_kept(slot) || stage_of(planner, slot) == OP_POOL_STABLE ||
        (is_refused(slot) && planner->wanted->is_guest)) {
        return;
    }
    if (own->is_updated && is_broken && !(own->is_banned && is_refused(slot))) {
        enum op_halt_cause cause = slot->life.reason == OP_REASON_NOT_JOINED ? OP_HALT_ABSENT : OP_HALT_FAILS;
        halt(planner, slot->life.pool,
             (struct op_halt){.cause = own->is_rejected ? OP_HALT_INVALID : cause, .learner = slot->id});
        start_over(planner, slot);
    } else if (!own->is_updated && !is_halted && (is_broken || slot->backoff.crashes >= CRASHES_OF_BROKEN_TEMPLATE)) {
        /* The proven template no longer works, which may be the reason for the edit. */
        own->is_banned = is_refused(slot);
        own->is_exempt = true;
        start_over(planner, slot);
    }
}

void op_planner_judge_trials(struct op_planner *planner)
{
    if (!planner->wanted->rolls) {
        return;
    }
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        observe(planner, &planner->learners[i]);
    }
    update_baselines(planner);
    for (uint32_t i = 0; i < planner->learner_count && !planner->ending.is_ending; i++) {
        judge_training(planner, &planner->learners[i]);
        judge_failures(planner, &planner->learners[i]);
    }
}

/* --- proven templates --- */

struct pool_state {
    bool has_nodes, has_outdated, has_merged, has_good, has_failures;
};

/* A first template has no rival, so one merged push proves it. It may come with an edit of the other pools, though, and
 * while they have outdated learners it needs as much evidence as a trial. */
void op_planner_prove_pools(struct op_planner *planner)
{
    struct pool_state pools[DL_SPEC_POOLS_MAX + 1] = {0};
    const struct op_wanted *wanted = planner->wanted;
    bool has_outdated = false;
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        struct op_slot *slot = &planner->learners[i];
        struct pool_state *pool = &pools[slot->life.pool];
        follow_template(slot);
        bool has_node = op_slot_is_staying(slot) && slot->seen.current->state != OP_PENDING;
        pool->has_nodes = pool->has_nodes || has_node;
        pool->has_outdated = pool->has_outdated || (has_node && op_slot_is_outdated(slot));
        pool->has_merged = pool->has_merged || (has_node && slot->seen.current->has_merged);
        pool->has_good = pool->has_good || (has_node && slot->trial.verdict == OP_VERDICT_GOOD);
        pool->has_failures = pool->has_failures || (op_slot_is_kept(slot) && slot->trial.is_updated &&
                                                    slot->backoff.crashes + slot->backoff.failed_starts > 0);
        has_outdated = has_outdated || pool->has_outdated;
    }
    for (uint32_t i = 0; i < wanted->pool_count; i++) {
        const struct pool_state *pool = &pools[i];
        bool is_proven = op_wanted_has_proven(wanted, i)
                             ? planner->trials.stages[i] == OP_POOL_WAVES && !pool->has_failures
                             : pool->has_merged && (!has_outdated || pool->has_good);
        planner->plan->pools[i].is_newly_proven = is_proven && !pool->has_outdated && !wanted->pools[i].is_proven;
        planner->plan->pools[i].is_idle = !pool->has_nodes && !pool->has_failures;
    }
}
