/* How a job ends and how it is suspended: when it is over and with what result, and in which order its instances are
 * asked to leave. Learners go first, syncers after them. */
#include "common/mem.h"
#include "common/wire/wire.h"
#include "operator/reconcile/plan_internal.h"

#define SECOND INT64_C(1000000000)
/* Learners keep running without their syncers on purpose. Once the job has ended they are asked to
 * stop after this time. */
#define ORPHANED_LEARNERS_NS (3 * SECOND)
#define UPLOAD_NS (3600 * SECOND) /* Syncers give up by themselves; this only bounds one that hangs. */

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

/* A shard that has succeeded waits for the others, with a bound, since they have to merge what they
 * hold once more, too. */
static bool is_success_complete(struct op_planner *planner)
{
    bool all = true;
    for (uint32_t i = 0; i < planner->wanted->shards && i < planner->syncer_count; i++) {
        all = all && planner->syncers[i].is_finished;
    }
    int64_t until_ns = planner->succeeded_since_ns + planner->wanted->limits.finish_ns;
    if (!all && planner->now_ns < until_ns) {
        op_planner_wake(planner, until_ns);
        return false;
    }
    return true;
}

static void end_by_syncers(struct op_planner *planner)
{
    for (uint32_t i = 0; i < planner->wanted->shards && i < planner->syncer_count; i++) {
        const struct op_slot *slot = &planner->syncers[i];
        if (slot->given_up) {
            op_planner_end(planner, OP_JOB_FAILED, slot->reason);
            planner->at_once = true;
        } else if (slot->is_finished && op_planner_is_last(planner)) {
            if (is_success_complete(planner)) {
                op_planner_end(planner, OP_JOB_SUCCEEDED, OP_REASON_COMPLETED);
            }
        } else if (slot->is_finished) {
            /* Somebody asked this shard to stop, so the others have to be told. */
            op_planner_end(planner, OP_JOB_STOPPED, OP_REASON_STOP_REQUESTED);
            planner->ask_syncers = true;
        }
    }
}

static void end_by_learners(struct op_planner *planner)
{
    uint32_t existing = 0, given_up = 0;
    enum op_reason reason = OP_REASON_NONE;
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        const struct op_slot *slot = &planner->learners[i];
        if (slot->exists && !slot->leaving) {
            existing++;
            given_up += slot->given_up ? 1 : 0;
            reason = slot->given_up ? slot->reason : reason;
        }
    }
    planner->had_remote = planner->had_remote || planner->wanted->remote_learners > 0;
    bool goes_on = planner->had_remote || (planner->wanted->is_guest && reason == OP_REASON_REFUSED);
    if (existing > 0 && existing == given_up && !goes_on) {
        op_planner_end(planner, OP_JOB_FAILED, reason);
        planner->at_once = true;
    }
}

static void spread_success(struct op_planner *planner)
{
    const struct op_progress *progress = planner->progress;
    bool any = progress->succeeded;
    for (uint32_t i = 0; i < planner->wanted->shards && i < planner->syncer_count; i++) {
        any = any || (planner->syncers[i].is_finished && op_planner_is_last(planner));
    }
    if (any && planner->succeeded_since_ns == 0) {
        planner->succeeded_since_ns = planner->now_ns;
    }
    if (progress->succeeded && progress->result < 0 && !planner->ask_syncers) {
        struct op_slot everyone = {.kind = OP_SYNCER};
        op_planner_add(planner, OP_FINISH_JOB, &everyone, 0, OP_REASON_COMPLETED);
    }
}

void op_planner_decide_end(struct op_planner *planner)
{
    const struct op_wanted *wanted = planner->wanted;
    spread_success(planner);
    if (planner->progress->result >= 0) {
        /* The token budget may have been reached while the request to stop was on its way: then the
         * job has succeeded. */
        if (planner->is_ending && planner->outcome == OP_JOB_STOPPED &&
            planner->progress->result == DL_STOP_SUCCEEDED) {
            planner->outcome = OP_JOB_SUCCEEDED;
            planner->outcome_reason = OP_REASON_COMPLETED;
        }
        end_by_result(planner, planner->progress->result);
    }
    if (!planner->is_ending && wanted->wish != OP_WISH_NONE) {
        op_planner_end(planner, OP_JOB_STOPPED, OP_REASON_STOP_REQUESTED);
        planner->ask_syncers = true;
    }
    if (!planner->is_ending && wanted->deadline_ns > 0) {
        int64_t until_ns = planner->started_ns + wanted->deadline_ns;
        if (planner->now_ns >= until_ns) {
            op_planner_end(planner, OP_JOB_FAILED, OP_REASON_DEADLINE_EXCEEDED);
            planner->ask_syncers = true;
        } else {
            op_planner_wake(planner, until_ns);
        }
    }
    if (!planner->is_ending) {
        end_by_syncers(planner);
    }
    if (!planner->is_ending && !planner->progress->finishing) {
        end_by_learners(planner);
    }
}

bool op_slot_is_up(const struct op_slot *slot)
{
    return slot->current != NULL || slot->alive > 0 || slot->expected;
}

uint32_t op_slots_up(const struct op_slot *slots, uint32_t count)
{
    uint32_t up = 0;
    for (uint32_t i = 0; i < count; i++) {
        up += op_slot_is_up(&slots[i]) ? 1 : 0;
    }
    return up;
}

static void ask(struct op_planner *planner, const struct op_slot *slot, bool kill, enum op_reason reason)
{
    if (slot->current == NULL || (slot->kind == OP_SYNCER && planner->wanted->syncers_by_set)) {
        return;
    }
    if (kill) {
        op_planner_add(planner, OP_KILL, slot, slot->current->incarnation, reason);
    } else if (slot->current->state != OP_TERMINATING) {
        op_planner_add(planner, OP_STOP, slot, slot->current->incarnation, reason);
    }
}

/* Asks an instance to stop, and kills it when it is still there after the grace period. On a cluster the
 * kubelet does that. */
void op_planner_ask_or_kill(struct op_planner *planner, const struct op_slot *slot, enum op_reason reason)
{
    int64_t grace_ns = planner->wanted->limits.grace_ns;
    bool kill = false;
    if (slot->current != NULL && slot->current->state == OP_TERMINATING && grace_ns > 0) {
        int64_t until_ns = slot->current->since_ns + grace_ns;
        kill = planner->now_ns >= until_ns;
        if (!kill) {
            op_planner_wake(planner, until_ns);
        }
    }
    ask(planner, slot, kill, reason);
}

static void finish_over(struct op_planner *planner)
{
    planner->is_over = true;
    const struct op_slot *evaluator = &planner->evaluator;
    bool has_failed = evaluator->given_up || (evaluator->incarnation > 0 && evaluator->last_code != 0);
    bool is_needed = planner->wanted->evaluator && !planner->wanted->evaluator_is_optional;
    if (planner->outcome == OP_JOB_SUCCEEDED && is_needed && has_failed) {
        bool was_killed = planner->wanted->wish == OP_WISH_KILL; /* By whoever wanted that: going on exports them. */
        planner->outcome = was_killed ? OP_JOB_STOPPED : OP_JOB_FAILED;
        planner->outcome_reason = was_killed ? OP_REASON_STOP_REQUESTED : OP_REASON_EVALUATOR_FAILED;
    }
}

/* When learners are asked to leave a job that has ended. By then they have heard of the end. */
static int64_t learners_end_ns(const struct op_planner *planner, bool has_syncers, int64_t ask_ns)
{
    const struct op_limits *limits = &planner->wanted->limits;
    if (limits->linger_ns > 0 && !planner->at_once) {
        bool has_succeeded = planner->outcome == OP_JOB_SUCCEEDED;
        return has_succeeded ? planner->ending_since_ns + DL_MAX(limits->linger_ns, limits->finish_ns) : ask_ns;
    }
    return has_syncers ? ask_ns : DL_MIN(ask_ns, planner->ending_since_ns + ORPHANED_LEARNERS_NS);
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
        const struct op_instance *current = planner->syncers[i].current;
        has_syncer = has_syncer || (current != NULL && current->state != OP_TERMINATING);
    }
    planner->upload_since_ns = planner->upload_since_ns != 0 && asks ? planner->upload_since_ns : planner->now_ns;
    /* A syncer that does not begin may never get the request, for example after a change of the signing key. */
    int64_t limit_ns = upload == DL_FINAL_UPLOAD_DUE ? planner->wanted->limits.finish_ns : UPLOAD_NS;
    if (!is_pending || !has_syncer || planner->now_ns >= planner->upload_since_ns + limit_ns) {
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

void op_planner_tear_down(struct op_planner *planner)
{
    const struct op_limits *limits = &planner->wanted->limits;
    bool kill = planner->wanted->wish == OP_WISH_KILL;
    uint32_t syncers = op_slots_up(planner->syncers, planner->syncer_count);
    uint32_t learners = op_slots_up(planner->learners, planner->learner_count);
    bool evaluator = op_slot_is_up(&planner->evaluator);
    if (syncers + learners == 0 && !evaluator) {
        finish_over(planner);
        return;
    }
    int64_t ask_ns = planner->ending_since_ns + (planner->at_once ? 0 : limits->finish_ns);
    int64_t ask_learners_ns = learners_end_ns(planner, syncers > 0, ask_ns);
    if (planner->ask_syncers && planner->progress->result < 0 && syncers > 0 && !kill) {
        struct op_slot everyone = {.kind = OP_SYNCER};
        op_planner_add(planner, OP_STOP_JOB, &everyone, 0, planner->outcome_reason);
    }
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        /* One that was started again in its place has nothing left to do. Nor has one that was still loading its
         * program: it would wait for syncers that are gone. After a success it gets some time all the same: it may
         * have come and taken the final parameters before anybody saw it connected. */
        const struct op_slot *slot = &planner->learners[i];
        bool has_time = planner->outcome == OP_JOB_SUCCEEDED && planner->now_ns < ask_ns;
        bool is_idle = slot->is_finished || (slot->is_new && syncers == 0 && !has_time);
        if (planner->now_ns >= ask_learners_ns || is_idle) {
            op_planner_ask_or_kill(planner, &planner->learners[i], planner->outcome_reason);
        }
    }
    if (planner->now_ns >= DL_MAX(ask_ns, ask_learners_ns)) {
        op_planner_ask_or_kill(planner, &planner->evaluator, planner->outcome_reason);
    }
    bool is_syncers_turn = (learners == 0 && !evaluator) || planner->now_ns >= ask_ns;
    bool has_result = planner->progress->result >= 0; /* Before that, the last rounds are still to be merged. */
    if (is_syncers_turn && !planner->at_once && !kill && (has_result || planner->now_ns < ask_ns)) {
        is_syncers_turn = !waits_for_upload(planner, has_result);
    }
    planner->plan->syncers_wanted = is_syncers_turn ? 0 : planner->wanted->shards;
    for (uint32_t i = 0; i < planner->syncer_count; i++) {
        if (is_syncers_turn) {
            op_planner_ask_or_kill(planner, &planner->syncers[i], planner->outcome_reason);
        }
    }
    for (uint32_t i = 0; i < planner->learner_count && kill; i++) {
        ask(planner, &planner->learners[i], true, planner->outcome_reason);
    }
    for (uint32_t i = 0; i < planner->syncer_count && kill; i++) {
        ask(planner, &planner->syncers[i], true, planner->outcome_reason);
    }
    if (kill) {
        ask(planner, &planner->evaluator, true, planner->outcome_reason);
    }
    op_planner_wake(planner, next_of(planner->now_ns, ask_ns, ask_learners_ns));
}

void op_planner_suspend(struct op_planner *planner)
{
    planner->is_suspended = true;
    uint32_t training =
        op_slots_up(planner->learners, planner->learner_count) + (op_slot_is_up(&planner->evaluator) ? 1 : 0);
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        op_planner_ask_or_kill(planner, &planner->learners[i], OP_REASON_SUSPENDED);
    }
    op_planner_ask_or_kill(planner, &planner->evaluator, OP_REASON_SUSPENDED);
    bool stops_syncers = training == 0 && !planner->wanted->keeps_syncers;
    if (stops_syncers && !planner->is_upload_over) {
        enum dl_final_upload upload = planner->progress->upload;
        planner->is_upload_over = stops_syncers = !waits_for_upload(planner, true);
        planner->is_upload_missed = stops_syncers && upload != DL_FINAL_UPLOAD_NONE && upload != DL_FINAL_UPLOAD_DONE;
    }
    planner->plan->syncers_wanted = stops_syncers ? 0 : planner->wanted->shards;
    for (uint32_t i = 0; i < planner->syncer_count && stops_syncers; i++) {
        op_planner_ask_or_kill(planner, &planner->syncers[i], OP_REASON_SUSPENDED);
    }
}
