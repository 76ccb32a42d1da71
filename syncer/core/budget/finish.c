/* Decides when a job ends and with what result, and runs its last rounds (finish.h).
 *
 * A round that is under way becomes the fragment's last; an idle fragment gets one more as soon as its quorum has
 * something to give. At three quarters of finishSeconds what is not there is given up, at finishSeconds it ends
 * whatever is missing. Both times count from the last progress of an adaptive learner's transfers.
 *
 * A syncer may be started with its budget reached: it was lost between the last merge and the export of the
 * weights, or the run is resumed as it is or with a smaller budget. Then it waits, within the same bound, for those
 * who may come back: the evaluator, which gets the state before its STOP and exports it, and where there never was
 * one, the learners that have not said goodbye. A job that has ended in order, without an evaluator, has nobody to
 * wait for, and ends within seconds. */
#include "syncer/core/budget/finish.h"

#include <stdio.h>

#include "common/mem.h"
#include "syncer/core/rounds/closing.h"
#include "syncer/core/rounds/outage.h"
#include "syncer/core/rounds/pulls.h"
#include "syncer/core/rounds/seed.h"

#define FINAL_PUSHES_MAX 3 /* A learner that pushes a fragment more often at the end only repeats itself. */
#define FIRST_EVALUATOR_SECONDS 2.0
/* In units of sync.finishSeconds. Learners have backed off, and may have cached that the syncer's name is unknown. */
#define RETURN_PATIENCE 4

static void end(struct sy_core *core)
{
    bool has_stalled = sy_stall_spoils_result(&core->stall, core->rounds.merged);
    if ((core->shard.stop_result == DL_STOP_SUCCEEDED || has_stalled) && sy_losses_spoil_result(&core->losses)) {
        sy_losses_failure_text(&core->losses, core->shard.stop_text, sizeof core->shard.stop_text);
        core->shard.stop_result = DL_STOP_FAILED;
    } else if (has_stalled) {
        sy_stall_text(&core->stall, core->shard.stop_text, sizeof core->shard.stop_text);
        core->shard.stop_result = DL_STOP_FAILED;
    }
    for (uint32_t i = 0; i < core->shard.fragment_count; i++) {
        struct sy_round *round = &core->rounds.at[i];
        if (sy_round_is_open(round)) {
            sy_round_abandon(core, i, DL_VERDICT_BELOW_QUORUM);
        }
        sy_exchange_abandon_late(&core->exchange, i);
    }
    sy_seed_left(core, core->seed.member);
    sy_enter_phase(core, SY_ENDED);
    sy_count_end(&core->count, core->shard.stop_result == DL_STOP_SUCCEEDED);
    for (uint32_t m = 0; m < core->roster.end; m++) {
        if (core->roster.members[m].connected) {
            sy_updates_finish(&core->exchange, m);
            sy_queue_add(&core->queue, &(struct sy_queued){.type = SY_ACT_STOP, .member = m});
        }
    }
    core->finish.ended_ns = core->shard.now_ns;
    core->finish.soft_ns = core->finish.hard_ns = INT64_MAX;
}

static bool nothing_to_merge(const struct sy_core *core)
{
    return !sy_shard_is_seeded(&core->shard) || core->roster.connected == 0;
}

/* Whether the job has an evaluator. It reports as soon as there is a state, unless it is to report the end alone. */
static bool has_evaluator(const struct sy_core *core)
{
    return core->losses.evaluated || core->roster.evaluators > 0 || core->shard.spec->training.evaluation_seconds <= 0;
}

/* Somebody who was told of this job, and not of its end. Goodbyes are saved when a syncer ends, after everybody's. */
static bool someone_may_return(const struct sy_core *core)
{
    if (has_evaluator(core)) {
        return core->roster.evaluators == 0;
    }
    return sy_roster_learner_may_return(&core->roster) || core->roster.end == 0;
}

static void set_deadlines(struct sy_core *core)
{
    core->finish.soft_ns = core->shard.now_ns + sy_ns(core->shard.spec->sync.finish_seconds * 0.75);
    core->finish.hard_ns = core->shard.now_ns + sy_ns(core->shard.spec->sync.finish_seconds);
}

void sy_finish_begin(struct sy_core *core, enum dl_stop_result result, const char *text)
{
    bool overrides = result == DL_STOP_FAILED && core->shard.stop_result != DL_STOP_FAILED;
    if (core->shard.phase == SY_ENDED || (core->shard.finishing && !overrides)) {
        return;
    }
    if (result != DL_STOP_FAILED && sy_shard_is_taking_over(&core->shard)) {
        return; /* The weights would leave with the learners. Budgets are checked again, and requests are repeated. */
    }
    sy_seed_left(core, core->seed.member);
    core->shard.finishing = true;
    core->finish.awaits_return =
        result == DL_STOP_SUCCEEDED && !core->roster.was_joined && sy_shard_is_seeded(&core->shard);
    core->shard.stop_result = result;
    snprintf(core->shard.stop_text, sizeof core->shard.stop_text, "%s", text == NULL ? "" : text);
    sy_queue_note(&core->queue, result == DL_STOP_FAILED, "the job is to end: %s", core->shard.stop_text);
    if (result == DL_STOP_FAILED) {
        end(core);
        return;
    }
    if (result == DL_STOP_SUCCEEDED) {
        sy_cross_check_conclude(&core->guard.cross_check);
    }
    sy_stall_set_target(&core->stall, sy_count_job(&core->count));
    core->finish.begun_ns = core->shard.now_ns;
    set_deadlines(core);
    /* Adaptive learners have kept the steps since their snapshots for an open round, so another round follows it. */
    bool is_last = sy_roster_adaptive(&core->roster) == 0;
    for (uint32_t i = 0; i < core->shard.fragment_count; i++) {
        core->rounds.at[i].final = is_last && sy_round_is_open(&core->rounds.at[i]);
    }
}

static int64_t active_deadline(const struct sy_core *core)
{
    int64_t seconds = core->shard.spec->active_deadline_seconds;
    return seconds > 0 && core->shard.started && !core->shard.finishing
               ? core->shard.started_ns + sy_ns((double)seconds)
               : INT64_MAX;
}

void sy_finish_check_model(struct sy_core *core)
{
    char text[DL_WIRE_TEXT_MAX];
    if (!core->shard.finishing && !core->shard.draining && sy_losses_are_hopeless(&core->losses) &&
        !core->losses.is_good_outdated) {
        sy_losses_failure_text(&core->losses, text, sizeof text);
        sy_finish_begin(core, DL_STOP_FAILED, text);
    } else if (!core->shard.finishing && !core->shard.draining && sy_stall_is_hopeless(&core->stall)) {
        sy_stall_text(&core->stall, text, sizeof text);
        sy_finish_begin(core, DL_STOP_FAILED, text);
    }
}

/* Whether every fragment of every shard holds the budget's work, or gets the rest of it in the last rounds. */
static bool is_budget_reached(const struct sy_core *core)
{
    uint64_t budget = core->shard.spec->training.token_budget;
    if (budget == 0 || sy_count_job(&core->count) < budget) {
        return false;
    }
    bool was_reached_at_start = core->count.floor > 0;
    return was_reached_at_start || (!core->others.is_awaited && !sy_outage_leaves_count_open(core) &&
                                    !sy_passes_delay_end(&core->leases.passes));
}

void sy_finish_check_budget(struct sy_core *core)
{
    const struct dl_training_spec *training = &core->shard.spec->training;
    char text[DL_WIRE_TEXT_MAX];
    if (core->shard.finishing || core->shard.phase == SY_ENDED) {
        return;
    }
    uint64_t tokens = sy_count_job(&core->count);
    if (is_budget_reached(core)) {
        snprintf(text, sizeof text, "token budget reached: %llu of %llu", (unsigned long long)tokens,
                 (unsigned long long)training->token_budget);
        sy_finish_begin(core, DL_STOP_SUCCEEDED, text);
    } else if (training->round_budget > 0 && core->rounds.merged >= training->round_budget) {
        snprintf(text, sizeof text, "round budget reached: %llu of %llu", (unsigned long long)core->rounds.merged,
                 (unsigned long long)training->round_budget);
        sy_finish_begin(core, DL_STOP_SUCCEEDED, text);
    } else if (core->shard.now_ns >= active_deadline(core)) {
        snprintf(text, sizeof text, "activeDeadlineSeconds %lld passed",
                 (long long)core->shard.spec->active_deadline_seconds);
        sy_finish_begin(core, DL_STOP_TIMEOUT, text);
    }
}

int64_t sy_finish_deadline(const struct sy_core *core)
{
    int64_t deadline_ns = INT64_MAX;
    sy_consider(&core->shard, &deadline_ns, active_deadline(core));
    sy_consider(&core->shard, &deadline_ns, core->finish.soft_ns);
    sy_consider(&core->shard, &deadline_ns, core->finish.hard_ns);
    return deadline_ns;
}

void sy_finish_progress(struct sy_core *core, uint32_t local, uint32_t m)
{
    if (core->shard.phase != SY_FINISHING || !sy_rules_of(&core->exchange, m)->keeps_work) {
        return;
    }
    if (core->finish.survivors == SY_WAIT_RUNNING) { /* A replacement's download must not shorten that wait. */
        return;
    }
    bool repeats = core->conduct[m].final_pushes[local] > FINAL_PUSHES_MAX && !core->shard.fragments[local].is_final;
    double seconds_max = core->shard.spec->sync.join_timeout_seconds + sy_links_delivery_seconds(&core->links, m);
    if (repeats || core->shard.now_ns - core->finish.begun_ns > sy_ns(seconds_max)) {
        return;
    }
    set_deadlines(core);
    for (uint32_t i = 0; i < core->shard.fragment_count; i++) {
        struct sy_round *round = &core->rounds.at[i];
        if (round->state == SY_ROUND_GRACE && round->final) {
            round->deadline_ns =
                DL_MAX(round->deadline_ns, core->shard.now_ns + sy_ns(core->shard.spec->sync.finish_seconds / 4));
        }
    }
}

/* Past the soft deadline: a round with its quorum is merged, others are given up. */
static void hurry(struct sy_core *core, uint32_t local)
{
    sy_round_hurry(core, local);
    core->shard.fragments[local].is_final = core->rounds.at[local].state == SY_ROUND_IDLE;
}

/* The last rounds get their whole time after this wait, or they would be given up with the work in reach. */
static bool awaits_survivors(struct sy_core *core)
{
    struct sy_finish *finish = &core->finish;
    bool lacks_work = finish->survivors != SY_WAIT_OVER && sy_outage_awaits_survivors(core);
    if (lacks_work && finish->survivors == SY_WAIT_NOT_BEGUN) {
        finish->survivors = SY_WAIT_RUNNING;
        finish->soft_ns = finish->hard_ns =
            core->shard.now_ns + sy_ns(RETURN_PATIENCE * core->shard.spec->sync.finish_seconds);
    }
    if (lacks_work && core->shard.now_ns < finish->soft_ns) {
        return true;
    }
    if (finish->survivors == SY_WAIT_RUNNING) {
        finish->survivors = SY_WAIT_OVER;
        finish->begun_ns = core->shard.now_ns;
        set_deadlines(core);
    }
    return false;
}

void sy_finish_run(struct sy_core *core)
{
    if (awaits_survivors(core)) {
        return;
    }
    bool soft = core->shard.now_ns >= core->finish.soft_ns, hard = core->shard.now_ns >= core->finish.hard_ns;
    bool done = true;
    for (uint32_t i = 0; i < core->shard.fragment_count; i++) {
        if (core->shard.fragments[i].is_final) {
            continue;
        }
        if (soft || nothing_to_merge(core)) {
            hurry(core, i);
        } else if (sy_round_is_ready(core, i, core->roster.quorum)) {
            sy_round_open(core, i, 0);
        }
        done = done && core->shard.fragments[i].is_final;
    }
    if ((done && sy_updates_deliver(&core->exchange) && !(core->finish.awaits_return && someone_may_return(core))) ||
        hard) {
        end(core);
        return;
    }
    for (uint32_t i = 0; i < core->shard.fragment_count; i++) {
        if (core->shard.fragments[i].is_final) {
            sy_updates_pause(&core->exchange, i);
        }
    }
}

/* Whether the job has succeeded without a wait for those who knew this shard's previous process. */
static bool has_skipped_return(const struct sy_core *core)
{
    return core->shard.stop_result == DL_STOP_SUCCEEDED && !core->finish.awaits_return;
}

/* After a restart, the evaluator may still be backing off. It would export its old copy of this shard's fragments. */
static bool awaits_evaluator(const struct sy_core *core, int64_t now_ns)
{
    if (core->roster.had_evaluator) {
        return false;
    }
    int64_t patience_ns = sy_ns(RETURN_PATIENCE * core->shard.spec->sync.finish_seconds);
    bool may_return =
        core->losses.evaluated && has_skipped_return(core) && now_ns - core->shard.started_ns < patience_ns;
    return may_return || now_ns - core->finish.ended_ns < sy_ns(FIRST_EVALUATOR_SECONDS);
}

/* A learner is awaited for sync.timeoutSeconds from its loss or this process's start on, as long as one that is
 * connected may be silent. Where no evaluator has been, whoever started the processes by hand may be starting one now,
 * to have the final weights. */
bool sy_core_awaits_late(const struct sy_core *core, int64_t now_ns)
{
    int64_t patience_ns = sy_ns(core->shard.spec->sync.timeout_seconds);
    bool any = awaits_evaluator(core, now_ns);
    for (uint32_t m = 0; m < core->roster.end; m++) {
        const struct sy_member *member = &core->roster.members[m];
        int64_t lost_ns = has_skipped_return(core) ? DL_MAX(member->left_ns, core->shard.started_ns) : member->left_ns;
        any = any || (member->role == DL_ROLE_LEARNER && sy_roster_may_return(&core->roster, m) &&
                      member->left_ns < core->finish.ended_ns && now_ns - lost_ns < patience_ns);
    }
    return any && core->shard.phase == SY_ENDED && core->shard.stop_result != DL_STOP_FAILED &&
           sy_shard_is_seeded(&core->shard);
}
