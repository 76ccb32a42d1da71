/* The events of a push. Each PUSH gets exactly one verdict: at its announcement if it is refused there, else when it is
 * received, when its round closes, or when its connection or round ends. */
#include <assert.h>

#include "common/mem.h"
#include "syncer/core/rounds/seed.h"
#include "syncer/core/settle.h"
#include "syncer/core/trust/standing.h"

#define TOKENS_PER_STEP_MAX (UINT64_C(1) << 40)
#define ABSURD 64 /* A push with this many times the believable tokens is malformed. Its weight is bounded later. */

/* --- announced --- */

bool sy_core_accepts_codec(const struct sy_core *core, uint32_t m, enum dl_codec codec)
{
    /* The plan may have changed since the pull, so a learner with a plan may use any integer codec. */
    return codec == dl_sync_push_codec(&core->shard.spec->sync) ||
           (sy_rules_of(&core->exchange, m)->keeps_work && codec >= DL_CODEC_INT8);
}

bool sy_core_carries_push(const struct sy_core *core, uint32_t m, uint32_t fragment, uint64_t round)
{
    const struct sy_answer *answer = &core->rounds.at[sy_fragment_local(&core->shard, fragment)].answers[m];
    return sy_answer_is_late(answer) && answer->push.round == round;
}

static bool outlives_round(const struct sy_core *core, uint32_t m)
{
    return sy_rules_of(&core->exchange, m)->keeps_work && core->roster.members[m].trained;
}

/* A push may come a little before the report of its boundary. Otherwise no learner has trained more in one fragment
 * than in all. */
static bool has_possible_counts(const struct sy_core *core, uint32_t m, const struct dl_push_facts *facts)
{
    const struct sy_report *report = &core->reports.members[m];
    return facts->steps > 0 && facts->tokens > 0 && facts->tokens / facts->steps <= TOKENS_PER_STEP_MAX &&
           (facts->step > report->step || facts->tokens <= report->tokens) &&
           (facts->tokens / ABSURD <= core->claims.members[m].tokens ||
            facts->tokens / ABSURD <= sy_claims_believable_tokens(&core->claims, m));
}

static enum dl_verdict base_verdict(const struct sy_core *core, uint32_t local, const struct sy_cycle *cycle,
                                    uint64_t base, bool may_be_late)
{
    const struct dl_sync_spec *sync = &core->shard.spec->sync;
    const struct sy_fragment *fragment = &core->shard.fragments[local];
    if (base == 0 || base > fragment->version || base < fragment->floor || base < cycle->merged_base) {
        return DL_VERDICT_STALE_BASE;
    }
    if (base == cycle->merged_base) {
        return DL_VERDICT_DUPLICATE;
    }
    bool has_limit = !may_be_late || !sync->tuned.staleness_max;
    return has_limit && fragment->version - base > sync->merge.staleness_max ? DL_VERDICT_STALE_BASE
                                                                             : DL_VERDICT_ACCEPTED;
}

static enum dl_verdict judge(const struct sy_core *core, uint32_t local, uint32_t m, const struct dl_wire_push *push,
                             uint64_t expected_bytes)
{
    const struct sy_shard *shard = &core->shard;
    const struct sy_round *round = &core->rounds.at[local];
    const struct sy_answer *answer = &round->answers[m];
    const struct sy_cycle *cycle = sy_cycle_of(&core->exchange, local, m);
    bool seeding = round->state == SY_ROUND_SEEDING || round->state == SY_ROUND_SEEDED;
    if (push->round == 0 || push->round > round->number) {
        return DL_VERDICT_UNKNOWN_ROUND;
    }
    /* This comes first, also during the merge: "late" would tell the shell to let go of the push that it holds. */
    bool may_be_late = outlives_round(core, m) && push->facts.steps > 0 && sy_shard_is_seeded(shard);
    if ((may_be_late || push->round == round->number || push->round == answer->push.round) &&
        sy_answer_has_push(answer)) {
        return DL_VERDICT_DUPLICATE;
    }
    bool is_over = shard->fragments[local].is_final || shard->phase == SY_ENDED || shard->draining;
    if (may_be_late ? is_over || push->facts.base_version < cycle->min_base
                    : push->round < round->number || !(sy_round_is_open(round) || seeding)) {
        return DL_VERDICT_LATE;
    }
    if (sy_exchange_holds_predecessor(&core->exchange, local, m)) {
        return DL_VERDICT_LATE;
    }
    if (push->bytes != expected_bytes || push->facts.steps > push->facts.step ||
        (!seeding && !has_possible_counts(core, m, &push->facts))) {
        return DL_VERDICT_MALFORMED;
    }
    if (seeding) {
        return m == core->seed.member ? DL_VERDICT_ACCEPTED : DL_VERDICT_UNKNOWN_ROUND;
    }
    enum dl_verdict verdict = sy_lease_judge(&core->leases, m, push);
    return verdict == DL_VERDICT_ACCEPTED ? base_verdict(core, local, cycle, push->facts.base_version, may_be_late)
                                          : verdict;
}

static void turn_away(struct sy_core *core, uint32_t m, const struct dl_wire_push *push, enum dl_verdict verdict)
{
    const struct sy_member *member = &core->roster.members[m];
    uint32_t local = sy_fragment_local(&core->shard, push->fragment);
    if (verdict == DL_VERDICT_MALFORMED && sy_is_learner(member)) {
        sy_judge_refused(core, m, verdict);
    }
    sy_rounds_verdict(
        &core->rounds, m,
        (struct dl_wire_result){.round = push->round, .fragment = push->fragment, .verdict = (uint8_t)verdict});
    if (verdict == DL_VERDICT_MALFORMED || verdict == DL_VERDICT_STALE_BASE || verdict == DL_VERDICT_LEASE_LOST) {
        sy_queue_note(
            &core->queue, true,
            "push refused learner=%u round=%llu fragment=%u verdict=%s base=%llu steps=%u tokens=%llu bytes=%llu",
            member->learner, (unsigned long long)push->round, push->fragment, dl_verdict_name(verdict),
            (unsigned long long)push->facts.base_version, push->facts.steps, (unsigned long long)push->facts.tokens,
            (unsigned long long)push->bytes);
    }
    if (local == UINT32_MAX || sy_answer_has_push(&core->rounds.at[local].answers[m])) {
        return;
    }
    /* The push has still answered its pull. If its base was too old, the learner has a better one after a step. */
    bool is_old = verdict == DL_VERDICT_STALE_BASE || verdict == DL_VERDICT_LATE;
    sy_exchange_decline(&core->exchange, local, m,
                        push->round == core->rounds.at[local].number || outlives_round(core, m),
                        is_old ? SY_ANSWER_DECLINED : SY_ANSWER_REFUSED);
    sy_exchange_reset_if_rejected(&core->exchange, local, m, verdict);
}

static void take_in(struct sy_core *core, uint32_t local, uint32_t m, const struct dl_wire_push *push)
{
    struct sy_round *round = &core->rounds.at[local];
    struct sy_answer *answer = &round->answers[m];
    answer->push = (struct sy_offered_push){.round = push->round,
                                            .admission = core->roster.members[m].admission,
                                            .bytes = push->bytes,
                                            .sent_ns = sy_rules_of(&core->exchange, m)->keeps_work ? push->sent_ns : 0,
                                            .facts = push->facts,
                                            .announced_ns = core->shard.now_ns};
    if (core->leases.members[m].outdated != NULL) { /* The ledger may have another lease of that number. */
        answer->push.facts.lease = answer->push.facts.cursor = 0;
    }
    answer->offered_step = DL_MAX(push->facts.step, core->reports.members[m].step);
    if (sy_round_is_open(round) || !sy_shard_is_seeded(&core->shard)) {
        sy_answer_move(&core->rounds, local, m, SY_ANSWER_ANNOUNCED);
    } else {
        sy_answer_carry(&core->rounds, local, m);
    }
    round->pushed_ns = DL_MIN(round->pushed_ns, core->shard.now_ns);
    sy_cycle_step(sy_cycle_of(&core->exchange, local, m), SY_CYCLE_ON_PUSH, push->facts.base_version);
    sy_links_push_begins(&core->links, m, answer->push.sent_ns);
    core->conduct[m].final_pushes[local] += core->shard.finishing;
}

enum dl_verdict sy_core_on_push(struct sy_core *core, int64_t now_ns, uint32_t m, const struct dl_wire_push *push,
                                uint64_t expected_bytes)
{
    sy_event(core, now_ns);
    sy_roster_heard(&core->roster, m);
    sy_reports_boundary(&core->reports, m);
    core->stage.repeated[m] = push->stage;
    core->rounds.messages++;
    uint32_t local = sy_fragment_local(&core->shard, push->fragment);
    bool is_possible = local != UINT32_MAX && sy_is_learner(&core->roster.members[m]);
    enum dl_verdict verdict = is_possible ? judge(core, local, m, push, expected_bytes) : DL_VERDICT_MALFORMED;
    if (verdict == DL_VERDICT_ACCEPTED) {
        take_in(core, local, m, push);
    } else {
        turn_away(core, m, push, verdict);
        sy_settle(core);
    }
    return verdict;
}

/* --- received --- */

/* NULL: the push has been decided meanwhile. */
static struct sy_answer *arriving(struct sy_core *core, uint32_t local, uint32_t m, uint64_t round)
{
    assert(m < core->shard.slots && local != UINT32_MAX);
    struct sy_answer *answer = &core->rounds.at[local].answers[m];
    return sy_answer_is_arriving(answer) && answer->push.round == round ? answer : NULL;
}

static void receive(struct sy_core *core, uint32_t local, uint32_t m, bool intact, struct sy_measured measured)
{
    struct sy_round *round = &core->rounds.at[local];
    struct sy_answer *answer = &round->answers[m];
    if (!intact || !isfinite(measured.norm) || measured.norm < 0 || measured.is_no_start) {
        const struct sy_member *member = &core->roster.members[m];
        enum dl_verdict verdict = !intact                ? DL_VERDICT_CHECKSUM
                                  : measured.is_no_start ? DL_VERDICT_MALFORMED
                                                         : DL_VERDICT_NOT_FINITE;
        core->seed.is_wrong |= intact && measured.is_no_start;
        sy_queue_note(&core->queue, true, "push refused learner=%u uid=%.40s round=%llu fragment=%u verdict=%s",
                      member->learner, member->uid, (unsigned long long)answer->push.round,
                      sy_fragment_index(&core->shard, local), dl_verdict_name(verdict));
        if (intact) {
            sy_judge_refused(core, m, verdict);
        }
        sy_exchange_refuse(&core->exchange, local, m, verdict);
        return;
    }
    bool is_seed = round->state == SY_ROUND_SEEDING;
    sy_exchange_received(&core->exchange, local, m);
    answer->push.norm = measured.norm;
    answer->push.spread = measured.spread;
    answer->push.direction = measured.direction;
    round->first_norm = fmax(is_seed ? measured.norm : round->first_norm, sy_guard_first_norm(measured.elements));
    if (is_seed) {
        sy_seed_received(core, local);
    }
}

void sy_core_on_push_received(struct sy_core *core, int64_t now_ns, uint32_t m, uint64_t round, uint32_t fragment,
                              bool intact, struct sy_measured measured)
{
    const struct sy_sum single = {.fragment = fragment, .count = 1, .summands = {{.member = m, .round = round}}};
    sy_core_on_sum_received(core, now_ns, &single, intact, measured);
}

/* The last rounds have no next one to take a sum that waited too long. */
bool sy_core_may_sum(const struct sy_core *core, uint32_t m)
{
    return sy_guard_may_sum(&core->guard.learners[core->roster.members[m].learner], sy_judge_is_exempt(core, m)) &&
           !sy_is_idle(&core->idleness, m) && sy_shard_is_seeded(&core->shard) && !core->shard.finishing;
}

void sy_core_on_sum_received(struct sy_core *core, int64_t now_ns, const struct sy_sum *sum, bool intact,
                             struct sy_measured measured)
{
    sy_event(core, now_ns);
    uint32_t local = sy_fragment_local(&core->shard, sum->fragment), awaited = 0;
    for (const struct sy_summand *one = sum->summands; one < sum->summands + sum->count; one++) {
        sy_roster_heard(&core->roster, one->member);
        awaited += arriving(core, local, one->member, one->round) != NULL;
    }
    if (awaited < sum->count) {
        if (awaited > 0) {
            sy_core_on_sum_lost(core, now_ns, sum);
        }
        return;
    }
    uint64_t number = sum->count > 1 ? ++core->rounds.sums : 0;
    for (const struct sy_summand *one = sum->summands; one < sum->summands + sum->count; one++) {
        struct sy_offered_push *push = &core->rounds.at[local].answers[one->member].push;
        uint64_t begun_ns = push->sent_ns == 0 ? 0 : push->sent_ns + (uint64_t)one->held_ns;
        sy_links_push_ends(&core->links, one->member, begun_ns, push->bytes);
        sy_links_push_shared(&core->links, one->member, sum->count);
        receive(core, local, one->member, intact, measured);
        push->sum = number;
    }
    sy_settle(core);
}

void sy_core_on_sum_lost(struct sy_core *core, int64_t now_ns, const struct sy_sum *sum)
{
    sy_event(core, now_ns);
    uint32_t local = sy_fragment_local(&core->shard, sum->fragment);
    for (const struct sy_summand *one = sum->summands; one < sum->summands + sum->count; one++) {
        if (arriving(core, local, one->member, one->round) != NULL) {
            sy_exchange_decide(&core->exchange, local, one->member, DL_VERDICT_ABORTED);
        }
    }
    sy_settle(core);
}

/* --- none --- */

void sy_core_on_push_dropped(struct sy_core *core, int64_t now_ns, uint32_t m, uint64_t round, uint32_t fragment)
{
    sy_event(core, now_ns);
    uint32_t local = sy_fragment_local(&core->shard, fragment);
    if (arriving(core, local, m, round) != NULL) {
        sy_exchange_refuse(&core->exchange, local, m, DL_VERDICT_ABORTED);
    }
    sy_settle(core);
}

/* This does not take back a push that is on its way or here: the shell holds its memory until the core decides. */
void sy_core_on_push_none(struct sy_core *core, int64_t now_ns, uint32_t m, const struct dl_wire_push_none *none)
{
    sy_event(core, now_ns);
    sy_roster_heard(&core->roster, m);
    uint32_t local = sy_fragment_local(&core->shard, none->fragment);
    bool is_known = none->reason > DL_VERDICT_ACCEPTED && none->reason < DL_VERDICT_COUNT;
    core->rounds.messages++;
    sy_rounds_verdict(&core->rounds, SY_NO_MEMBER,
                      (struct dl_wire_result){.verdict = is_known ? none->reason : (uint8_t)DL_VERDICT_MALFORMED});
    if (local != UINT32_MAX) {
        sy_exchange_decline(&core->exchange, local, m, core->rounds.at[local].number == none->round,
                            SY_ANSWER_DECLINED);
    }
    sy_settle(core);
}
