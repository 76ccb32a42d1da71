/* The last pulls of a leaving learner, and the rounds for its pushes (flush.h). */
#include "syncer/core/rounds/flush.h"

#include "syncer/core/rounds/pulls.h"

static bool may_pull(const struct sy_core *core, uint32_t local, uint32_t m)
{
    return !sy_cycle_of(&core->exchange, local, m)->is_flushed && !core->shard.fragments[local].is_final &&
           !sy_exchange_holds_predecessor(&core->exchange, local, m);
}

static void pull(struct sy_core *core, uint32_t local, uint32_t m)
{
    sy_round_ask(core, local, m);
    sy_cycle_step(sy_cycle_of(&core->exchange, local, m), SY_CYCLE_ON_FLUSH, 0);
}

/* Whether the learner's push lacks its last steps, and no merge has taken it yet. */
static bool holds_partial_push(const struct sy_core *core, uint32_t local, uint32_t m)
{
    const struct sy_round *round = &core->rounds.at[local];
    const struct sy_answer *answer = &round->answers[m];
    return sy_answer_waits(round, answer) && answer->push.facts.step < core->reports.members[m].step;
}

/* A fragment whose push is being merged is pulled once the learner has applied that update. A push that still waits is
 * replaced instead, since its round may outlast the grace period. That risks a push that is already here, so it is done
 * last, and for one fragment at a time. */
static void pull_leaver(struct sy_core *core, uint32_t m)
{
    uint32_t partial = UINT32_MAX;
    bool is_sending = false;
    for (uint32_t i = 0; i < core->shard.fragment_count; i++) {
        const struct sy_cycle *cycle = sy_cycle_of(&core->exchange, i, m);
        const struct sy_copy *copy = &core->reports.members[m].copies[i];
        const struct sy_answer *answer = &core->rounds.at[i].answers[m];
        if (cycle->state != SY_CYCLE_PULLED && !sy_answer_has_push(answer) && copy->version >= cycle->min_base &&
            copy->steps > 0 && may_pull(core, i, m)) {
            pull(core, i, m);
        }
        is_sending = is_sending || cycle->state == SY_CYCLE_PULLED || sy_answer_is_arriving(answer);
        partial = holds_partial_push(core, i, m) && may_pull(core, i, m) ? i : partial;
    }
    if (!is_sending && partial != UINT32_MAX) {
        sy_exchange_decide(&core->exchange, partial, m, DL_VERDICT_BELOW_QUORUM);
        pull(core, partial, m);
    }
}

static bool waits_for_predecessor(const struct sy_core *core, uint32_t m)
{
    for (uint32_t i = 0; i < core->shard.fragment_count; i++) {
        if (sy_exchange_holds_predecessor(&core->exchange, i, m)) {
            return true;
        }
    }
    return false;
}

/* Steps make rounds due. There are none if all learners have left, or pause for the data of one that has. */
static bool somebody_steps(const struct sy_core *core)
{
    int64_t since_ns = core->shard.now_ns - sy_warm_stall_ns(&core->warmup);
    for (uint32_t m = 0; m < core->roster.end; m++) {
        const struct sy_member *member = &core->roster.members[m];
        /* Learners that leave together are merged together after the last one, unless that needs a round first. */
        if (sy_is_training(member) &&
            (member->is_leaving ? !waits_for_predecessor(core, m) : core->reports.members[m].moved_ns > since_ns)) {
            return true;
        }
    }
    return false;
}

static void open_if_left_behind(struct sy_core *core, uint32_t local)
{
    const struct sy_round *round = &core->rounds.at[local];
    uint32_t held = 0, need = sy_roster_need(&core->roster);
    for (uint32_t m = 0; m < core->roster.end; m++) {
        held += core->roster.members[m].is_leaving && round->answers[m].state == SY_ANSWER_LATE_RECEIVED;
    }
    if (held > 0 && !core->shard.fragments[local].is_final &&
        sy_round_is_ready(core, local, held < need ? need - held : 0)) {
        sy_round_open(core, local, 0);
    }
}

void sy_flush_run(struct sy_core *core)
{
    bool holds_pushes = false;
    for (uint32_t m = 0; m < core->roster.end && sy_shard_is_seeded(&core->shard); m++) {
        const struct sy_member *member = &core->roster.members[m];
        if (member->is_leaving && sy_is_training(member)) {
            pull_leaver(core, m);
        }
        holds_pushes = holds_pushes || (member->is_leaving && core->rounds.pushes_held[m] > 0);
    }
    if (holds_pushes && !somebody_steps(core)) {
        for (uint32_t i = 0; i < core->shard.fragment_count; i++) {
            open_if_left_behind(core, i);
        }
    }
}
