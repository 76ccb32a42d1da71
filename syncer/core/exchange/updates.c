/* Makes updates due (exchange.h). At the end, adaptive learners pause, and those with quantized copies receive the
 * exact model. On a slow link that takes minutes, so both have to outlast a lost connection. */
#include "syncer/core/exchange/exchange.h"

void sy_update_send(struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    const struct sy_shard *shard = exchange->shard;
    uint64_t version = shard->fragments[local].version;
    sy_cycle_step(sy_cycle_of(exchange, local, m), SY_CYCLE_ON_DUE, version);
    sy_queue_add(shard->queue, &(struct sy_queued){.type = SY_ACT_SEND,
                                                   .member = m,
                                                   .fragment = sy_fragment_index(shard, local),
                                                   .version = version});
}

void sy_updates_committed(struct sy_exchange *exchange, uint32_t local)
{
    const struct sy_fragment *fragment = &exchange->shard->fragments[local];
    for (uint32_t m = 0; m < exchange->roster->end; m++) {
        const struct sy_member *member = &exchange->roster->members[m];
        struct sy_cycle *cycle = sy_cycle_of(exchange, local, m);
        /* A joiner must not lose time on second copies, since it can catch up while it trains. A remote one's link
         * counts as slow until it is measured. */
        bool takes_long = sy_exchange_is_slow(exchange, m) || exchange->roster->is_remote[member->learner];
        bool has_enough = takes_long && cycle->sent_version > 0;
        bool is_joining = fragment->made_round == 0 || (!member->trained && !has_enough);
        /* On a slow link the exact final version would hold up the other fragments' last rounds, so it waits. */
        bool is_merged =
            cycle->merged_into == fragment->version && !(sy_exchange_gets_quantized(exchange, m) && fragment->is_final);
        if (sy_is_learner(member) && !sy_answer_is_late(&exchange->rounds->at[local].answers[m]) &&
            (is_joining || is_merged || cycle->awaits_reset)) {
            sy_cycle_step(cycle, SY_CYCLE_ON_DUE_NEW, fragment->version);
        }
    }
}

void sy_updates_finish(struct sy_exchange *exchange, uint32_t m)
{
    const struct sy_shard *shard = exchange->shard;
    if (!sy_rules_of(exchange, m)->keeps_work || shard->stop_result == DL_STOP_FAILED || !sy_shard_is_seeded(shard)) {
        return;
    }
    for (uint32_t i = 0; i < shard->fragment_count; i++) {
        const struct sy_cycle *cycle = sy_cycle_of(exchange, i, m);
        bool follows = cycle->is_catching_up && shard->phase != SY_ENDED;
        if (cycle->is_quantized || (cycle->sent_version != shard->fragments[i].version && !follows)) {
            sy_update_send(exchange, i, m);
        }
    }
}

/* A learner stays paused while it has a final pull for every fragment. It forgets a pull when it reconnects or has its
 * push returned, and has none for a round that it missed. Those get a final pull that asks for nothing. */
void sy_updates_pause(struct sy_exchange *exchange, uint32_t local)
{
    const struct sy_shard *shard = exchange->shard;
    for (uint32_t m = 0; m < exchange->roster->end; m++) {
        struct sy_cycle *cycle = sy_cycle_of(exchange, local, m);
        if (sy_is_training(&exchange->roster->members[m]) && sy_rules_of(exchange, m)->keeps_work &&
            !cycle->has_final_pull) {
            sy_cycle_step(cycle, SY_CYCLE_ON_ASK_FINAL, 0);
            sy_queue_add(shard->queue, &(struct sy_queued){.type = SY_ACT_PULL,
                                                           .member = m,
                                                           .fragment = sy_fragment_index(shard, local),
                                                           .round = exchange->rounds->at[local].number,
                                                           .version = shard->fragments[local].version,
                                                           .flags = DL_PULL_ADAPTIVE | DL_PULL_FINAL,
                                                           .pull_within_steps = DL_UNBOUNDED,
                                                           .update_within_steps = DL_UNBOUNDED});
        }
    }
}

/* Only the learner's report completes a delivery: sent data may spend a long time in sockets and proxies. */
static bool lacks_result(const struct sy_exchange *exchange, uint32_t m)
{
    for (uint32_t i = 0; i < exchange->shard->fragment_count && sy_rules_of(exchange, m)->keeps_work; i++) {
        bool is_behind = exchange->reports->members[m].copies[i].version != exchange->shard->fragments[i].version;
        bool takes_long = exchange->members[m].delivery != 0 || exchange->links->members[m].plan.is_slow;
        if (sy_cycle_of(exchange, i, m)->is_quantized || (takes_long && is_behind)) {
            return true;
        }
    }
    return false;
}

bool sy_updates_deliver(struct sy_exchange *exchange)
{
    bool is_complete = true;
    for (uint32_t m = 0; m < exchange->roster->end && sy_shard_is_seeded(exchange->shard); m++) {
        const struct sy_member *member = &exchange->roster->members[m];
        struct sy_partner *partner = &exchange->members[m];
        bool is_awaited = member->connected || (partner->delivery != 0 && sy_roster_may_return(exchange->roster, m));
        if (!is_awaited || !lacks_result(exchange, m)) {
            continue;
        }
        is_complete = false;
        if (member->connected && partner->delivery != member->admission) {
            partner->delivery = member->admission;
            sy_updates_finish(exchange, m);
        }
    }
    return is_complete;
}
