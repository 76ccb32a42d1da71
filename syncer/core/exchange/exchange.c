/* What both exchanges do with members and their pushes (exchange.h). */
#include "syncer/core/exchange/exchange.h"

#include <assert.h>
#include <string.h>

#include "common/mem.h"

#define EARLY_STEP 0.5 /* A boundary may come after this share of the time that the last steps took. */
#define TOO_LONG 1.5   /* A transfer that was cut off is assumed to need this many times as long as it had. */

bool sy_exchange_boundary_is_near(const struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    const struct sy_report *report = &exchange->reports->members[m];
    return report->boundary_ns + sy_ns(EARLY_STEP * fmax(report->step_seconds, 0)) <=
           exchange->rounds->at[local].deadline_ns;
}

bool sy_exchange_gets_quantized(const struct sy_exchange *exchange, uint32_t m)
{
    const struct sy_link_plan *plan = &exchange->links->members[m].plan;
    return plan->down != dl_sync_version_codec(&exchange->shard->spec->sync) && !plan->on_stream &&
           sy_rules_of(exchange, m)->keeps_work;
}

bool sy_exchange_is_slow(const struct sy_exchange *exchange, uint32_t m)
{
    const struct sy_link_plan *plan = &exchange->links->members[m].plan;
    return plan->is_slow || plan->has_long_copies || sy_exchange_gets_quantized(exchange, m);
}

/* --- members --- */

void sy_exchange_assign(struct sy_exchange *exchange, uint32_t m, bool must_reset)
{
    struct sy_partner *partner = &exchange->members[m];
    for (uint32_t i = 0; i < exchange->shard->fragment_count; i++) {
        sy_cycle_init(&partner->cycles[i], must_reset);
        partner->missed[i] = 0;
    }
    partner->transfer_seconds = -1;
    partner->delivery = 0;
    partner->has_predecessor = false;
}

void sy_exchange_restore(struct sy_exchange *exchange, uint32_t m)
{
    sy_exchange_assign(exchange, m, false);
    for (uint32_t i = 0; i < exchange->shard->fragment_count; i++) {
        sy_cycle_step(sy_cycle_of(exchange, i, m), SY_CYCLE_ON_FLOOR, exchange->shard->fragments[i].floor);
    }
}

bool sy_exchange_hello(struct sy_exchange *exchange, uint32_t local, uint32_t m, bool quantized)
{
    struct sy_cycle *cycle = sy_cycle_of(exchange, local, m);
    uint64_t current = exchange->shard->fragments[local].version;
    uint64_t held = exchange->reports->members[m].copies[local].version;
    sy_cycle_hello(cycle, (struct sy_cycle_hello){.held = held, .current = current, .is_quantized = quantized});
    bool pushes_first = sy_rules_of(exchange, m)->keeps_work && sy_cycle_may_push(cycle) && !cycle->must_reset;
    return held != current && !pushes_first;
}

bool sy_exchange_holds_predecessor(const struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    const struct sy_member *members = exchange->roster->members;
    const struct sy_round *round = &exchange->rounds->at[local];
    for (uint32_t k = 0; exchange->members[m].has_predecessor && k < exchange->roster->end; k++) {
        if (!members[k].connected && members[k].learner == members[m].learner &&
            sy_answer_waits(round, &round->answers[k])) {
            return true;
        }
    }
    return false;
}

void sy_exchange_succeed(struct sy_exchange *exchange, uint32_t m)
{
    for (uint32_t k = 0; k < exchange->roster->end; k++) {
        const struct sy_member *other = &exchange->roster->members[k];
        if (k != m && other->role == DL_ROLE_LEARNER && other->learner == exchange->roster->members[m].learner) {
            assert(!other->connected);
            sy_exchange_drop(exchange, k, !other->is_leaving);
            exchange->members[m].has_predecessor |= exchange->rounds->pushes_held[k] > 0;
        }
    }
}

/* A joiner that turns out to be slow starts with the versions that it has been sent. */
void sy_exchange_replan(struct sy_exchange *exchange)
{
    for (uint32_t m = 0; m < exchange->roster->end; m++) {
        const struct sy_member *member = &exchange->roster->members[m];
        bool is_slow_joiner = sy_is_learner(member) && !member->trained && sy_exchange_is_slow(exchange, m);
        for (uint32_t i = 0; is_slow_joiner && i < exchange->shard->fragment_count; i++) {
            struct sy_cycle *cycle = sy_cycle_of(exchange, i, m);
            if (sy_cycle_may_push(cycle) && cycle->sent_version < cycle->min_base) {
                sy_cycle_step(cycle, SY_CYCLE_ON_WITHDRAW, 0);
            }
        }
    }
}

/* --- pushes --- */

/* Whether the verdict is about the work itself. After any other the learner keeps the work for its next push. */
static bool rejects_work(enum dl_verdict verdict)
{
    return verdict == DL_VERDICT_NORM || verdict == DL_VERDICT_DIRECTION || verdict == DL_VERDICT_NOT_FINITE ||
           verdict == DL_VERDICT_MALFORMED || verdict == DL_VERDICT_STALE_BASE;
}

/* The learner restarts from the merged model: now if it is behind, else with the next version. */
void sy_exchange_reset_if_rejected(struct sy_exchange *exchange, uint32_t local, uint32_t m, enum dl_verdict verdict)
{
    const struct sy_member *member = &exchange->roster->members[m];
    struct sy_cycle *cycle = sy_cycle_of(exchange, local, m);
    if (sy_rules_of(exchange, m)->keeps_work && member->trained && rejects_work(verdict) &&
        sy_shard_is_seeded(exchange->shard)) {
        sy_cycle_step(cycle, SY_CYCLE_ON_REJECT, 0);
        if (member->connected &&
            DL_MAX(cycle->min_base, cycle->sent_version) < exchange->shard->fragments[local].version) {
            sy_update_send(exchange, local, m);
        }
    }
}

static void give_verdict(struct sy_exchange *exchange, uint32_t local, uint32_t m, enum dl_verdict verdict, bool tell)
{
    sy_rounds_verdict(exchange->rounds, tell ? m : SY_NO_MEMBER,
                      (struct dl_wire_result){.round = exchange->rounds->at[local].answers[m].push.round,
                                              .fragment = sy_fragment_index(exchange->shard, local),
                                              .verdict = (uint8_t)verdict});
}

static void forget_one(struct sy_exchange *exchange, uint32_t local, uint32_t m, enum dl_verdict verdict, bool tell)
{
    struct sy_answer *answer = &exchange->rounds->at[local].answers[m];
    assert(sy_answer_has_push(answer));
    sy_answer_move(exchange->rounds, local, m, SY_ANSWER_NONE);
    answer->answered_step = exchange->reports->members[m].step;
    sy_cycle_step(sy_cycle_of(exchange, local, m), SY_CYCLE_ON_RETURN, 0);
    give_verdict(exchange, local, m, verdict, tell);
    sy_exchange_reset_if_rejected(exchange, local, m, verdict);
}

/* The other pushes of its sum go too, since their data hold this one. */
static void forget_push(struct sy_exchange *exchange, uint32_t local, uint32_t m, enum dl_verdict verdict, bool tell)
{
    const struct sy_answer *answers = exchange->rounds->at[local].answers;
    forget_one(exchange, local, m, verdict, tell);
    for (uint32_t k = 0; answers[m].push.sum != 0 && k < exchange->roster->end; k++) {
        if (answers[k].push.sum == answers[m].push.sum && sy_answer_has_push(&answers[k])) {
            forget_one(exchange, local, k, DL_VERDICT_ABORTED, true);
        }
    }
}

void sy_exchange_decide(struct sy_exchange *exchange, uint32_t local, uint32_t m, enum dl_verdict verdict)
{
    forget_push(exchange, local, m, verdict, true);
}

void sy_exchange_refuse(struct sy_exchange *exchange, uint32_t local, uint32_t m, enum dl_verdict verdict)
{
    forget_push(exchange, local, m, verdict, true);
    sy_answer_move(exchange->rounds, local, m, SY_ANSWER_REFUSED);
}

void sy_exchange_drop(struct sy_exchange *exchange, uint32_t m, bool received_too)
{
    for (uint32_t i = 0; i < exchange->shard->fragment_count; i++) {
        const struct sy_round *round = &exchange->rounds->at[i];
        const struct sy_answer *answer = &round->answers[m];
        if (!sy_answer_has_push(answer)) {
            sy_answer_move(exchange->rounds, i, m, SY_ANSWER_NONE);
        } else if (sy_answer_is_arriving(answer)) {
            forget_push(exchange, i, m, DL_VERDICT_ABORTED, false);
        } else if (received_too && sy_answer_waits(round, answer)) {
            forget_push(exchange, i, m, DL_VERDICT_ABORTED, true);
        }
    }
}

void sy_exchange_decline(struct sy_exchange *exchange, uint32_t local, uint32_t m, bool answers_round,
                         enum sy_answer_state state)
{
    struct sy_answer *answer = &exchange->rounds->at[local].answers[m];
    if (answers_round && answer->state == SY_ANSWER_ASKED) {
        sy_answer_move(exchange->rounds, local, m, state);
        answer->answered_step = exchange->reports->members[m].step;
    }
    sy_cycle_step(sy_cycle_of(exchange, local, m), SY_CYCLE_ON_DECLINE, 0);
}

static double seconds_since_announcement(const struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    return sy_seconds(exchange->shard->now_ns - exchange->rounds->at[local].answers[m].push.announced_ns);
}

void sy_exchange_received(struct sy_exchange *exchange, uint32_t local, uint32_t m)
{
    bool is_late = sy_answer_is_late(&exchange->rounds->at[local].answers[m]);
    double seconds = seconds_since_announcement(exchange, local, m);
    sy_mean_add(&exchange->rounds->means.transfer, seconds);
    sy_mean_add(&exchange->members[m].transfer_seconds, seconds);
    sy_answer_move(exchange->rounds, local, m, is_late ? SY_ANSWER_LATE_RECEIVED : SY_ANSWER_RECEIVED);
}

void sy_exchange_close(struct sy_exchange *exchange, uint32_t local)
{
    for (uint32_t m = 0; m < exchange->roster->end; m++) {
        const struct sy_answer *answer = &exchange->rounds->at[local].answers[m];
        struct sy_partner *partner = &exchange->members[m];
        if (answer->state == SY_ANSWER_ASKED) {
            partner->missed[local]++;
            sy_answer_move(exchange->rounds, local, m, SY_ANSWER_NONE);
        } else if (answer->state == SY_ANSWER_RECEIVED) {
            uint64_t base = answer->push.facts.base_version;
            partner->missed[local] = base == exchange->shard->fragments[local].version ? 0 : partner->missed[local] + 1;
            sy_cycle_step(&partner->cycles[local], SY_CYCLE_ON_ACCEPT, base);
            give_verdict(exchange, local, m, DL_VERDICT_ACCEPTED, true);
        } else if (answer->state == SY_ANSWER_ANNOUNCED && sy_rules_of(exchange, m)->keeps_work) {
            sy_answer_carry(exchange->rounds, local, m);
        } else if (answer->state == SY_ANSWER_ANNOUNCED) {
            partner->missed[local]++;
            partner->transfer_seconds =
                fmax(partner->transfer_seconds, TOO_LONG * seconds_since_announcement(exchange, local, m));
            sy_exchange_decide(exchange, local, m, DL_VERDICT_LATE);
        }
    }
}

void sy_exchange_abandon_late(struct sy_exchange *exchange, uint32_t local)
{
    for (uint32_t m = 0; m < exchange->roster->end; m++) {
        if (sy_answer_is_late(&exchange->rounds->at[local].answers[m])) {
            sy_exchange_decide(exchange, local, m, DL_VERDICT_BELOW_QUORUM);
        }
    }
}
