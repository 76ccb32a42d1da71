/* Asks the instances of a job that ends or is suspended to leave: learners first, syncers after them. */
#include "operator/reconcile/plan_shutdown.h"

#include "common/mem.h"
#include "operator/reconcile/plan_changes.h"
#include "operator/reconcile/plan_ending.h"
#include "operator/reconcile/plan_keeping.h"
#include "operator/reconcile/plan_script.h"
#include "operator/reconcile/plan_slot.h"

#define SECOND INT64_C(1000000000)
/* Learners keep running without their syncers on purpose. Once the job has ended they are asked to
 * stop after this time. */
#define ORPHANED_LEARNERS_NS (3 * SECOND)
#define UPLOAD_NS (3600 * SECOND) /* Syncers give up by themselves; this only bounds one that hangs. */

static void ask(struct op_planner *planner, const struct op_slot *slot, bool kill, enum op_reason reason)
{
    if (slot->seen.current == NULL || (slot->kind == OP_SYNCER && planner->wanted->syncers_by_set)) {
        return;
    }
    if (kill) {
        op_planner_add(planner, OP_KILL, slot, slot->seen.current->incarnation, reason);
    } else if (slot->seen.current->state != OP_TERMINATING && !op_keeping_holds(planner, slot, reason)) {
        op_planner_add(planner, OP_STOP, slot, slot->seen.current->incarnation, reason);
    }
}

/* Asks an instance to stop, and kills it when it is still there after the grace period. On a cluster the
 * kubelet does that. */
void op_planner_ask_or_kill(struct op_planner *planner, const struct op_slot *slot, enum op_reason reason)
{
    int64_t grace_ns = planner->wanted->limits.grace_ns;
    bool kill = false;
    if (slot->seen.current != NULL && slot->seen.current->state == OP_TERMINATING && grace_ns > 0) {
        int64_t until_ns = slot->seen.current->since_ns + grace_ns;
        kill = planner->now_ns >= until_ns;
        if (!kill) {
            op_planner_wake(planner, until_ns);
        }
    }
    ask(planner, slot, kill, reason);
}

/* When learners are asked to leave a job that has ended. By then they have heard of the end. */
static int64_t learners_end_ns(const struct op_planner *planner, bool has_syncers, int64_t ask_ns)
{
    if (op_wanted_runs_scripts(planner->wanted) && !planner->ending.at_once) {
        return planner->ending.outcome == OP_JOB_SUCCEEDED ? op_script_due_ns(planner) : ask_ns;
    }
    return has_syncers ? ask_ns : DL_MIN(ask_ns, planner->ending.since_ns + ORPHANED_LEARNERS_NS);
}

/* When the next of these times comes; from then on every second, since somebody may react to nothing. */
static int64_t next_of(int64_t now_ns, int64_t a_ns, int64_t b_ns)
{
    int64_t first_ns = DL_MIN(a_ns, b_ns), last_ns = DL_MAX(a_ns, b_ns);
    return now_ns < first_ns ? first_ns : DL_MAX(last_ns, now_ns + SECOND);
}

/* Whether the syncers have to stay for their last upload. With `asks`, they are told to begin it. */
static bool waits_for_upload(struct op_planner *planner, bool asks)
{
    enum dl_final_upload upload = planner->progress->upload;
    bool is_pending = upload == DL_FINAL_UPLOAD_DUE || upload == DL_FINAL_UPLOAD_RUNNING;
    bool has_syncer = false;
    for (uint32_t i = 0; i < planner->syncer_count; i++) {
        const struct op_instance *current = planner->syncers[i].seen.current;
        has_syncer = has_syncer || (current != NULL && current->state != OP_TERMINATING);
    }
    planner->upload.since_ns = planner->upload.since_ns != 0 && asks ? planner->upload.since_ns : planner->now_ns;
    /* A syncer that does not begin may never get the request, for example after a change of the signing key. */
    int64_t limit_ns = upload == DL_FINAL_UPLOAD_DUE ? planner->wanted->limits.finish_ns : UPLOAD_NS;
    if (!is_pending || !has_syncer || planner->now_ns >= planner->upload.since_ns + limit_ns) {
        return false;
    }
    if (asks) {
        struct op_slot everyone = {.kind = OP_SYNCER};
        op_planner_add(planner, OP_UPLOAD, &everyone, 0, OP_REASON_NONE);
    }
    planner->plan->is_uploading = true;
    op_planner_wake(planner, planner->now_ns + SECOND);
    return true;
}

static void stop_worker(struct op_planner *planner, struct op_slot *slot, bool is_idle, int64_t due_ns)
{
    int64_t stored_ns = op_keeping_progress_ns(planner, slot);
    if (stored_ns != 0) { /* The script's own time begins after that. */
        due_ns += stored_ns - planner->ending.since_ns;
        is_idle = false;
    }
    bool is_late = planner->now_ns >= due_ns;
    if (is_late && !is_idle && slot->seen.current != NULL && slot->seen.current->state == OP_RUNNING) {
        op_planner_note_unfinished(planner, slot, planner->wanted->wish == OP_WISH_NONE);
    }
    if ((is_late || planner->wanted->wish == OP_WISH_KILL) && op_script_runs_in(planner, slot)) {
        op_script_on_stop(planner);
    }
    if (is_late || is_idle) {
        op_planner_ask_or_kill(planner, slot, planner->ending.reason);
    }
}

/* An evaluator script that does not run when the job ends would wait for syncers that are gone. So would a built-in
 * evaluator that was started again just before the job's failure was known. */
static bool is_evaluator_idle(const struct op_planner *planner)
{
    const struct op_slot *slot = &planner->evaluator;
    if (!op_wanted_runs_scripts(planner->wanted)) {
        int64_t recent_ns = planner->ending.since_ns - planner->wanted->limits.finish_ns;
        return planner->ending.reason == OP_REASON_SYNCER_FAILED && slot->seen.ended_ns > DL_MAX(recent_ns, 0) &&
               op_slots_up(planner->syncers, planner->syncer_count) == 0;
    }
    return slot->seen.current != NULL && (!op_slot_is(slot, OP_SLOT_WANTED) || slot->seen.current->state != OP_RUNNING);
}

/* Whether the syncers have ended the job, and only stay for the scripts' artifacts. */
static bool serves_scripts(const struct op_planner *planner)
{
    const struct op_progress *progress = planner->progress;
    return !planner->ending.at_once &&
           (progress->is_keeping_unknown || (progress->keeping.known && progress->result >= 0));
}

void op_planner_tear_down(struct op_planner *planner)
{
    const struct op_limits *limits = &planner->wanted->limits;
    bool kill = planner->wanted->wish == OP_WISH_KILL;
    uint32_t syncers = op_slots_up(planner->syncers, planner->syncer_count);
    uint32_t learners = op_slots_up(planner->learners, planner->learner_count);
    bool evaluator = op_slot_is_up(&planner->evaluator);
    if (syncers + learners == 0 && !evaluator && !op_script_is_awaited(planner)) {
        op_planner_complete_end(planner);
        return;
    }
    int64_t ask_ns = planner->ending.since_ns + (planner->ending.at_once ? 0 : limits->finish_ns);
    int64_t ask_learners_ns = learners_end_ns(planner, syncers > 0, ask_ns);
    if (planner->ending.ask_syncers && planner->progress->result < 0 && syncers > 0 && !kill) {
        struct op_slot everyone = {.kind = OP_SYNCER};
        op_planner_add(planner, OP_STOP_JOB, &everyone, 0, planner->ending.reason);
    }
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        /* One that was started again in its place has nothing left to do. Nor has one that was still loading its
         * program: it would wait for syncers that are gone. After a success it gets some time all the same: it may
         * have come and taken the final parameters before anybody saw it connected. */
        struct op_slot *slot = &planner->learners[i];
        bool is_done = i + 1 == planner->script.main && planner->script.state != OP_SCRIPT_OPEN;
        bool has_time = op_script_runs_in(planner, slot) ||
                        (planner->ending.outcome == OP_JOB_SUCCEEDED && planner->now_ns < ask_ns && !is_done);
        bool is_too_late = syncers == 0 || serves_scripts(planner) || planner->progress->result >= 0;
        bool is_idle = op_slot_is(slot, OP_SLOT_FINISHED) || (slot->life.is_new && is_too_late && !has_time);
        stop_worker(planner, slot, is_idle, ask_learners_ns);
    }
    stop_worker(planner, &planner->evaluator, is_evaluator_idle(planner), DL_MAX(ask_ns, ask_learners_ns));
    bool is_syncers_turn = (learners == 0 && !evaluator) || (planner->now_ns >= ask_ns && !serves_scripts(planner));
    is_syncers_turn = is_syncers_turn && !(op_script_is_awaited(planner) && planner->script.can_rejoin);
    bool has_result = planner->progress->result >= 0; /* Before that, the last rounds are still to be merged. */
    if (is_syncers_turn && !planner->ending.at_once && !kill && (has_result || planner->now_ns < ask_ns)) {
        is_syncers_turn = !waits_for_upload(planner, has_result);
    }
    planner->plan->syncers_wanted = is_syncers_turn ? 0 : planner->wanted->shards;
    for (uint32_t i = 0; i < planner->syncer_count; i++) {
        if (is_syncers_turn) {
            op_planner_ask_or_kill(planner, &planner->syncers[i], planner->ending.reason);
        }
    }
    for (uint32_t i = 0; i < planner->learner_count && kill; i++) {
        ask(planner, &planner->learners[i], true, planner->ending.reason);
    }
    for (uint32_t i = 0; i < planner->syncer_count && kill; i++) {
        ask(planner, &planner->syncers[i], true, planner->ending.reason);
    }
    if (kill) {
        ask(planner, &planner->evaluator, true, planner->ending.reason);
    }
    op_planner_wake(planner, next_of(planner->now_ns, ask_ns, ask_learners_ns));
}

void op_planner_suspend(struct op_planner *planner)
{
    uint32_t training =
        op_slots_up(planner->learners, planner->learner_count) + (op_slot_is_up(&planner->evaluator) ? 1 : 0);
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        op_planner_ask_or_kill(planner, &planner->learners[i], OP_REASON_SUSPENDED);
    }
    op_planner_ask_or_kill(planner, &planner->evaluator, OP_REASON_SUSPENDED);
    bool stops_syncers = training == 0 && !planner->wanted->keeps_syncers;
    if (stops_syncers && !planner->upload.is_over) {
        enum dl_final_upload upload = planner->progress->upload;
        planner->upload.is_over = stops_syncers = !waits_for_upload(planner, true);
        planner->upload.is_missed = stops_syncers && upload != DL_FINAL_UPLOAD_NONE && upload != DL_FINAL_UPLOAD_DONE;
    }
    planner->plan->syncers_wanted = stops_syncers ? 0 : planner->wanted->shards;
    for (uint32_t i = 0; i < planner->syncer_count && stops_syncers; i++) {
        op_planner_ask_or_kill(planner, &planner->syncers[i], OP_REASON_SUSPENDED);
    }
}

void op_planner_forget_upload(struct op_planner *planner)
{
    planner->upload = (struct op_upload){0};
}
