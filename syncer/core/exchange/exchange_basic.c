/* The rules of the basic exchange (exchange.h), for evaluators, older learners and jobs whose learners overwrite. */
#include "syncer/core/exchange/exchange.h"

#define SLOWER 1.5 /* A learner whose steps take this many times as long as the pace is slow. */
#define MOST_OF_A_STEP 0.7
#define MUCH_LONGER 2.0
#define MISSED_ROUNDS 2 /* After this many in a row, any learner may offer the push that missed them. */
#define TRIED_EVERY 16  /* A fresh push is tried again after at most this many rounds. */

static const struct sy_copy *copy_of(const struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    return &exchange->reports->members[m].copies[local];
}

/* With an older version an update is on its way, after which there is nothing to push until the next step. */
static bool can_push(const struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    const struct sy_copy *copy = copy_of(exchange, local, m);
    return copy->version == exchange->shard->fragments[local].version && copy->steps >= 1;
}

/* A learner with the current version is asked before it reports a step on it, or one with long steps would always be
 * late. One with an older version may have work that missed its round (worker/link/core/missed.c). */
static bool is_worth_asking(const struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    const struct sy_fragment *fragment = &exchange->shard->fragments[local];
    uint64_t version = copy_of(exchange, local, m)->version;
    return version == fragment->version ||
           (version >= fragment->floor && version > sy_cycle_of(exchange, local, m)->merged_base &&
            fragment->version - version <= exchange->shard->spec->sync.merge.staleness_max);
}

static bool awaits_pull(const struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    (void)m;
    return exchange->rounds->at[local].warmup || exchange->shard->spec->sync.mode == DL_SYNC_SYNCHRONOUS;
}

/* Whether a learner that offers missed pushes should try a fresh one instead, which costs the missed one. That happens
 * after 4, 8, 16, 32, 48, ... rounds, so one that was late by chance is soon back and a slow link loses little. */
static bool is_trial(uint32_t missed)
{
    return missed > MISSED_ROUNDS && (missed % TRIED_EVERY == 0 || (missed & (missed - 1)) == 0);
}

/* A push that takes most of a step, and much longer than the others', would cost them more work than it brings. */
static bool is_worth_a_transfer(const struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    const struct sy_round *round = &exchange->rounds->at[local];
    const struct sy_offered_push *push = &round->answers[m].push;
    double seconds = fmax(exchange->members[m].transfer_seconds, 0);
    bool is_long =
        seconds > MOST_OF_A_STEP * round->pace_seconds && seconds > MUCH_LONGER * exchange->rounds->means.transfer;
    bool is_current = push->facts.base_version == copy_of(exchange, local, m)->version;
    return !(is_long && is_current) && push->announced_ns + sy_ns(seconds) <= round->deadline_ns;
}

/* A learner that has missed the last rounds is awaited only while it sends, or in a trial. */
static bool may_arrive(const struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    if (exchange->rounds->at[local].answers[m].state == SY_ANSWER_ANNOUNCED) {
        return is_worth_a_transfer(exchange, local, m);
    }
    uint32_t missed = exchange->members[m].missed[local];
    return (missed < MISSED_ROUNDS || is_trial(missed)) && sy_exchange_boundary_is_near(exchange, local, m);
}

static bool is_fresh(const struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    return exchange->rounds->at[local].answers[m].push.facts.base_version == exchange->shard->fragments[local].version;
}

static bool always(const struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    (void)exchange, (void)local, (void)m;
    return true;
}

static bool is_up_to_date(const struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    return exchange->shard->fragments[local].version - copy_of(exchange, local, m)->version <= 1;
}

/* A slow learner is on time only by chance, so it is asked for the push that missed an earlier round. From the others a
 * fresh push is better as long as it comes in time, since a late one takes its place round after round. */
static void pull(struct sy_exchange *exchange, uint32_t local, struct sy_queued *action)
{
    uint32_t m = action->member, missed = exchange->members[m].missed[local];
    double pace_seconds = exchange->rounds->at[local].pace_seconds;
    bool is_slow = pace_seconds > 0 && exchange->reports->members[m].step_seconds > SLOWER * pace_seconds;
    bool is_late = missed >= MISSED_ROUNDS && !is_trial(missed);
    if (action->update_within_steps == DL_UNBOUNDED &&
        (is_slow || is_late || copy_of(exchange, local, m)->version < action->version)) {
        action->flags |= DL_PULL_MISSED;
    }
}

static bool plan_update(struct sy_exchange *exchange, uint32_t m, uint64_t mirrored, struct dl_wire_update *update)
{
    (void)exchange, (void)m, (void)mirrored, (void)update; /* The version is sent whole, as it is described. */
    return true;
}

const struct sy_exchange_rules sy_basic_exchange = {
    .keeps_work = false,
    .late_versions = 2,
    .can_push = can_push,
    .is_worth_asking = is_worth_asking,
    .awaits_pull = awaits_pull,
    .may_arrive = may_arrive,
    .is_fresh = is_fresh,
    .wants_version = always,
    .may_send_early = always,
    .is_up_to_date = is_up_to_date,
    .pull = pull,
    .plan_update = plan_update,
};
