/* The planner's main part: takes in what is observed, keeps each wanted instance running, and says what is the case.
 * plan.h has the rules. */
#include "operator/reconcile/plan.h"

#include <assert.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/exit_codes.h"
#include "common/mem.h"
#include "common/spec/job_names.h"
#include "operator/reconcile/plan_internal.h"

#define SECOND INT64_C(1000000000)
#define SPARE_IDS 8

const struct op_limits op_limits_default = {
    .learner_crashes_max = 6,
    .syncer_crashes_max = 6,
    .evaluator_crashes_max = 6,
    .backoff_first_ns = SECOND,
    .backoff_max_ns = 120 * SECOND,
    .healthy_ns = 300 * SECOND,
    .clean_exit_ns = SECOND,
    .expect_ns = 30 * SECOND,
    .finish_ns = 60 * SECOND,
    .grace_ns = 0,
    .settle_ns = 15 * SECOND,
};

static const char *const kind_names[] = {"syncer", "learner", "evaluator"};
static const char *const reason_names[OP_REASON_COUNT] = {
    "None",      "Wanted",          "Replacement",      "ScaleDown", "Unschedulable",   "NodeLost",         "Suspended",
    "Completed", "StopRequested",   "DeadlineExceeded", "TimedOut",  "SyncerFailed",    "BadInput",         "Refused",
    "CrashLoop", "EvaluatorFailed", "GangBroken",       "Waiting",   "TemplateChanged", "SyncerNeedsQuota", "Resize",
    "NotJoined", "NodeTerminating",
};
static_assert(OP_JOB_FAILED + 1 == DL_JOB_PHASE_COUNT, "each phase has a name");

const char *op_kind_name(enum op_kind kind)
{
    return kind_names[kind];
}

const char *op_reason_name(enum op_reason reason)
{
    return reason_names[reason];
}

const char *op_job_phase_name(enum op_job_phase phase)
{
    return dl_job_phase_names[phase];
}

enum dl_rc op_planner_new(struct op_planner **out, struct dl_err *err)
{
    struct op_planner *planner = calloc(1, sizeof *planner);
    if (planner == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for a planner");
    }
    planner->evaluator = (struct op_slot){.kind = OP_EVALUATOR};
    *out = planner;
    return DL_OK;
}

void op_planner_free(struct op_planner *planner)
{
    if (planner != NULL) {
        free(planner->syncers);
        free(planner->learners);
        free(planner->suspects);
        free(planner);
    }
}

/* Makes room for more instances. Without memory the planner goes on with the slots it has and does not
 * see what lies beyond. */
static void grow(struct op_slot **slots, uint32_t *count, enum op_kind kind, uint32_t needed)
{
    struct op_slot *grown = needed > *count ? realloc(*slots, needed * sizeof *grown) : NULL;
    if (grown == NULL) {
        return;
    }
    for (uint32_t i = *count; i < needed; i++) {
        grown[i] = (struct op_slot){.kind = kind, .id = i};
    }
    *slots = grown;
    *count = needed;
}

/* Ids are reused from the lowest, so that there are never more of them than those wanted and those that leave. */
void op_planner_make_slots(struct op_planner *planner, const struct op_wanted *wanted,
                           const struct op_instance *instances, uint32_t count)
{
    uint32_t learners = DL_MIN(2 * wanted->learners_max + SPARE_IDS, (uint32_t)DL_SPEC_LEARNERS_MAX);
    uint32_t syncers = wanted->shards;
    for (uint32_t i = 0; i < count; i++) {
        const struct op_instance *it = &instances[i];
        if (it->kind == OP_LEARNER && it->id < DL_SPEC_LEARNERS_MAX) {
            learners = DL_MAX(learners, it->id + 1);
        } else if (it->kind == OP_SYNCER && it->id < DL_SPEC_SHARDS_MAX) {
            syncers = DL_MAX(syncers, it->id + 1);
        }
    }
    grow(&planner->learners, &planner->learner_count, OP_LEARNER, learners);
    grow(&planner->syncers, &planner->syncer_count, OP_SYNCER, syncers);
}

/* The other reasons cannot wait, or make way for the syncer itself. */
static bool is_held(const struct op_wanted *wanted, const struct op_slot *slot, enum op_reason reason)
{
    bool can_wait = reason == OP_REASON_SCALE_DOWN || reason == OP_REASON_RESIZE || reason == OP_REASON_SUSPENDED;
    return wanted->holds_learners || (wanted->holds_work && can_wait && !slot->is_new);
}

bool op_planner_add(struct op_planner *planner, enum op_change_type type, const struct op_slot *slot,
                    uint64_t incarnation, enum op_reason reason)
{
    struct op_plan *plan = planner->plan;
    bool is_running = slot->kind == OP_LEARNER && slot->current != NULL && slot->current->state == OP_RUNNING &&
                      slot->current->incarnation == incarnation;
    if (is_running && (type == OP_STOP || type == OP_KILL) && is_held(planner->wanted, slot, reason)) {
        return false;
    }
    if (plan->change_count == OP_PLAN_CHANGES_MAX) {
        plan->next_ns = planner->now_ns;
        return false;
    }
    plan->changes[plan->change_count++] = (struct op_change){
        .type = type,
        .kind = slot->kind,
        .pool = slot->pool,
        .id = slot->id,
        .incarnation = incarnation,
        .reason = reason,
        .avoids_nodes = type == OP_START && slot->kind == OP_LEARNER && !slot->takes_any_node,
        .needs_new_node = slot->needs_new_node,
    };
    return true;
}

bool op_planner_withdraw(struct op_planner *planner, struct op_slot *slot, enum op_reason reason)
{
    if (!op_planner_add(planner, OP_STOP, slot, slot->incarnation, reason)) {
        return false;
    }
    slot->counted = slot->incarnation;
    slot->reason = OP_REASON_REPLACEMENT;
    return true;
}

void op_planner_wake(struct op_planner *planner, int64_t at_ns)
{
    planner->plan->next_ns = DL_MIN(planner->plan->next_ns, at_ns);
}

bool op_planner_is_due(struct op_planner *planner, int64_t at_ns)
{
    if (planner->now_ns < at_ns) {
        op_planner_wake(planner, at_ns);
    }
    return planner->now_ns >= at_ns;
}

bool op_planner_awaits_node(struct op_planner *planner, const struct op_instance *instance)
{
    return instance->state == OP_PENDING && !op_planner_is_due(planner, instance->node_due_ns);
}

void op_planner_end(struct op_planner *planner, enum op_job_phase outcome, enum op_reason reason)
{
    if (planner->is_ending) {
        return;
    }
    planner->is_ending = true;
    planner->outcome = outcome;
    planner->outcome_reason = reason;
    planner->ending_since_ns = planner->now_ns;
}

struct op_slot *op_planner_slot(struct op_planner *planner, enum op_kind kind, uint32_t id)
{
    switch (kind) {
    case OP_SYNCER: return id < planner->syncer_count ? &planner->syncers[id] : NULL;
    case OP_LEARNER: return id < planner->learner_count ? &planner->learners[id] : NULL;
    case OP_EVALUATOR: break;
    }
    return &planner->evaluator;
}

static const struct op_slot *slot_at(const struct op_planner *planner, enum op_kind kind, uint32_t id)
{
    return op_planner_slot((struct op_planner *)(uintptr_t)planner, kind, id);
}

bool op_planner_wants(const struct op_planner *planner, enum op_kind kind, uint32_t id)
{
    const struct op_slot *slot = slot_at(planner, kind, id);
    return slot != NULL && slot->exists && !slot->leaving;
}

enum op_reason op_planner_given_up(const struct op_planner *planner, enum op_kind kind, uint32_t id)
{
    const struct op_slot *slot = slot_at(planner, kind, id);
    return slot != NULL && slot->given_up ? slot->reason : OP_REASON_NONE;
}

void op_plan_on_start_failed(struct op_planner *planner, const struct op_wanted *wanted, const struct op_change *start,
                             int64_t now_ns)
{
    assert(start->type == OP_START);
    struct op_slot *slot = op_planner_slot(planner, start->kind, start->id);
    if (slot == NULL || slot->incarnation != start->incarnation || slot->counted == slot->incarnation ||
        slot->is_whole) {
        return;
    }
    planner->now_ns = now_ns;
    slot->expected = false;
    slot->counted = slot->incarnation;
    op_planner_back_off(planner, &wanted->limits, slot, true);
    op_planner_size_on_refusal(planner, wanted, slot);
}

void op_plan_on_gone(struct op_planner *planner, enum op_kind kind, uint32_t id, uint64_t incarnation, int64_t now_ns)
{
    struct op_slot *slot = op_planner_slot(planner, kind, id);
    if (slot == NULL || slot->incarnation != incarnation) {
        return;
    }
    slot->is_whole = true; /* One that is missing from now on is gone. */
    if (slot->expected) {
        slot->expected = false;
        slot->seen = true; /* It was seen and is gone, so the next call counts it as deleted. */
        slot->seen_started_ns = now_ns;
    }
}

/* --- running --- */

/* A changed spec, or the end of a suspension, gives the instance another chance: its crashes are forgotten. */
static void fresh_chance(struct op_planner *planner, struct op_slot *slot)
{
    slot->given_up = false;
    slot->is_finished = false;
    slot->crashes = slot->short_lives = slot->absent_exits = slot->failed_starts = 0;
    slot->next_start_ns = planner->now_ns;
}

static void fresh_chances(struct op_planner *planner)
{
    for (uint32_t i = 0; i < planner->syncer_count; i++) {
        fresh_chance(planner, &planner->syncers[i]);
    }
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        fresh_chance(planner, &planner->learners[i]);
    }
    fresh_chance(planner, &planner->evaluator);
    planner->suspect_count = 0;
    if (planner->wanted->rooms == NULL) { /* An edited template may fit; a local run's program stays the same. */
        memset(planner->size_records, 0, sizeof planner->size_records);
    }
}

static bool is_startable(struct op_planner *planner, const struct op_slot *slot)
{
    if (!slot->exists || slot->leaving || slot->given_up || slot->is_finished || slot->alive > 0 || slot->expected) {
        return false;
    }
    if (planner->now_ns < slot->next_start_ns) {
        op_planner_wake(planner, slot->next_start_ns);
        return false;
    }
    return true;
}

static void start(struct op_planner *planner, struct op_slot *slot)
{
    enum op_reason reason = slot->reason == OP_REASON_REPLACEMENT ? OP_REASON_REPLACEMENT : OP_REASON_WANTED;
    uint64_t incarnation = DL_MAX(slot->incarnation, planner->wanted->incarnation_base) + 1;
    uint32_t size = 0;
    if (!op_planner_choose_size(planner, slot, &size) ||
        !op_planner_add(planner, OP_START, slot, incarnation, reason)) {
        return;
    }
    planner->plan->changes[planner->plan->change_count - 1].size = size;
    op_sizing_on_start(&slot->sizing, size);
    slot->incarnation = incarnation;
    slot->expected = slot->is_new = slot->was_started_here = true;
    slot->needed_new_node = slot->needs_new_node;
    slot->seen = slot->is_whole = slot->takes_any_node = slot->needs_new_node = slot->has_joined = false;
    slot->half_since_ns = slot->absent_since_ns = slot->exited_since_ns = slot->kept_until_ns = 0;
    slot->restarts = 0;
    slot->expected_since_ns = planner->now_ns;
}

static uint32_t places_taken(const struct op_planner *planner)
{
    uint32_t taken = planner->wanted->remote_learners;
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        const struct op_slot *slot = &planner->learners[i];
        taken += slot->alive + (slot->expected ? 1 : 0);
    }
    return taken;
}

/* The evaluator ended with 0 after a shard had succeeded, so its export of the weights is complete. */
static bool is_exported(const struct op_planner *planner)
{
    const struct op_slot *slot = &planner->evaluator;
    return planner->succeeded_since_ns != 0 && slot->incarnation > 0 && slot->counted == slot->incarnation &&
           slot->last_code == DL_EXIT_OK;
}

static void replace_if_outdated(struct op_planner *planner, struct op_slot *slot)
{
    const struct op_instance *current = slot->current;
    if (current != NULL && current->is_outdated && current->state != OP_TERMINATING && !slot->leaving &&
        !slot->given_up) {
        (void)op_planner_withdraw(planner, slot, OP_REASON_TEMPLATE_CHANGED);
    }
}

static void run(struct op_planner *planner)
{
    const struct op_wanted *wanted = planner->wanted;
    bool may_start = wanted->endpoints_known && !wanted->needs_quota;
    planner->plan->syncers_wanted = wanted->shards;
    planner->upload_since_ns = 0;
    planner->is_upload_over = planner->is_upload_missed = false;
    op_planner_heal(planner);
    op_planner_fall_back(planner);
    op_planner_scavenge(planner);
    op_planner_scale(planner);
    op_planner_free_quota(planner);
    for (uint32_t i = 0; i < wanted->shards && i < planner->syncer_count; i++) {
        planner->syncers[i].exists = true;
        if (!wanted->syncers_by_set && is_startable(planner, &planner->syncers[i])) {
            start(planner, &planner->syncers[i]);
        }
    }
    uint32_t taken = places_taken(planner);
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        struct op_slot *slot = &planner->learners[i];
        replace_if_outdated(planner, slot);
        if (slot->leaving) {
            op_planner_ask_or_kill(planner, slot, OP_REASON_SCALE_DOWN);
        } else if (slot->given_up) {
            op_planner_ask_or_kill(planner, slot, slot->reason);
        } else if (may_start && !op_planner_is_last(planner) && taken < wanted->learners_max &&
                   is_startable(planner, slot)) {
            start(planner, slot);
            taken += slot->expected ? 1 : 0;
        }
    }
    op_planner_restart_absent(planner);
    op_planner_resize(planner, may_start && !op_planner_is_last(planner));
    planner->evaluator.exists = wanted->evaluator;
    replace_if_outdated(planner, &planner->evaluator);
    if (planner->evaluator.given_up) {
        op_planner_ask_or_kill(planner, &planner->evaluator, planner->evaluator.reason);
    }
    if (may_start && !is_exported(planner) && is_startable(planner, &planner->evaluator)) {
        start(planner, &planner->evaluator);
    }
}

/* --- what is said about it --- */

static void count_learners(const struct op_planner *planner, struct op_plan *plan)
{
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        const struct op_slot *slot = &planner->learners[i];
        if (!slot->exists) {
            continue;
        }
        const struct op_instance *current = slot->current;
        bool is_down = current == NULL || current->state != OP_RUNNING;
        plan->crash_looping += is_down && slot->crashes > 1 && !slot->given_up ? 1 : 0;
        if (current == NULL) {
            if (slot->given_up) {
                plan->given_up++;
                plan->given_up_id = slot->id;
                plan->given_up_reason = slot->reason;
            }
            plan->starting += slot->expected ? 1 : 0;
            plan->waiting += !slot->given_up && !slot->expected ? 1 : 0;
            continue;
        }
        struct op_plan_pool *pool = &plan->pools[DL_MIN(slot->pool, (uint32_t)DL_SPEC_POOLS_MAX - 1)];
        uint32_t running = current->state == OP_RUNNING ? 1 : 0, connected = running && current->connected ? 1 : 0;
        plan->running += running;
        plan->connected += connected;
        pool->running += running;
        pool->connected += connected;
        pool->size += running ? current->size : 0;
        pool->shrunk += running && op_slot_is_shrunk(planner->wanted, slot) ? 1 : 0;
        plan->starting += current->state == OP_PENDING || current->state == OP_STARTING ? 1 : 0;
        plan->terminating += current->state == OP_TERMINATING ? 1 : 0;
    }
    for (uint32_t i = 0; i < planner->wanted->shards && i < planner->syncer_count; i++) {
        const struct op_instance *current = planner->syncers[i].current;
        plan->syncers_ready += current != NULL && current->state == OP_RUNNING && current->ready ? 1 : 0;
    }
}

static void describe_learners(const struct op_wanted *wanted, struct op_plan *plan)
{
    uint32_t shrunk = 0;
    for (uint32_t i = 0; i < DL_SPEC_POOLS_MAX; i++) {
        shrunk += plan->pools[i].shrunk;
    }
    int used =
        snprintf(plan->message, sizeof plan->message, "%u/%u learners connected", plan->connected, plan->desired);
    if (shrunk > 0) {
        snprintf(plan->message + used, sizeof plan->message - (size_t)used, ", %u below full size", shrunk);
    }
    for (uint32_t i = 0; i < wanted->pool_count; i++) {
        size_t length = strlen(plan->message);
        if (plan->pools[i].lent > 0) {
            snprintf(plan->message + length, sizeof plan->message - length, ", %u in pool %s in place of %s",
                     plan->pools[i].lent, wanted->pools[wanted->pools[i].fallback_pool].name, wanted->pools[i].name);
        }
    }
}

static void describe(struct op_planner *planner, struct op_plan *plan)
{
    count_learners(planner, plan);
    op_planner_report_exits(planner, plan);
    planner->had_syncers = planner->had_syncers || plan->syncers_ready >= planner->wanted->shards;
    if (planner->is_over || planner->is_ending) {
        plan->phase = planner->is_over ? planner->outcome : OP_JOB_FINISHING;
        plan->reason = planner->outcome_reason;
        snprintf(plan->message, sizeof plan->message, "%s", op_reason_name(planner->outcome_reason));
    } else if (planner->wanted->suspend) {
        uint32_t up = op_slots_up(planner->learners, planner->learner_count) +
                      (planner->wanted->keeps_syncers ? 0 : op_slots_up(planner->syncers, planner->syncer_count)) +
                      (op_slot_is_up(&planner->evaluator) ? 1 : 0);
        plan->phase = up > 0 ? OP_JOB_SUSPENDING : OP_JOB_SUSPENDED;
        plan->reason = OP_REASON_SUSPENDED;
        snprintf(plan->message, sizeof plan->message, "%s",
                 planner->wanted->keeps_syncers    ? "learners are paused"
                 : planner->wanted->holds_learners ? "waiting until a syncer has stored the learners' weights"
                 : planner->wanted->holds_work     ? "waiting until the syncers have merged the learners' work"
                 : plan->is_uploading              ? "uploading the last checkpoint"
                 : planner->is_upload_missed       ? "suspended, but " DL_UPLOAD_MISSED ", so keep the volumes"
                                                   : "suspended as asked");
    } else if (plan->syncers_ready < planner->wanted->shards) {
        plan->phase = plan->running > 0 && planner->had_syncers ? OP_JOB_RUNNING : OP_JOB_PENDING;
        plan->reason = OP_REASON_WAITING;
        snprintf(plan->message, sizeof plan->message, "%u/%u syncers ready", plan->syncers_ready,
                 planner->wanted->shards);
    } else {
        plan->phase = OP_JOB_RUNNING;
        plan->reason = plan->connected < plan->desired ? OP_REASON_WAITING : OP_REASON_NONE;
        describe_learners(planner->wanted, plan);
    }
}

void op_plan_make(struct op_planner *planner, const struct op_wanted *wanted, const struct op_progress *progress,
                  const struct op_instance *instances, uint32_t count, int64_t now_ns, struct op_plan *plan)
{
    assert(wanted->shards <= DL_SPEC_SHARDS_MAX && wanted->pool_count <= DL_SPEC_POOLS_MAX);
    *plan = (struct op_plan){.next_ns = INT64_MAX};
    planner->wanted = wanted;
    planner->progress = progress;
    planner->now_ns = now_ns;
    planner->plan = plan;
    if (!planner->is_started) {
        planner->is_started = true;
        planner->started_ns = wanted->started_ns != 0 ? wanted->started_ns : now_ns;
        planner->generation = planner->generation != 0 ? planner->generation : wanted->generation; /* If restored. */
        planner->capacity_changes = wanted->capacity_changes;
    }
    if (wanted->started_ns != 0) {
        planner->started_ns = wanted->started_ns; /* A resumed job has a new start time. */
    }
    op_planner_make_slots(planner, wanted, instances, count);
    op_planner_observe(planner, instances, count);
    if (planner->generation != wanted->generation || (planner->is_suspended && !wanted->suspend)) {
        fresh_chances(planner);
        planner->generation = wanted->generation;
        planner->is_suspended = false;
    }
    if (!planner->is_over) {
        op_planner_decide_end(planner);
        if (wanted->holds_learners && (planner->is_ending || wanted->suspend)) {
            plan->syncers_wanted = wanted->shards;
        } else if (planner->is_ending) {
            op_planner_tear_down(planner);
        } else if (wanted->suspend) {
            op_planner_suspend(planner);
        } else {
            run(planner);
        }
    }
    describe(planner, plan);
    planner->wanted = NULL;
    planner->progress = NULL;
    planner->plan = NULL;
}
