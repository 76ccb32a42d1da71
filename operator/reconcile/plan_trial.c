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

static void move_pools(struct op_planner *planner)
{
    struct op_trials *trials = &planner->trials;
    bool is_halted = trials->halt.cause != OP_HALT_NONE, has_rollout = false;
    for (uint32_t pool = 0; pool < DL_SPEC_POOLS_MAX; pool++) {
        enum op_pool_stage *stage = &trials->stages[pool];
        if (!op_wanted_has_proven(planner->wanted, pool)) {
            move(stage, OP_POOL_STABLE);
            continue;
        }
        if (*stage == OP_POOL_STABLE || (*stage == OP_POOL_HALTED && !is_halted)) {
            move(stage, OP_POOL_TRIAL);
        }
        move(stage, is_halted ? OP_POOL_HALTED : trials->has_passed[pool] ? OP_POOL_WAVES : OP_POOL_TRIAL);
        has_rollout = true;
    }
    trials->halt = has_rollout || !planner->wanted->rolls ? trials->halt : (struct op_halt){0};
}

static enum op_pool_stage stage_of(const struct op_planner *planner, const struct op_slot *slot)
{
    return slot->kind == OP_LEARNER ? planner->trials.stages[slot->life.pool] : OP_POOL_STABLE;
}

bool op_pool_awaits_trial(const struct op_planner *planner, uint32_t pool)
{
    return planner->trials.stages[pool] != OP_POOL_STABLE && !planner->trials.has_passed[pool];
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

bool op_trial_follow_spec(struct op_planner *planner)
{
    const struct op_wanted *wanted = planner->wanted;
    struct op_trials *trials = &planner->trials;
    bool is_first = trials->edit == 0;
    if (trials->edit != wanted->edit) {
        *trials = (struct op_trials){.edit = wanted->edit,
                                     .acceptance = is_first ? wanted->acceptance : trials->acceptance,
                                     .starts_all = !is_first && (planner->is_suspended || wanted->suspend)};
        for (uint32_t i = 0; i < planner->learner_count; i++) {
            struct op_slot *slot = &planner->learners[i];
            slot->trial = (struct op_slot_trial){
                .is_banned = is_refused(slot), .process = slot->trial.process, .evidence = slot->trial.evidence};
        }
    }
    bool is_accepted = trials->acceptance != wanted->acceptance && wanted->acceptance != 0;
    if (is_accepted) {
        /* A template that could not even train only gets another try. */
        trials->is_accepted = trials->halt.cause == OP_HALT_NONE || trials->halt.cause == OP_HALT_REFUSED ||
                              trials->halt.cause == OP_HALT_LOSS;
        trials->halt = (struct op_halt){0};
    }
    trials->acceptance = wanted->acceptance;
    move_pools(planner);
    return is_accepted;
}

/* --- starts --- */

static bool may_try(const struct op_planner *planner, const struct op_slot *slot)
{
    const struct op_trials *trials = &planner->trials;
    const struct op_slot_trial *own = &slot->trial;
    if (stage_of(planner, slot) != OP_POOL_TRIAL) {
        return stage_of(planner, slot) == OP_POOL_WAVES;
    }
    if (own->is_updated || own->is_exempt || own->is_banned || trials->starts_all) {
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
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        const struct op_slot *slot = &planner->learners[i];
        if (is_established(planner, slot)) {
            op_baseline_add(&planner->baselines[slot->seen.current->pool], &slot->trial.evidence);
            op_baseline_add(&fresh[slot->seen.current->pool], &slot->trial.evidence);
            op_baseline_add(&fresh[OP_POOL_NONE], &slot->trial.evidence);
        }
    }
    bool is_stable = true;
    for (uint32_t pool = 0; pool < DL_SPEC_POOLS_MAX; pool++) {
        is_stable = is_stable && planner->trials.stages[pool] == OP_POOL_STABLE;
    }
    for (uint32_t pool = 0; pool <= OP_POOL_NONE && is_stable; pool++) {
        if (fresh[pool].has_loss || !planner->baselines[pool].has_loss) {
            planner->baselines[pool] = fresh[pool];
        }
    }
}

static void halt(struct op_planner *planner, struct op_halt why)
{
    struct op_trials *trials = &planner->trials;
    if (trials->halt.cause == OP_HALT_NONE) {
        trials->halt = why;
        move_pools(planner);
        trials->starts_all = false;
        trials->reserved_until_ns = 0;
        op_planner_forgive_nodes(planner); /* The template's crashes were held against them. */
        start_over(planner, &planner->evaluator);
    }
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
    own->verdict =
        op_evidence_judge(&own->evidence, planner->trials.is_accepted ? NULL : &baseline, planner->progress->fragments);
    if (!op_slot_is_trial(planner, slot) || stage_of(planner, slot) != OP_POOL_TRIAL) {
        return;
    }
    if (own->verdict > OP_VERDICT_GOOD) {
        halt(planner, (struct op_halt){.cause = own->verdict == OP_VERDICT_REFUSED ? OP_HALT_REFUSED : OP_HALT_LOSS,
                                       .learner = slot->id,
                                       .loss = op_evidence_mean_loss(&own->evidence),
                                       .others_loss = baseline.loss});
    } else if (own->verdict == OP_VERDICT_GOOD && slot->backoff.crashes == 0) {
        planner->trials.has_passed[slot->life.pool] = true;
        move_pools(planner);
    } else {
        own->verdict = OP_VERDICT_OPEN; /* After a crash it must first train for as long as that counts. */
    }
}

static void judge_failures(struct op_planner *planner, struct op_slot *slot)
{
    struct op_slot_trial *own = &slot->trial;
    bool is_halted = stage_of(planner, slot) == OP_POOL_HALTED;
    bool has_failed =
        op_slot_is(slot, OP_SLOT_GIVEN_UP) || own->is_rejected || own->start_errors >= STARTS_OF_BROKEN_TEMPLATE;
    if (!op_slot_is_kept(slot) || stage_of(planner, slot) == OP_POOL_STABLE ||
        (is_refused(slot) && planner->wanted->is_guest)) {
        return;
    }
    if (own->is_updated && has_failed && !(own->is_banned && is_refused(slot))) {
        enum op_halt_cause cause = slot->life.reason == OP_REASON_NOT_JOINED ? OP_HALT_ABSENT : OP_HALT_FAILS;
        halt(planner, (struct op_halt){.cause = own->is_rejected ? OP_HALT_INVALID : cause, .learner = slot->id});
        start_over(planner, slot);
    } else if (!own->is_updated && !is_halted && (has_failed || slot->backoff.crashes >= CRASHES_OF_BROKEN_TEMPLATE)) {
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
    planner->plan->rollout.halt = planner->trials.halt;
}

/* --- proven templates --- */

struct pool_state {
    bool has_nodes, has_outdated, has_failures, has_merged;
};

/* A first template has no rival, so one merged push proves it. Pools without running learners, such as a fallback,
 * follow the others: their next start must not bring back code that the job has long left behind. */
void op_planner_prove_pools(struct op_planner *planner)
{
    struct pool_state pools[DL_SPEC_POOLS_MAX + 1] = {0};
    const struct op_wanted *wanted = planner->wanted;
    bool has_outdated = false, has_new_proof = false, has_proof = false, are_all_proven = true;
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        struct op_slot *slot = &planner->learners[i];
        struct pool_state *pool = &pools[slot->life.pool];
        follow_template(slot);
        bool has_node = op_slot_is_staying(slot) && slot->seen.current->state != OP_PENDING;
        pool->has_nodes = pool->has_nodes || has_node;
        pool->has_outdated = pool->has_outdated || (has_node && op_slot_is_outdated(slot));
        pool->has_merged = pool->has_merged || (has_node && slot->seen.current->has_merged);
        pool->has_failures = pool->has_failures || (op_slot_is_kept(slot) && slot->trial.is_updated &&
                                                    slot->backoff.crashes + slot->backoff.failed_starts > 0);
        has_outdated = has_outdated || pool->has_outdated;
    }
    if (planner->trials.halt.cause != OP_HALT_NONE) {
        return;
    }
    for (uint32_t i = 0; i < wanted->pool_count; i++) {
        bool is_proven = op_wanted_has_proven(wanted, i) ? planner->trials.stages[i] == OP_POOL_WAVES &&
                                                               !pools[i].has_outdated && !pools[i].has_failures
                                                         : pools[i].has_merged && !has_outdated;
        planner->plan->pools[i].is_newly_proven = is_proven && !wanted->pools[i].is_proven;
        has_new_proof = has_new_proof || planner->plan->pools[i].is_newly_proven;
        has_proof = has_proof || wanted->pools[i].is_proven;
        are_all_proven = are_all_proven && (is_proven || wanted->pools[i].is_proven || !pools[i].has_nodes);
    }
    for (uint32_t i = 0; i < wanted->pool_count && are_all_proven; i++) {
        bool is_unused = has_proof && !wanted->pools[i].has_proven && planner->plan->pools[i].desired == 0;
        if (!wanted->pools[i].is_proven && !pools[i].has_nodes && !pools[i].has_failures &&
            (has_new_proof || is_unused)) {
            planner->plan->pools[i].is_newly_proven = true;
        }
    }
}
