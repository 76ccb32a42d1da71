/* The second half of a round's life (closing.h). */
#include "syncer/core/rounds/closing.h"

#include <assert.h>

#include "common/mem.h"
#include "syncer/core/loss/blame.h"
#include "syncer/core/rounds/grace.h"
#include "syncer/core/rounds/outage.h"
#include "syncer/core/trust/influence.h"
#include "syncer/core/trust/standing.h"
#include "syncer/core/trust/weight.h"

/* In warm-up the need falls to what can still come, and after the stall bound to the plain quorum. */
static uint32_t need_now(const struct sy_core *core, const struct sy_round *round)
{
    uint32_t quorum = sy_roster_need(&core->roster);
    if (!round->warmup || core->shard.now_ns >= round->soften_ns) {
        return quorum;
    }
    return DL_MAX(DL_MIN(round->need, round->have + round->outstanding), quorum);
}

/* A round of idle learners alone would only age the others' work. */
static bool awaits_mover(const struct sy_core *core, const struct sy_round *round)
{
    bool may_come = false;
    for (uint32_t m = 0; m < core->roster.end; m++) {
        if (!sy_is_idle(&core->idleness, m) && round->answers[m].state == SY_ANSWER_RECEIVED) {
            return false;
        }
        may_come = may_come || (!sy_is_idle(&core->idleness, m) && sy_answer_is_awaited(&round->answers[m]));
    }
    return may_come && !round->final;
}

/* Whether a learner has trained for an interval, and cannot push because the round holds its predecessor's push. */
static bool holds_up_successor(const struct sy_core *core, uint32_t local)
{
    for (uint32_t m = 0; m < core->roster.end; m++) {
        if (sy_is_training(&core->roster.members[m]) &&
            core->reports.members[m].copies[local].steps >= sy_steady_interval(&core->links) &&
            sy_exchange_holds_predecessor(&core->exchange, local, m)) {
            return true;
        }
    }
    return false;
}

/* A push that missed an earlier round comes at once, and would close the round on those that set its pace. So carried
 * pushes count only once a fresh one is here, none can come, or they hold up a learner that could give one. */
static bool has_quorum(const struct sy_core *core, uint32_t local)
{
    const struct sy_round *round = &core->rounds.at[local];
    uint32_t need = need_now(core, round), fresh = 0, carried = 0;
    for (uint32_t m = 0; m < core->roster.end && round->have >= need && fresh < need; m++) {
        if (round->answers[m].state == SY_ANSWER_RECEIVED) {
            carried += round->answers[m].push.was_carried;
            fresh += sy_rules_of(&core->exchange, m)->is_fresh(&core->exchange, local, m);
        }
    }
    return fresh + carried >= need &&
           (fresh > 0 || round->outstanding == 0 || round->final || holds_up_successor(core, local)) &&
           !awaits_mover(core, round);
}

static bool awaits_somebody(const struct sy_core *core, uint32_t local)
{
    const struct sy_round *round = &core->rounds.at[local];
    for (uint32_t m = core->roster.end; m-- > 0;) { /* Those who were pulled last answer last. */
        if (sy_answer_is_awaited(&round->answers[m]) &&
            (round->warmup ? sy_warm_awaits(&core->warmup, local, m)
                           : sy_rules_of(&core->exchange, m)->may_arrive(&core->exchange, local, m))) {
            return true;
        }
    }
    return sy_outage_awaits_push(core, local);
}

static void add_participant(struct sy_core *core, uint32_t local, uint32_t m)
{
    struct sy_round *round = &core->rounds.at[local];
    struct sy_participant who = sy_weigh_push(core, local, m, round->answers[m].push.judgement);
    uint32_t at = round->participant_count++;
    for (; at > 0 && round->participants[at - 1].learner > who.learner; at--) {
        round->participants[at] = round->participants[at - 1];
    }
    round->participants[at] = who;
}

/* A merge has room for learners.max pushes. Those beyond it are of learners that have left. */
static void make_room(struct sy_core *core, uint32_t local)
{
    const struct sy_round *round = &core->rounds.at[local];
    for (uint32_t m = core->roster.end; m-- > 0 && round->have > core->roster.learners_max;) {
        if (round->answers[m].state == SY_ANSWER_RECEIVED && !core->roster.members[m].connected) {
            sy_exchange_decide(&core->exchange, local, m, DL_VERDICT_ABORTED);
        }
    }
}

static void gather(struct sy_core *core, uint32_t local)
{
    struct sy_round *round = &core->rounds.at[local];
    round->participant_count = 0;
    for (uint32_t m = 0; m < core->roster.end; m++) {
        if (round->answers[m].state == SY_ANSWER_RECEIVED) {
            add_participant(core, local, m);
        }
    }
}

static void close_round(struct sy_core *core, uint32_t local)
{
    const struct sy_shard *shard = &core->shard;
    struct sy_round *round = &core->rounds.at[local];
    make_room(core, local);
    sy_judge(core, local);
    if (!has_quorum(core, local)) {
        /* Another push may still complete it. If none does, the round is given up and a fresh one comes. */
        sy_round_move(round, SY_ROUND_PULLING);
        round->deadline_ns = shard->now_ns + sy_ns(shard->spec->sync.timeout_seconds);
        return;
    }
    sy_judge_merged(core, local);
    gather(core, local);
    sy_outage_merged(core, local);
    sy_stall_merged(&core->stall, local);
    sy_influence_count(core, local);
    sy_blame_run(core);
    sy_exchange_close(&core->exchange, local);
    for (uint32_t k = 0; k < round->participant_count; k++) {
        sy_lease_count(&core->leases, &round->participants[k]);
    }
    assert(round->outstanding == 0 && round->participant_count >= 1);
    sy_steps_count(&core->steps, round);
    sy_round_move(round, SY_ROUND_MERGING);
    round->closed_ns = shard->now_ns;
    round->deadline_ns = round->soften_ns = INT64_MAX;
    sy_mean_add(&core->rounds.means.grace, sy_seconds(shard->now_ns - round->quorum_ns));
    sy_queue_add(&core->queue, &(struct sy_queued){.type = SY_ACT_MERGE,
                                                   .member = SY_NO_MEMBER,
                                                   .fragment = sy_fragment_index(shard, local),
                                                   .round = round->number,
                                                   .version = shard->fragments[local].version + 1});
}

void sy_round_abandon(struct sy_core *core, uint32_t local, enum dl_verdict verdict)
{
    struct sy_round *round = &core->rounds.at[local];
    uint32_t have = round->have;
    for (uint32_t m = 0; m < core->roster.end; m++) {
        enum sy_answer_state state = round->answers[m].state;
        if (state == SY_ANSWER_ASKED) {
            sy_answer_move(&core->rounds, local, m, SY_ANSWER_NONE);
        } else if (state == SY_ANSWER_RECEIVED || state == SY_ANSWER_ANNOUNCED) {
            sy_exchange_decide(&core->exchange, local, m, verdict);
        }
    }
    round->deadline_ns = round->soften_ns = INT64_MAX;
    sy_round_move(round, SY_ROUND_IDLE);
    sy_queue_note(&core->queue, true, "round given up round=%llu fragment=%u have=%u need=%u verdict=%s",
                  (unsigned long long)round->number, sy_fragment_index(&core->shard, local), have,
                  need_now(core, round), dl_verdict_name(verdict));
}

void sy_round_hurry(struct sy_core *core, uint32_t local)
{
    const struct sy_round *round = &core->rounds.at[local];
    if (round->state == SY_ROUND_GRACE) {
        close_round(core, local);
    }
    if (round->state == SY_ROUND_PULLING) { /* The guard may have taken its quorum away, too. */
        sy_round_abandon(core, local, DL_VERDICT_BELOW_QUORUM);
    }
}

static void check_round(struct sy_core *core, uint32_t local)
{
    struct sy_rounds *rounds = &core->rounds;
    struct sy_round *round = &rounds->at[local];
    int64_t now_ns = core->shard.now_ns;
    bool is_complete = has_quorum(core, local);
    if (round->state == SY_ROUND_GRACE && !is_complete) {
        sy_round_move(round, SY_ROUND_PULLING);
        round->deadline_ns = INT64_MAX;
    }
    if (round->state == SY_ROUND_PULLING && is_complete) {
        bool is_again = round->deadline_ns != INT64_MAX;
        round->quorum_ns = now_ns;
        rounds->grace_seconds = is_again ? 0 : sy_grace_window(&core->warmup, round);
        sy_mean_add(&rounds->means.wait, sy_seconds(now_ns - round->opened_ns));
        int64_t outage_ns = !is_again && sy_outage_awaits_push(core, local) ? sy_outage_patience_ns(core) : 0;
        round->deadline_ns = now_ns + DL_MAX(sy_ns(rounds->grace_seconds), outage_ns);
        sy_round_move(round, SY_ROUND_GRACE);
    }
    if (round->state == SY_ROUND_GRACE && (now_ns >= round->deadline_ns || !awaits_somebody(core, local))) {
        close_round(core, local);
    } else if (round->state == SY_ROUND_PULLING && now_ns >= round->deadline_ns) {
        sy_round_abandon(core, local, DL_VERDICT_BELOW_QUORUM);
    }
}

void sy_rounds_check(struct sy_core *core)
{
    for (uint32_t i = 0; i < core->shard.fragment_count; i++) {
        if (sy_round_is_open(&core->rounds.at[i])) {
            check_round(core, i);
        }
    }
}

void sy_round_committed(struct sy_core *core, uint32_t local)
{
    struct sy_rounds *rounds = &core->rounds;
    struct sy_round *round = &rounds->at[local];
    struct sy_fragment *fragment = &core->shard.fragments[local];
    fragment->made_round = round->number;
    fragment->is_final = round->final;
    for (uint32_t k = 0; k < round->participant_count; k++) {
        uint32_t m = round->participants[k].member;
        sy_count_merged(&core->count, local, &round->participants[k]);
        sy_cycle_step(sy_cycle_of(&core->exchange, local, m), SY_CYCLE_ON_COMMIT, fragment->version);
        sy_answer_move(rounds, local, m, SY_ANSWER_NONE);
    }
    sy_count_update_all(&core->count);
    round->participant_count = 0;
    round->awaits_apply = true;
    rounds->merged++;
    sy_losses_merged(&core->losses);
    if (round->warmup) {
        sy_warm_released(&core->warmup);
    }
    sy_mean_add(&rounds->means.store, sy_seconds(core->shard.now_ns - round->closed_ns));
    sy_mean_add(&rounds->means.total, sy_seconds(core->shard.now_ns - round->opened_ns));
    sy_round_move(round, SY_ROUND_IDLE);
    if (core->shard.phase != SY_ENDED) {
        sy_round_broadcast(core, local);
    }
}

void sy_round_broadcast(struct sy_core *core, uint32_t local)
{
    sy_holds_committed(&core->holds, local);
    sy_updates_committed(&core->exchange, local);
    sy_queue_add(&core->queue, &(struct sy_queued){.type = SY_ACT_BROADCAST,
                                                   .member = SY_NO_MEMBER,
                                                   .fragment = sy_fragment_index(&core->shard, local),
                                                   .round = core->shard.fragments[local].made_round,
                                                   .version = core->shard.fragments[local].version});
}
