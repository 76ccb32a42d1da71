/* The first half of a round's life (pulls.h). */
#include "syncer/core/rounds/pulls.h"

#include "common/mem.h"
#include "common/spec/rule.h"
#include "syncer/core/rounds/momentum.h"
#include "syncer/core/rounds/outage.h"

#define BACKLOG_ROUNDS 3                      /* One is committed, one is merged, and one waits. */
#define BACKLOG_ELEMENTS (UINT64_C(64) << 20) /* Small rounds are committed in batches, and take little memory. */

/* Decoupled learners run as far as they like. Synchronous ones wait for the next pull and for the update, but no longer
 * than a connection may be silent. */
struct sy_limits sy_pulls_limits(struct sy_core *core, uint32_t m)
{
    const struct dl_sync_spec *sync = &core->shard.spec->sync;
    uint32_t wait_ms = (uint32_t)fmin(sync->timeout_seconds * 1000, 1e9);
    bool is_synchronous = sync->mode == DL_SYNC_SYNCHRONOUS;
    if (core->shard.finishing) {
        /* The last pulls arrive one by one. A sole learner still waits for the update, so that it answers all of them
         * at the same step. Several do not: a last round may need another step from one that waits. */
        bool waits = is_synchronous && core->roster.connected == 1 && m != SY_NO_MEMBER;
        return waits ? (struct sy_limits){DL_UNBOUNDED, sync->overlap, wait_ms} : SY_NO_LIMITS;
    }
    if (sy_warm_blocks(&core->warmup)) {
        return sy_warm_limits(&core->warmup, m);
    }
    uint32_t steps = (uint32_t)DL_MAX(sy_pace_due_steps(&core->pace), 1);
    return is_synchronous ? (struct sy_limits){steps, sync->overlap, wait_ms} : SY_NO_LIMITS;
}

static bool can_push(const struct sy_core *core, uint32_t local, uint32_t m)
{
    return sy_is_training(&core->roster.members[m]) &&
           sy_rules_of(&core->exchange, m)->can_push(&core->exchange, local, m);
}

bool sy_round_is_ready(const struct sy_core *core, uint32_t local, uint32_t need)
{
    if (core->rounds.at[local].state != SY_ROUND_IDLE) {
        return false;
    }
    uint32_t count = 0;
    for (uint32_t m = 0; m < core->roster.end && count < need; m++) {
        count += can_push(core, local, m);
    }
    return count >= need;
}

void sy_round_ask(struct sy_core *core, uint32_t local, uint32_t m)
{
    struct sy_round *round = &core->rounds.at[local];
    bool is_seed = round->state == SY_ROUND_SEEDING;
    bool is_open = is_seed || sy_round_is_open(round), is_final = is_open && round->final;
    if (sy_exchange_holds_predecessor(&core->exchange, local, m)) {
        return;
    }
    struct sy_limits limits = is_open ? sy_pulls_limits(core, m) : SY_NO_LIMITS;
    limits = is_seed ? SY_NO_LIMITS : limits;
    struct sy_queued pull = {
        .type = SY_ACT_PULL,
        .member = m,
        .fragment = sy_fragment_index(&core->shard, local),
        .round = round->number,
        .version = core->shard.fragments[local].version,
        .flags = (uint8_t)((is_seed ? DL_PULL_SEED : 0) | (is_open && round->warmup ? DL_PULL_WARMUP : 0) |
                           (is_final ? DL_PULL_FINAL : 0)),
        .pull_within_steps = limits.pull_within_steps,
        .update_within_steps = limits.update_within_steps,
        .wait_ms = limits.wait_ms,
    };
    if (!is_seed) {
        sy_rules_of(&core->exchange, m)->pull(&core->exchange, local, &pull);
        bool is_plain = core->shard.finishing || sy_outage_is_unmerged(core, local);
        pull.flags |= !is_plain && sy_core_orthogonalizes(core, m) ? DL_PULL_ORTHOGONAL : 0;
    }
    if (is_open && !sy_answer_has_push(&round->answers[m])) {
        sy_answer_move(&core->rounds, local, m, SY_ANSWER_ASKED);
    }
    sy_cycle_step(sy_cycle_of(&core->exchange, local, m), is_final ? SY_CYCLE_ON_ASK_FINAL : SY_CYCLE_ON_ASK, 0);
    round->asked++;
    sy_queue_add(&core->queue, &pull);
}

/* Clears the answers of the last round, and moves late pushes into the new one. Returns whether there were any. */
static bool adopt_late_pushes(struct sy_core *core, uint32_t local)
{
    struct sy_round *round = &core->rounds.at[local];
    for (uint32_t m = 0; m < core->roster.end; m++) {
        struct sy_answer *answer = &round->answers[m];
        answer->push.was_carried = sy_answer_is_late(answer);
        answer->offered_step = core->reports.members[m].step;
        sy_answer_move(&core->rounds, local, m,
                       !answer->push.was_carried       ? SY_ANSWER_NONE
                       : sy_answer_is_arriving(answer) ? SY_ANSWER_ANNOUNCED
                                                       : SY_ANSWER_RECEIVED);
    }
    return round->have + round->outstanding > 0;
}

void sy_round_open(struct sy_core *core, uint32_t local, uint32_t warm_need)
{
    struct sy_round *round = sy_round_begin(&core->rounds, local, SY_ROUND_PULLING);
    round->order = ++core->rounds.orders;
    round->warmup = warm_need > 0;
    round->need = DL_MAX(warm_need, core->roster.quorum);
    /* Late pushes get a round before the last one, which then collects what their learners have trained since. */
    bool has_late = adopt_late_pushes(core, local);
    round->final = core->shard.finishing && (round->flushed || !has_late);
    round->flushed = core->shard.finishing;
    round->pushed_ns = INT64_MAX;
    round->pace_seconds = sy_pace_step_seconds(&core->reports);
    round->soften_ns = round->warmup ? core->shard.now_ns + sy_warm_stall_ns(&core->warmup) : INT64_MAX;
    for (uint32_t m = 0; m < core->roster.end; m++) {
        const struct sy_exchange_rules *rules = sy_rules_of(&core->exchange, m);
        if (!sy_is_training(&core->roster.members[m])) {
            continue;
        }
        bool is_ahead = core->reports.members[m].copies[local].version > core->shard.fragments[local].version;
        if ((!is_ahead && rules->is_worth_asking(&core->exchange, local, m)) ||
            rules->awaits_pull(&core->exchange, local, m)) {
            sy_round_ask(core, local, m);
        }
    }
}

/* A push that has waited an interval for the quorum is replaced by a fresh one, or what the learner has trained since
 * would be lost with its update. Not while another push is on its way, which may complete the quorum. */
static bool is_outdated(const struct sy_core *core, uint32_t local, uint32_t m)
{
    const struct sy_round *round = &core->rounds.at[local];
    bool is_old = round->state == SY_ROUND_PULLING &&
                  core->reports.members[m].step >= round->answers[m].offered_step + sy_steady_interval(&core->links);
    for (uint32_t k = 0; k < core->roster.end && is_old; k++) {
        is_old = round->answers[k].state != SY_ANSWER_ANNOUNCED;
    }
    return is_old;
}

static bool is_to_be_asked(const struct sy_core *core, uint32_t local, uint32_t m)
{
    const struct sy_answer *answer = &core->rounds.at[local].answers[m];
    uint64_t step = core->reports.members[m].step;
    switch (answer->state) {
    case SY_ANSWER_NONE: return sy_cycle_of(&core->exchange, local, m)->state != SY_CYCLE_PULLED;
    case SY_ANSWER_DECLINED: return step > answer->answered_step;
    /* Not at every step, because the cause of the refusal will often still be there. */
    case SY_ANSWER_REFUSED: return step >= answer->answered_step + sy_steady_interval(&core->links);
    case SY_ANSWER_RECEIVED: return is_outdated(core, local, m);
    case SY_ANSWER_ASKED:
    case SY_ANSWER_ANNOUNCED:
    case SY_ANSWER_LATE_ANNOUNCED:
    case SY_ANSWER_LATE_RECEIVED: break;
    }
    return false;
}

void sy_pulls_ask(struct sy_core *core, uint32_t m)
{
    for (uint32_t i = 0; i < core->shard.fragment_count; i++) {
        const struct sy_round *round = &core->rounds.at[i];
        if (sy_round_is_open(round) && can_push(core, i, m) && is_to_be_asked(core, i, m)) {
            if (round->answers[m].state == SY_ANSWER_RECEIVED) {
                sy_exchange_decide(&core->exchange, i, m, DL_VERDICT_BELOW_QUORUM);
            }
            sy_round_ask(core, i, m);
        }
    }
}

/* --- when rounds open --- */

void sy_pulls_tune(struct sy_core *core)
{
    uint32_t interval = sy_warm_target(&core->warmup);
    if (sy_links_are_due(&core->links, interval)) {
        bool may_be_fine_tuning = dl_sync_may_be_fine_tuning(&core->shard.spec->sync, sy_stage_in_force(&core->stage));
        sy_links_tune(&core->links, interval, sy_warm_sync_seconds(&core->warmup), may_be_fine_tuning);
        sy_exchange_replan(&core->exchange);
        sy_warm_estimate_run(&core->warmup);
    }
}

/* The ready fragment whose last round is the oldest, so one that had to be skipped comes first. */
static uint32_t next_ready(const struct sy_core *core, uint32_t need)
{
    uint32_t best = UINT32_MAX;
    for (uint32_t i = 0; i < core->shard.fragment_count; i++) {
        bool is_earlier = best == UINT32_MAX || core->rounds.at[i].order < core->rounds.at[best].order;
        best = is_earlier && sy_round_is_ready(core, i, need) ? i : best;
    }
    return best;
}

static void run_warmup(struct sy_core *core)
{
    sy_warm_check_end(&core->warmup);
    if (!sy_warm_blocks(&core->warmup)) {
        sy_warm_measure(&core->warmup);
        return;
    }
    uint32_t need = sy_warm_due(&core->warmup);
    if (need == 0 || next_ready(core, core->roster.quorum) == UINT32_MAX) {
        return;
    }
    sy_warm_prepare(&core->warmup);
    for (uint32_t i = 0; i < core->shard.fragment_count; i++) {
        if (sy_round_is_ready(core, i, core->roster.quorum)) {
            sy_round_open(core, i, need);
        }
    }
    sy_warm_opened(&core->warmup);
}

/* While merges or commits are far behind, further pushes would only take memory and grow stale. */
static bool has_backlog(const struct sy_core *core)
{
    uint64_t closed = 0;
    for (uint32_t i = 0; i < core->shard.fragment_count; i++) {
        closed += core->rounds.at[i].state == SY_ROUND_MERGING;
    }
    return closed >= BACKLOG_ROUNDS &&
           closed * core->links.work.elements > BACKLOG_ELEMENTS * core->shard.fragment_count;
}

static void run_steady(struct sy_core *core)
{
    uint32_t need = sy_roster_need(&core->roster);
    while (sy_pace_is_due(&core->pace, need) && !has_backlog(core)) {
        uint32_t i = next_ready(core, need);
        if (i == UINT32_MAX) {
            break;
        }
        sy_pace_spend(&core->pace);
        sy_round_open(core, i, 0);
    }
    sy_pace_cap(&core->pace, has_backlog(core));
}

/* Learners pause at the budget, so no steps would make these rounds due. */
static void run_overdue(struct sy_core *core)
{
    for (uint32_t i = 0; i < core->shard.fragment_count && core->stall.since_ns != 0; i++) {
        if (sy_stall_outlasts_budget(&core->stall, i) && sy_round_is_ready(core, i, sy_roster_need(&core->roster))) {
            sy_round_open(core, i, 0);
        }
    }
}

void sy_pulls_run(struct sy_core *core)
{
    if (!core->warmup.is_over) {
        run_warmup(core);
        sy_pulls_tune(core);
    }
    if (!sy_warm_blocks(&core->warmup)) {
        run_steady(core);
    }
    run_overdue(core);
}
