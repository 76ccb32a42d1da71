/* sy_core, what becomes of a push. Every PUSH gets exactly one verdict, counted once: at its announcement when it is
 * refused there, else when it is received, when its round closes, or when its connection or round ends. */
#include <assert.h>
#include <math.h>

#include "common/mem.h"
#include "syncer/core/state.h"

/* Whether the verdict is about the work itself. After any other the learner keeps the work for its next push. */
static bool rejects_work(enum dl_verdict verdict)
{
    return verdict == DL_VERDICT_NORM || verdict == DL_VERDICT_DIRECTION || verdict == DL_VERDICT_NOT_FINITE ||
           verdict == DL_VERDICT_MALFORMED || verdict == DL_VERDICT_STALE_BASE;
}

/* An adaptive learner whose work is rejected restarts from the merged model: now if it is behind, else with the next
 * version. */
static void reset_if_rejected(struct sy_core *core, uint32_t local, uint32_t m, enum dl_verdict verdict)
{
    const struct sy_member *member = &core->members[m];
    struct sy_part *part = &member->parts[local];
    if (sy_is_adaptive(member) && member->trained && rejects_work(verdict) && sy_is_seeded(core)) {
        part->must_reset = true;
        if (member->connected && DL_MAX(part->min_base, part->sent_version) < core->rounds[local].version) {
            sy_update_send(core, local, m);
        }
    }
}

void sy_part_decide(struct sy_core *core, uint32_t local, uint32_t m, enum dl_verdict verdict, bool tell,
                    enum sy_part_state state)
{
    struct sy_round *round = &core->rounds[local];
    struct sy_part *part = &core->members[m].parts[local];
    assert(sy_part_has_push(part));
    if (part->state == SY_PART_ANNOUNCED) {
        round->outstanding--;
    } else if (part->state == SY_PART_RECEIVED) {
        round->have--;
    }
    part->state = state;
    part->has_final_pull = false;
    part->answered_step = core->members[m].step;
    core->verdicts[verdict]++;
    if (tell) {
        sy_queue_result(core, m, part->push_round, sy_fragment_index(core, local), verdict);
    }
    reset_if_rejected(core, local, m, verdict);
}

#define ABSURD                                                                                                         \
    64 /* Tokens of a push, in what its learner can have trained by all that is known. Its weight is bounded later. */

/* Root mean square of the parameters that most models begin with. Adapters and output layers often begin at zero, and
 * then their first values do not say how long an honest first push may be. */
#define FIRST_RMS 0.02

/* --- announced --- */

bool sy_core_accepts_codec(const struct sy_core *core, uint32_t m, enum dl_codec codec)
{
    /* The plan may have changed since the pull, so an adaptive learner may use any integer codec. */
    return codec == dl_sync_push_codec(&core->spec->sync) ||
           (sy_is_adaptive(&core->members[m]) && codec >= DL_CODEC_INT8);
}

static bool makes_sense(const struct sy_core *core, const struct sy_member *member, const struct dl_wire_push *push,
                        bool seed, uint64_t expected_bytes)
{
    if (push->bytes != expected_bytes || push->facts.steps > push->facts.step) {
        return false;
    }
    if (seed) {
        return true;
    }
    /* A push may come a little before the report of its boundary; beyond that, no learner has trained more in one
     * fragment than in all. */
    uint64_t ahead = push->facts.step > member->step ? push->facts.step - member->step : 0;
    uint64_t per_step = SY_CORE_TOKENS_PER_STEP_MAX;
    return push->facts.steps > 0 && push->facts.tokens > 0 && push->facts.tokens / push->facts.steps <= per_step &&
           push->facts.tokens / ABSURD <= sy_tokens_believable(core, member) &&
           (ahead > 0 || push->facts.tokens <= member->claimed_tokens);
}

static enum dl_verdict base_verdict(const struct sy_core *core, const struct sy_round *round,
                                    const struct sy_part *part, uint64_t base, bool adaptive)
{
    if (base == 0 || base > round->version || base < round->floor) {
        return DL_VERDICT_STALE_BASE;
    }
    if (part->merged && base <= part->merged_base) {
        return base == part->merged_base ? DL_VERDICT_DUPLICATE : DL_VERDICT_STALE_BASE;
    }
    bool has_limit = !adaptive || !core->spec->sync.tuned.staleness_max;
    return has_limit && round->version - base > core->spec->sync.merge.staleness_max ? DL_VERDICT_STALE_BASE
                                                                                     : DL_VERDICT_ACCEPTED;
}

static enum dl_verdict judge(const struct sy_core *core, uint32_t local, uint32_t m, const struct dl_wire_push *push,
                             uint64_t expected_bytes)
{
    const struct sy_member *member = &core->members[m];
    if (local == UINT32_MAX) {
        return DL_VERDICT_MALFORMED;
    }
    const struct sy_round *round = &core->rounds[local];
    const struct sy_part *part = &member->parts[local];
    bool seeding = round->state == SY_ROUND_SEEDING || round->state == SY_ROUND_SEEDED;
    if (push->round == 0 || push->round > round->number) {
        return DL_VERDICT_UNKNOWN_ROUND;
    }
    /* First, also while it is being merged: "late" would tell the shell to let go of the push that it holds. */
    bool adaptive = sy_is_adaptive(member) && member->trained && push->facts.steps > 0 && sy_is_seeded(core);
    if ((adaptive || push->round == round->number || push->round == part->push_round) && sy_part_has_push(part)) {
        return DL_VERDICT_DUPLICATE;
    }
    bool is_over = round->final_done || core->phase == SY_ENDED || core->draining;
    if (adaptive ? is_over || push->facts.base_version < part->min_base
                 : push->round < round->number || !(sy_round_is_open(round) || seeding)) {
        return DL_VERDICT_LATE;
    }
    if (!makes_sense(core, member, push, seeding, expected_bytes)) {
        return DL_VERDICT_MALFORMED;
    }
    if (seeding) {
        return m == core->seeder ? DL_VERDICT_ACCEPTED : DL_VERDICT_UNKNOWN_ROUND;
    }
    enum dl_verdict verdict = sy_lease_judge(core, m, push);
    return verdict == DL_VERDICT_ACCEPTED ? base_verdict(core, round, part, push->facts.base_version, adaptive)
                                          : verdict;
}

/* A push that is turned away at its announcement has still answered its pull. */
static void note_answer(struct sy_core *core, uint32_t local, uint32_t m, uint64_t round, enum dl_verdict verdict)
{
    const struct sy_member *member = &core->members[m];
    struct sy_part *part = &member->parts[local];
    if (sy_part_has_push(part)) {
        return;
    }
    if (part->state == SY_PART_ASKED &&
        (round == core->rounds[local].number || (sy_is_adaptive(member) && member->trained))) {
        /* On a base that is too old it has something better from its next step on. */
        bool is_old = verdict == DL_VERDICT_STALE_BASE || verdict == DL_VERDICT_LATE;
        core->rounds[local].outstanding--;
        part->state = is_old ? SY_PART_DECLINED : SY_PART_REFUSED;
        part->answered_step = member->step;
    }
    part->owes_push = part->has_final_pull = false;
    reset_if_rejected(core, local, m, verdict);
}

enum dl_verdict sy_core_on_push(struct sy_core *core, int64_t now_ns, uint32_t m, const struct dl_wire_push *push,
                                uint64_t expected_bytes)
{
    sy_event(core, now_ns);
    assert(m < core->slots);
    struct sy_member *member = &core->members[m];
    uint32_t i = sy_fragment_local(core, push->fragment);
    member->heard_ns = member->meta_ns = core->now_ns;
    member->step_scale = push->step_scale;
    core->pushes++;
    enum dl_verdict verdict = sy_is_learner(member) ? judge(core, i, m, push, expected_bytes) : DL_VERDICT_MALFORMED;
    if (verdict != DL_VERDICT_ACCEPTED) {
        core->verdicts[verdict]++;
        if (verdict == DL_VERDICT_MALFORMED && sy_is_learner(member)) {
            sy_judge_refused(core, m, verdict);
        }
        sy_queue_result(core, m, push->round, push->fragment, verdict);
        if (verdict == DL_VERDICT_MALFORMED || verdict == DL_VERDICT_STALE_BASE || verdict == DL_VERDICT_LEASE_LOST) {
            sy_queue_note(
                core, true,
                "push refused learner=%u round=%llu fragment=%u verdict=%s base=%llu steps=%u tokens=%llu bytes=%llu",
                member->learner, (unsigned long long)push->round, push->fragment, dl_verdict_name(verdict),
                (unsigned long long)push->facts.base_version, push->facts.steps, (unsigned long long)push->facts.tokens,
                (unsigned long long)push->bytes);
        }
        if (i != UINT32_MAX) {
            note_answer(core, i, m, push->round, verdict);
        }
        sy_settle(core);
        return verdict;
    }
    struct sy_part *part = &member->parts[i];
    part->push_round = push->round;
    if (sy_round_is_open(&core->rounds[i]) || !sy_is_seeded(core)) {
        core->rounds[i].outstanding += part->state == SY_PART_ASKED ? 0 : 1;
        part->state = SY_PART_ANNOUNCED;
    } else {
        sy_late_carry(core, i, m);
    }
    part->owes_push = part->was_carried = part->must_reset = false;
    part->final_pushes += core->finishing;
    part->pushed_base = push->facts.base_version;
    part->bytes = push->bytes;
    part->sent_ns = sy_is_adaptive(member) ? push->sent_ns : 0;
    dl_meter_stamp(&member->up, core->now_ns, part->sent_ns);
    part->admission = member->admission;
    part->push = push->facts;
    part->offered_step = DL_MAX(push->facts.step, member->step);
    part->announced_ns = core->now_ns;
    core->rounds[i].pushed_ns = DL_MIN(core->rounds[i].pushed_ns, core->now_ns);
    return verdict;
}

/* --- received --- */

void sy_core_on_push_received(struct sy_core *core, int64_t now_ns, uint32_t m, uint64_t round_number,
                              uint32_t fragment, bool intact, struct sy_measured measured)
{
    sy_event(core, now_ns);
    assert(m < core->slots);
    uint32_t i = sy_fragment_local(core, fragment);
    assert(i != UINT32_MAX);
    struct sy_member *member = &core->members[m];
    struct sy_round *round = &core->rounds[i];
    struct sy_part *part = &member->parts[i];
    member->heard_ns = core->now_ns;
    if (!sy_part_is_arriving(part) || part->push_round != round_number) {
        return; /* Decided meanwhile. */
    }
    sy_links_received(core, member, part);
    if (!intact || !isfinite(measured.norm) || measured.norm < 0 || measured.is_no_start) {
        enum dl_verdict verdict = !intact                ? DL_VERDICT_CHECKSUM
                                  : measured.is_no_start ? DL_VERDICT_MALFORMED
                                                         : DL_VERDICT_NOT_FINITE;
        core->seed_is_wrong = core->seed_is_wrong || (intact && measured.is_no_start);
        sy_queue_note(core, true, "push refused learner=%u uid=%.40s round=%llu fragment=%u verdict=%s",
                      member->learner, member->uid, (unsigned long long)round_number, fragment,
                      dl_verdict_name(verdict));
        if (intact) {
            sy_judge_refused(core, m, verdict);
        }
        sy_part_decide(core, i, m, verdict, true, SY_PART_REFUSED);
    } else {
        sy_mean_add(&core->transfer_mean, sy_seconds(core->now_ns - part->announced_ns));
        sy_mean_add(&member->transfer_seconds, sy_seconds(core->now_ns - part->announced_ns));
        if (part->state == SY_PART_ANNOUNCED) {
            round->outstanding--;
            round->have++;
        }
        part->state = sy_part_is_late(part) ? SY_PART_LATE_RECEIVED : SY_PART_RECEIVED;
        part->norm = measured.norm;
        part->direction = measured.direction;
        part->judged = false;
        if (round->state == SY_ROUND_SEEDING) {
            round->first_norm = measured.norm;
        }
        round->first_norm = fmax(round->first_norm, FIRST_RMS * sqrt((double)measured.elements));
        if (round->state == SY_ROUND_SEEDING) {
            sy_seed_received(core, i);
        }
    }
    sy_settle(core);
}

/* --- none --- */

/* The shell asks about a push that the core has accepted; a message of the learner cannot get here. */
void sy_core_on_push_dropped(struct sy_core *core, int64_t now_ns, uint32_t m, uint64_t round, uint32_t fragment)
{
    sy_event(core, now_ns);
    assert(m < core->slots);
    uint32_t i = sy_fragment_local(core, fragment);
    assert(i != UINT32_MAX);
    if (sy_part_is_arriving(&core->members[m].parts[i]) && core->members[m].parts[i].push_round == round) {
        sy_part_decide(core, i, m, DL_VERDICT_ABORTED, true, SY_PART_REFUSED);
    }
    sy_settle(core);
}

void sy_core_on_push_none(struct sy_core *core, int64_t now_ns, uint32_t m, const struct dl_wire_push_none *none)
{
    sy_event(core, now_ns);
    assert(m < core->slots);
    struct sy_member *member = &core->members[m];
    uint32_t i = sy_fragment_local(core, none->fragment);
    enum dl_verdict reason = none->reason > DL_VERDICT_ACCEPTED && none->reason < DL_VERDICT_COUNT
                                 ? (enum dl_verdict)none->reason
                                 : DL_VERDICT_MALFORMED;
    member->heard_ns = core->now_ns;
    core->nones++;
    core->verdicts[reason]++;
    if (i != UINT32_MAX) {
        member->parts[i].owes_push = member->parts[i].has_final_pull = false;
    }
    /* A push that is on its way or here is not taken back by this: the shell holds its memory until the core
     * decides. */
    if (i != UINT32_MAX && sy_is_learner(member) && core->rounds[i].number == none->round &&
        member->parts[i].state == SY_PART_ASKED) {
        core->rounds[i].outstanding--;
        member->parts[i].state = SY_PART_DECLINED;
        member->parts[i].answered_step = member->step;
    }
    sy_settle(core);
}
