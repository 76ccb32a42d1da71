/* The state machines of rounds and answers (rounds.h). */
#include "syncer/core/rounds/rounds.h"

#include <assert.h>

struct sy_round *sy_round_begin(struct sy_rounds *rounds, uint32_t local, enum sy_round_state state)
{
    struct sy_round *round = &rounds->at[local];
    sy_round_move(round, state);
    round->number = rounds->next_round++;
    round->asked = 0;
    round->opened_ns = rounds->shard->now_ns;
    round->deadline_ns = INT64_MAX;
    return round;
}

void sy_round_move(struct sy_round *round, enum sy_round_state to)
{
    static const bool allowed[SY_ROUND_STATES][SY_ROUND_STATES] = {
        [SY_ROUND_IDLE] = {[SY_ROUND_PULLING] = true, [SY_ROUND_SEEDING] = true},
        [SY_ROUND_PULLING] = {[SY_ROUND_GRACE] = true, [SY_ROUND_IDLE] = true},
        [SY_ROUND_GRACE] = {[SY_ROUND_PULLING] = true, [SY_ROUND_MERGING] = true, [SY_ROUND_IDLE] = true},
        [SY_ROUND_MERGING] = {[SY_ROUND_IDLE] = true},
        [SY_ROUND_SEEDING] = {[SY_ROUND_SEEDED] = true, [SY_ROUND_IDLE] = true},
        [SY_ROUND_SEEDED] = {[SY_ROUND_STORING] = true, [SY_ROUND_IDLE] = true},
        [SY_ROUND_STORING] = {[SY_ROUND_IDLE] = true},
    };
    assert(allowed[round->state][to]);
    round->state = to;
}

void sy_answer_move(struct sy_rounds *rounds, uint32_t local, uint32_t m, enum sy_answer_state to)
{
    struct sy_round *round = &rounds->at[local];
    struct sy_answer *answer = &round->answers[m];
    round->have -= answer->state == SY_ANSWER_RECEIVED;
    round->outstanding -= sy_answer_is_awaited(answer);
    rounds->pushes_held[m] -= sy_answer_has_push(answer);
    answer->state = to;
    round->have += answer->state == SY_ANSWER_RECEIVED;
    round->outstanding += sy_answer_is_awaited(answer);
    rounds->pushes_held[m] += sy_answer_has_push(answer);
}

void sy_answer_carry(struct sy_rounds *rounds, uint32_t local, uint32_t m)
{
    sy_answer_move(rounds, local, m, SY_ANSWER_LATE_ANNOUNCED);
    sy_queue_add(rounds->shard->queue, &(struct sy_queued){.type = SY_ACT_RESULT,
                                                           .member = m,
                                                           .fragment = sy_fragment_index(rounds->shard, local),
                                                           .round = rounds->at[local].answers[m].push.round,
                                                           .verdict = DL_VERDICT_LATE,
                                                           .flags = 1});
}

void sy_rounds_assign(struct sy_rounds *rounds, uint32_t m)
{
    assert(rounds->pushes_held[m] == 0);
    for (uint32_t i = 0; i < rounds->shard->fragment_count; i++) {
        rounds->at[i].answers[m] = (struct sy_answer){0};
    }
}

void sy_rounds_verdict(struct sy_rounds *rounds, uint32_t m, struct dl_wire_result result)
{
    rounds->verdicts[result.verdict]++;
    if (m != SY_NO_MEMBER) {
        sy_queue_add(rounds->shard->queue, &(struct sy_queued){.type = SY_ACT_RESULT,
                                                               .member = m,
                                                               .fragment = result.fragment,
                                                               .round = result.round,
                                                               .verdict = result.verdict});
    }
}

void sy_rounds_applied(struct sy_rounds *rounds, uint32_t local, uint64_t version)
{
    struct sy_round *round = &rounds->at[local];
    if (round->awaits_apply && version == rounds->shard->fragments[local].version) {
        round->awaits_apply = false;
        sy_mean_add(&rounds->means.spread, sy_seconds(rounds->shard->now_ns - round->committed_ns));
    }
}

const char *sy_rounds_delay(const struct sy_rounds *rounds)
{
    for (uint32_t i = 0; i < rounds->shard->fragment_count; i++) {
        if (rounds->at[i].delayed) {
            return rounds->delay_text;
        }
    }
    return NULL;
}
