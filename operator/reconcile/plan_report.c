/* Counts the instances of a job by state, and words its phase (see plan_report.h). */
#include "operator/reconcile/plan_report.h"

#include <stdio.h>
#include <string.h>

#include "common/mem.h"
#include "operator/reconcile/plan_ending.h"
#include "operator/reconcile/plan_join.h"
#include "operator/reconcile/plan_size.h"
#include "operator/reconcile/plan_slot.h"

#define NAMED_SCRIPTS_MAX 4u

static void count_learner(const struct op_instance *learner, uint32_t index, bool is_outdated, struct op_plan *plan)
{
    struct op_plan_pool removed = {0}, *pool = index != OP_POOL_NONE ? &plan->pools[index] : &removed;
    uint32_t running = learner->state == OP_RUNNING ? 1 : 0, connected = running && learner->connected ? 1 : 0;
    plan->rollout.outdated += is_outdated ? 1 : 0;
    plan->running += running;
    plan->connected += connected;
    pool->running += running;
    pool->connected += connected;
    pool->size += running ? learner->size : 0;
    plan->starting += learner->state == OP_PENDING || learner->state == OP_STARTING ? 1 : 0;
    plan->terminating += learner->state == OP_TERMINATING ? 1 : 0;
}

/* The learners that exist are wanted too, since they may be scavenged, or the last valid spec may be unknown. */
void op_plan_count(const struct op_wanted *wanted, const struct op_instance *instances, uint32_t count,
                   struct op_plan *plan)
{
    uint32_t existing = 0, replicas = 0, members[OP_POOL_NONE + 1] = {0};
    for (const struct op_instance *it = instances; it < instances + count; it++) {
        plan->syncers_ready += it->kind == OP_SYNCER && it->state == OP_RUNNING && it->ready ? 1 : 0;
        if (it->kind == OP_LEARNER && it->state <= OP_RUNNING) {
            count_learner(it, it->pool, it->is_edited && wanted->pool_count > 0, plan);
            existing++;
            members[it->pool]++;
        }
    }
    for (uint32_t i = 0; i < wanted->pool_count; i++) {
        plan->pools[i].desired = DL_MAX(members[i], wanted->pools[i].replicas);
        replicas += wanted->pools[i].replicas;
    }
    plan->desired = DL_MAX(existing, replicas);
}

static void count_learners(const struct op_planner *planner, struct op_plan *plan)
{
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        const struct op_slot *slot = &planner->learners[i];
        if (op_slot_is(slot, OP_SLOT_FREE)) {
            continue;
        }
        const struct op_instance *current = slot->seen.current;
        bool is_down = current == NULL || current->state != OP_RUNNING;
        plan->crash_looping += is_down && slot->backoff.crashes > 1 && !op_slot_is(slot, OP_SLOT_GIVEN_UP) ? 1 : 0;
        if (op_slot_is_kept(slot) && slot->backoff.failures > plan->failures) {
            plan->failures = slot->backoff.failures;
            plan->failing_id = slot->id;
        }
        if (current == NULL) {
            if (op_slot_is(slot, OP_SLOT_GIVEN_UP)) {
                plan->given_up++;
                plan->given_up_id = slot->id;
                plan->given_up_reason = slot->life.reason;
            }
            plan->starting += op_slot_is_expected(slot) ? 1 : 0;
            plan->waiting += !op_slot_is(slot, OP_SLOT_GIVEN_UP) && !op_slot_is_expected(slot) ? 1 : 0;
            continue;
        }
        /* The learners of a renamed pool keep their old label for as long as its rollout is halted. */
        uint32_t pool = current->pool == OP_POOL_NONE && op_slot_is_kept(slot) ? slot->life.pool : current->pool;
        count_learner(current, pool, op_slot_is_kept(slot) && op_slot_is_outdated(slot), plan);
        if (current->state == OP_RUNNING && current->pool != OP_POOL_NONE) {
            plan->pools[current->pool].shrunk += op_slot_is_shrunk(planner->wanted, slot) ? 1 : 0;
        }
    }
    plan->syncers_ready = op_planner_count_ready_syncers(planner);
}

static void describe_learners(const struct op_wanted *wanted, struct op_plan *plan)
{
    uint32_t shrunk = 0;
    for (uint32_t i = 0; i < DL_SPEC_POOLS_MAX; i++) {
        shrunk += plan->pools[i].shrunk;
    }
    int used =
        snprintf(plan->message, sizeof plan->message, "%u/%u learners connected", plan->connected, plan->desired);
    if (plan->rollout.outdated > 0) {
        used += snprintf(plan->message + used, sizeof plan->message - (size_t)used, ", %u outdated",
                         plan->rollout.outdated);
    }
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

/* Appends a sentence that names the scripts which have met this end. */
static void describe_unfinished(const struct op_planner *planner, enum op_unfinished how, struct op_plan *plan)
{
    char names[128] = "";
    uint32_t count = 0;
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        size_t used = strlen(names);
        if (planner->learners[i].unfinished == how && ++count <= NAMED_SCRIPTS_MAX) {
            snprintf(names + used, sizeof names - used, "%slearner %u", count > 1 ? ", " : "", planner->learners[i].id);
        }
    }
    size_t used = strlen(names);
    if (count > NAMED_SCRIPTS_MAX) {
        used += (size_t)snprintf(names + used, sizeof names - used, " and %u more", count - NAMED_SCRIPTS_MAX);
    }
    if (planner->evaluator.unfinished == how) {
        snprintf(names + used, sizeof names - used, "%sthe evaluator", count++ > 0 ? " and " : "");
    }
    const char *end = how == OP_UNFINISHED_LATE
                          ? "was stopped in its work after training: raise learners.afterTrainingSeconds"
                          : "failed or was interrupted before it finished its work after training";
    used = strlen(plan->unfinished);
    if (count > 0) {
        snprintf(plan->unfinished + used, sizeof plan->unfinished - used, "%s%s%s %s", used > 0 ? "; " : "",
                 count > 1 ? "each of " : "", names, end);
    }
}

void op_planner_report(struct op_planner *planner, struct op_plan *plan)
{
    count_learners(planner, plan);
    op_planner_report_exits(planner, plan);
    plan->rollout.failed_pool = planner->trials.failed_pool;
    for (uint32_t i = 0; i < planner->wanted->pool_count; i++) {
        plan->pools[i].trial = planner->trials.pools[i];
    }
    plan->is_evaluator_given_up = op_slot_is(&planner->evaluator, OP_SLOT_GIVEN_UP);
    plan->is_drained =
        op_slots_up(planner->learners, planner->learner_count) == 0 && !op_slot_is_up(&planner->evaluator);
    describe_unfinished(planner, OP_UNFINISHED_FAILED, plan);
    describe_unfinished(planner, OP_UNFINISHED_LATE, plan);
    plan->absent_shards = planner->ending.is_ending  ? planner->ending.missed_by
                          : plan->syncers_wanted > 0 ? op_planner_absent_shards(planner)
                                                     : 0;
    planner->had_syncers = planner->had_syncers || plan->syncers_ready >= planner->wanted->shards;
    if (planner->ending.is_over || planner->ending.is_ending) {
        plan->phase = planner->ending.is_over ? planner->ending.outcome : OP_JOB_FINISHING;
        plan->reason = planner->ending.reason;
        snprintf(plan->message, sizeof plan->message, "%s", op_reason_name(planner->ending.reason));
        if (plan->reason == OP_REASON_SCRIPT_FAILED) {
            snprintf(plan->message, sizeof plan->message,
                     "training is complete, but the script of the main learner %u did not finish",
                     planner->script.main - 1);
        }
    } else if (planner->wanted->suspend) {
        bool has_syncers = !planner->wanted->keeps_syncers && op_slots_up(planner->syncers, planner->syncer_count) > 0;
        plan->phase = has_syncers || !plan->is_drained ? OP_JOB_SUSPENDING : OP_JOB_SUSPENDED;
        plan->reason = OP_REASON_SUSPENDED;
        snprintf(plan->message, sizeof plan->message, "%s",
                 planner->wanted->keeps_syncers    ? "learners are paused"
                 : planner->wanted->holds_learners ? "waiting until a syncer has stored the learners' weights"
                 : planner->wanted->holds_work     ? "waiting until the syncers have merged the learners' work"
                 : plan->is_uploading              ? "uploading the last checkpoint"
                 : planner->upload.is_missed       ? "suspended, but " DL_UPLOAD_MISSED ", so keep the volumes"
                                                   : "suspended as asked");
    } else if (planner->wanted->setup_wait != NULL) {
        plan->phase = OP_JOB_PENDING;
        plan->reason = OP_REASON_WAITING;
        snprintf(plan->message, sizeof plan->message, "%s", planner->wanted->setup_wait);
    } else if (planner->waiting.since_ns != 0 && plan->absent_shards != 0) {
        plan->phase = OP_JOB_RUNNING;
        plan->reason = OP_REASON_WAITING;
        plan->is_waiting = true;
        snprintf(plan->message, sizeof plan->message,
                 "the budget is used, and the job waits for syncer %d; learners that keep its work: %u",
                 __builtin_ctzll(plan->absent_shards), plan->running);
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
    const struct dl_keeping *keeping = &planner->progress->keeping;
    if (plan->is_keeping) {
        snprintf(plan->message, sizeof plan->message, "learner %u is storing the optimizer state: %.0f%%",
                 planner->keeping.id,
                 keeping->bytes > 0 ? 100.0 * (double)keeping->stored / (double)keeping->bytes : 0);
    }
}
