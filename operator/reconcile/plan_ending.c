/* Derives the result of a job from its syncers, its learners and its deadline (see plan_ending.h). */
#include "operator/reconcile/plan_ending.h"

#include "common/exit_codes.h"
#include "common/wire/wire.h"
#include "operator/reconcile/plan_changes.h"
#include "operator/reconcile/plan_slot.h"

uint64_t op_planner_absent_shards(const struct op_planner *planner)
{
    const struct op_progress *progress = planner->progress;
    uint64_t absent = 0;
    for (uint32_t i = 0; i < planner->wanted->shards && i < planner->syncer_count && !planner->wanted->is_guest; i++) {
        const struct op_instance *syncer = planner->syncers[i].seen.current;
        bool is_ready = syncer != NULL && syncer->state == OP_RUNNING && syncer->ready;
        absent |= is_ready || op_slot_is(&planner->syncers[i], OP_SLOT_FINISHED) ? 0 : UINT64_C(1) << i;
    }
    return planner->had_syncers && !planner->wanted->is_guest ? (absent | progress->silent) & ~progress->ended : 0;
}

void op_planner_end(struct op_planner *planner, enum op_job_phase outcome, enum op_reason reason)
{
    if (planner->ending.is_ending) {
        return;
    }
    planner->ending.is_ending = true;
    planner->ending.outcome = outcome;
    planner->ending.reason = reason;
    planner->ending.since_ns = planner->now_ns;
}

static void end_by_result(struct op_planner *planner, int result)
{
    switch ((enum dl_stop_result)result) {
    case DL_STOP_SUCCEEDED: op_planner_end(planner, OP_JOB_SUCCEEDED, OP_REASON_COMPLETED); return;
    case DL_STOP_REQUESTED: op_planner_end(planner, OP_JOB_STOPPED, OP_REASON_STOP_REQUESTED); return;
    case DL_STOP_TIMEOUT: op_planner_end(planner, OP_JOB_FAILED, OP_REASON_TIMED_OUT); return;
    case DL_STOP_FAILED: op_planner_end(planner, OP_JOB_FAILED, OP_REASON_SYNCER_FAILED); return;
    }
}

bool op_planner_is_last(const struct op_planner *planner)
{
    return planner->progress->finishing || planner->progress->succeeded;
}

/* Somebody has asked one shard to stop, so the others have to be told. */
static void stop_all(struct op_planner *planner)
{
    op_planner_end(planner, OP_JOB_STOPPED, OP_REASON_STOP_REQUESTED);
    planner->ending.ask_syncers = true;
}

/* A syncer exits with 0 after a stop too, so its exit is a success only if the shards' results say so. */
static void end_by_syncers(struct op_planner *planner)
{
    uint32_t finished = 0;
    for (uint32_t i = 0; i < planner->wanted->shards && i < planner->syncer_count; i++) {
        const struct op_slot *slot = &planner->syncers[i];
        finished += op_slot_is(slot, OP_SLOT_FINISHED) ? 1 : 0;
        if (op_slot_is(slot, OP_SLOT_GIVEN_UP)) {
            op_planner_end(planner, OP_JOB_FAILED, slot->life.reason);
            planner->ending.at_once = true;
        }
    }
    bool have_all_exited = finished > 0 && finished == planner->wanted->shards;
    if (planner->ending.is_ending) {
        return;
    }
    if (have_all_exited && planner->progress->succeeded && !planner->progress->stopped) {
        op_planner_end(planner, OP_JOB_SUCCEEDED, OP_REASON_COMPLETED);
    } else if (have_all_exited || planner->progress->stopped || (finished > 0 && !op_planner_is_last(planner))) {
        stop_all(planner);
    }
}

static void end_by_learners(struct op_planner *planner)
{
    uint32_t existing = 0, given_up = 0;
    enum op_reason reason = OP_REASON_NONE;
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        const struct op_slot *slot = &planner->learners[i];
        if (op_slot_is_kept(slot)) {
            existing++;
            given_up += op_slot_is(slot, OP_SLOT_GIVEN_UP) ? 1 : 0;
            reason = op_slot_is(slot, OP_SLOT_GIVEN_UP) ? slot->life.reason : reason;
        }
    }
    planner->ending.had_remote = planner->ending.had_remote || planner->wanted->remote_learners > 0;
    bool goes_on = planner->ending.had_remote || (planner->wanted->is_guest && reason == OP_REASON_REFUSED);
    if (existing > 0 && existing == given_up && !goes_on) {
        op_planner_end(planner, OP_JOB_FAILED, reason);
        planner->ending.at_once = true;
    }
}

static void spread_success(struct op_planner *planner)
{
    const struct op_progress *progress = planner->progress;
    if (progress->succeeded && progress->result < 0 && !planner->ending.ask_syncers) {
        struct op_slot everyone = {.kind = OP_SYNCER};
        op_planner_add(planner, OP_FINISH_JOB, &everyone, 0, OP_REASON_COMPLETED);
    }
}

void op_planner_decide_end(struct op_planner *planner)
{
    const struct op_wanted *wanted = planner->wanted;
    int result = planner->progress->result;
    if (!planner->ending.is_ending) {
        planner->ending.missed_by = op_planner_absent_shards(planner);
    }
    spread_success(planner);
    if (result > DL_STOP_SUCCEEDED || (result == DL_STOP_SUCCEEDED && wanted->wish == OP_WISH_NONE)) {
        end_by_result(planner, result);
    }
    if (!planner->ending.is_ending && wanted->wish != OP_WISH_NONE) {
        stop_all(planner);
    }
    if (!planner->ending.is_ending && wanted->deadline_ns > 0 && !planner->is_suspended) {
        int64_t until_ns = planner->started_ns + wanted->deadline_ns;
        if (planner->now_ns >= until_ns) {
            op_planner_end(planner, OP_JOB_FAILED, OP_REASON_DEADLINE_EXCEEDED);
            planner->ending.ask_syncers = true;
        } else {
            op_planner_wake(planner, until_ns);
        }
    }
    if (!planner->ending.is_ending) {
        end_by_syncers(planner);
    }
    if (!planner->ending.is_ending && !planner->progress->finishing) {
        end_by_learners(planner);
    }
}

/* An evaluator that ended before the job's end was known has not evaluated the final model, unless it exited with 0. */
static void note_idle_evaluator(struct op_planner *planner)
{
    struct op_slot *slot = &planner->evaluator;
    bool has_finished =
        slot->seen.last_code == DL_EXIT_OK && slot->seen.ended_ns >= slot->life.started_ns && slot->seen.ended_ns != 0;
    if (op_planner_is_after_training(planner) && planner->wanted->evaluator && slot->life.incarnation > 0 &&
        !has_finished && slot->unfinished == OP_UNFINISHED_NOT) {
        slot->unfinished = OP_UNFINISHED_FAILED;
    }
}

void op_planner_complete_end(struct op_planner *planner)
{
    planner->ending.is_over = true;
    note_idle_evaluator(planner);
    const struct op_slot *evaluator = &planner->evaluator;
    bool has_failed =
        op_slot_is(evaluator, OP_SLOT_GIVEN_UP) || (evaluator->life.incarnation > 0 && evaluator->seen.last_code != 0);
    bool is_needed = planner->wanted->evaluator && !planner->wanted->evaluator_is_optional;
    if (planner->ending.outcome == OP_JOB_SUCCEEDED && is_needed && has_failed) {
        bool was_killed = planner->wanted->wish == OP_WISH_KILL; /* By whoever wanted that: going on exports them. */
        planner->ending.outcome = was_killed ? OP_JOB_STOPPED : OP_JOB_FAILED;
        planner->ending.reason = was_killed ? OP_REASON_STOP_REQUESTED : OP_REASON_EVALUATOR_FAILED;
    }
    bool was_stopped = planner->script.state == OP_SCRIPT_STOPPED;
    if (planner->ending.outcome == OP_JOB_SUCCEEDED && (was_stopped || planner->script.state == OP_SCRIPT_FAILED)) {
        planner->ending.outcome = was_stopped ? OP_JOB_STOPPED : OP_JOB_FAILED;
        planner->ending.reason = was_stopped ? OP_REASON_STOP_REQUESTED : OP_REASON_SCRIPT_FAILED;
    }
}

bool op_planner_is_after_training(const struct op_planner *planner)
{
    return op_wanted_runs_scripts(planner->wanted) &&
           (planner->ending.is_ending ? planner->ending.outcome == OP_JOB_SUCCEEDED : op_planner_is_last(planner));
}

void op_planner_note_unfinished(struct op_planner *planner, struct op_slot *slot, bool is_late)
{
    /* An evaluator is replaced until the job ends. A learner that never joined has nothing to save. */
    bool has_work =
        slot->kind == OP_EVALUATOR ? planner->ending.is_ending : slot->kind == OP_LEARNER && !slot->life.is_new;
    if (has_work && op_slot_is(slot, OP_SLOT_WANTED) && op_planner_is_after_training(planner) &&
        slot->unfinished == OP_UNFINISHED_NOT) {
        slot->unfinished = is_late ? OP_UNFINISHED_LATE : OP_UNFINISHED_FAILED;
    }
}

void op_planner_forget_unfinished(struct op_slot *slot)
{
    slot->unfinished = OP_UNFINISHED_NOT;
}
