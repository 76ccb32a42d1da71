/* Gives each push of a round its standing, or rejects it (standing.h). */
#include "syncer/core/trust/standing.h"

#include "common/mem.h"
#include "common/merged_share.h"
#include "syncer/core/members/admission.h"
#include "syncer/core/rounds/outage.h"
#include "syncer/merge/median.h"
#include "syncer/merge/merge.h"

#define ABSENT_SHARE 0.02   /* Share of the token budget that may stay unmerged for lack of missing learners' votes. */
#define ABSENT_TIMEOUTS 2.0 /* A missing learner counts against a majority for this many sync.timeoutSeconds. */
#define DISSENTS_TOLD 4     /* Consecutive pushes, since one can fail the direction check by chance. */
#define DISSENT_SHOWN 128   /* Pushes. With different data the check fails on and off, and the warning should not. */

bool sy_core_takes_vouches(const struct sy_core *core)
{
    return core->shard.spec->sync.trust != DL_TRUST_OPEN;
}

void sy_core_set_vouched(struct sy_core *core, uint32_t learner, bool is_vouched)
{
    core->roster.is_vouched[learner] = is_vouched;
}

bool sy_judge_is_exempt(const struct sy_core *core, uint32_t m)
{
    return sy_is_trusted(&core->roster, core->roster.members[m].learner);
}

bool sy_judge_weighs_by_work(const struct sy_core *core, uint32_t m)
{
    return sy_judge_is_exempt(core, m) && !sy_cross_check_limits_all(&core->guard.cross_check);
}

enum sy_dissent sy_core_dissent(const struct sy_core *core, uint32_t m)
{
    if (!sy_is_learner(&core->roster.members[m]) || core->conduct[m].dissent_shown == 0 ||
        sy_is_idle(&core->idleness, m)) {
        return SY_DISSENT_NONE;
    }
    return sy_judge_is_exempt(core, m) ? SY_DISSENT_MERGED : SY_DISSENT_REFUSED;
}

/* A push that is refused for its norm does not count: different data does not explain that. Nor does one that
 * disagrees because of what others do to the model. */
static void note_dissent(struct sy_core *core, const struct sy_candidate *push)
{
    struct sy_conduct *conduct = &core->conduct[push->member];
    const struct sy_guard_learner *who = &core->guard.learners[push->learner];
    bool is_victim = push->is_exempt && sy_cross_check_excuses(&core->guard.cross_check, push->learner);
    bool dissents = who->distrusted && push->finding != SY_GUARD_TOO_LONG && !is_victim;
    conduct->dissents = (uint8_t)(dissents ? DL_MIN(conduct->dissents + 1, DISSENTS_TOLD) : 0);
    if (conduct->dissents < DISSENTS_TOLD) {
        conduct->dissent_shown = (uint8_t)DL_MAX(conduct->dissent_shown - 1, 0);
        return;
    }
    if (conduct->dissent_shown == 0 && push->is_exempt) {
        sy_queue_note(&core->queue, true, DL_WARNING_DISSENT " learner=%u agreement=%.3f", push->learner,
                      who->agreement);
    }
    conduct->dissent_shown = DISSENT_SHOWN;
}

/* Steps that learners have made on the fragment, as they report: the lower median. 0: there is one at most to go by. */
static uint32_t usual_steps(struct sy_core *core, uint32_t local, const enum sy_outage_role *roles)
{
    uint32_t count = 0;
    for (uint32_t m = 0; m < core->roster.end; m++) {
        if (sy_is_training(&core->roster.members[m]) && !sy_is_rejected(&core->roster, &core->roster.members[m]) &&
            !sy_is_idle(&core->idleness, m) && roles[core->roster.members[m].learner] == SY_OUTAGE_VOTES) {
            core->shard.scratch[count++] = DL_MAX(core->reports.members[m].copies[local].steps, 1u);
        }
    }
    return count < 2 ? 0 : (uint32_t)sy_median(core->shard.scratch, count);
}

static struct sy_candidate candidate_of(const struct sy_core *core, uint32_t local, uint32_t m, uint32_t steps)
{
    const struct sy_round *round = &core->rounds.at[local];
    const struct sy_offered_push *push = &round->answers[m].push;
    uint64_t version = core->shard.fragments[local].version,
             late_versions = sy_rules_of(&core->exchange, m)->late_versions;
    return (struct sy_candidate){.member = m,
                                 .learner = core->roster.members[m].learner,
                                 .steps = push->facts.steps,
                                 .peer_steps = steps,
                                 .norm = push->norm,
                                 .weight = sy_merge_weight(&core->shard.spec->sync, push->facts.steps,
                                                           push->facts.tokens, version - push->facts.base_version),
                                 .first_norm = round->first_norm,
                                 .direction = push->direction,
                                 .spread = push->spread,
                                 .sum = push->sum,
                                 .is_late = push->facts.base_version + late_versions <= version,
                                 .has_missed = sy_cycle_of(&core->exchange, local, m)->merged_into < version,
                                 .is_exempt = sy_judge_is_exempt(core, m),
                                 .is_trusted = sy_judge_weighs_by_work(core, m),
                                 .is_known = push->is_judged};
}

static void measure_idleness(struct sy_core *core, uint32_t local)
{
    const struct sy_round *round = &core->rounds.at[local];
    for (uint32_t m = 0; m < core->roster.end; m++) {
        const struct sy_offered_push *offered = &round->answers[m].push;
        if (round->answers[m].state != SY_ANSWER_RECEIVED || offered->is_judged) {
            continue;
        }
        uint32_t learner = core->roster.members[m].learner;
        const struct sy_idleness_push push = {.local = local,
                                              .steps = offered->facts.steps,
                                              .norm = offered->norm,
                                              .first_norm = round->first_norm,
                                              .fallen_from =
                                                  sy_cross_check_fallen_from(&core->guard.cross_check, learner)};
        if (sy_idleness_measure(&core->idleness, m, &push)) {
            sy_cross_check_on_surge(&core->guard.cross_check, learner);
        }
    }
    uint64_t budget = core->shard.spec->training.token_budget;
    sy_idleness_decide(&core->idleness, core->shard.finishing || (budget > 0 && sy_count_job(&core->count) >= budget));
    sy_count_update_all(&core->count);
}

/* The round's pushes, in ascending order of learner ids. Those of idle learners must not set what is usual. */
static uint32_t gather(struct sy_core *core, uint32_t local, uint32_t steps)
{
    uint32_t count = 0, weighed = sy_claims_sort_weights(&core->claims);
    for (uint32_t m = 0; m < core->roster.end; m++) {
        if (core->rounds.at[local].answers[m].state != SY_ANSWER_RECEIVED || sy_is_idle(&core->idleness, m)) {
            continue;
        }
        struct sy_candidate push = candidate_of(core, local, m, steps);
        push.share =
            sy_claims_share(&core->claims, weighed, push.learner, &core->rounds.at[local].answers[m].push.facts);
        uint32_t at = count++;
        for (; at > 0 && core->candidates[at - 1].learner > push.learner; at--) {
            core->candidates[at] = core->candidates[at - 1];
        }
        core->candidates[at] = push;
    }
    return count;
}

static void note_refusal(struct sy_core *core, uint32_t m, enum dl_verdict verdict)
{
    core->conduct[m].refused_as = (uint8_t)verdict;
    core->conduct[m].refused++;
}

void sy_judge_refused(struct sy_core *core, uint32_t m, enum dl_verdict verdict)
{
    core->guard.learners[core->roster.members[m].learner].refused++;
    note_refusal(core, m, verdict);
    if (verdict == DL_VERDICT_NOT_FINITE) {
        sy_nans_rejected(&core->losses.nans, &core->reports, m);
    }
}

static void refuse(struct sy_core *core, uint32_t local, const struct sy_candidate *push)
{
    const struct sy_member *member = &core->roster.members[push->member];
    const struct sy_guard_learner *who = &core->guard.learners[push->learner];
    enum dl_verdict verdict = push->finding == SY_GUARD_TOO_LONG ? DL_VERDICT_NORM : DL_VERDICT_DIRECTION;
    note_refusal(core, push->member, verdict);
    /* Once for a row of them, and then more and more seldom. */
    if ((who->refused & (who->refused - 1)) == 0) {
        sy_queue_note(
            &core->queue, true,
            "push refused learner=%u uid=%.40s round=%llu fragment=%u verdict=%s norm=%g usual=%g agreement=%.3f "
            "refused_in_a_row=%u",
            push->learner, member->uid, (unsigned long long)core->rounds.at[local].number,
            sy_fragment_index(&core->shard, local), dl_verdict_name(verdict), push->norm, push->usual, who->agreement,
            who->refused);
    }
    sy_exchange_refuse(&core->exchange, local, push->member, verdict);
}

/* A short job could spend its whole budget while it waits for the votes of learners that never come. */
static void update_electorate(struct sy_core *core, uint32_t local, uint32_t present, bool ends_outage)
{
    double budget = (double)core->shard.spec->training.token_budget;
    double unmerged = (double)core->claims.tokens - (double)core->guard.fragments[local].merged_at_tokens;
    if (ends_outage || (budget > 0 && unmerged > ABSENT_SHARE * budget)) {
        core->guard.electorate = present;
    } else if (core->guard.electorate == 0) {
        core->guard.electorate = core->roster.wanted;
    }
    sy_guard_update_electorate(&core->guard, present, core->shard.now_ns,
                               sy_ns(ABSENT_TIMEOUTS * core->shard.spec->sync.timeout_seconds));
}

/* A push that passed falls with a refused one of its sum. Each then gets its own verdict. */
static void dissolve_refused_sums(struct sy_core *core, uint32_t local, uint32_t count)
{
    struct sy_answer *answers = core->rounds.at[local].answers;
    const struct sy_candidate *pushes = core->candidates;
    for (uint32_t i = 0; i < count; i++) {
        for (uint32_t k = 0; pushes[i].sum != 0 && pushes[i].finding != SY_GUARD_FINE && k < count; k++) {
            if (pushes[k].sum == pushes[i].sum) {
                answers[pushes[k].member].push.sum = 0;
            }
        }
    }
}

/* `verdict` is the guard's, or NULL for the push of an idle learner, which the guard has not seen. */
static struct sy_judgement judgement_of(const struct sy_candidate *verdict, enum sy_outage_role role, double lightest)
{
    if (verdict == NULL || (role == SY_OUTAGE_IS_IGNORED && verdict->sum == 0)) {
        return (struct sy_judgement){.standing = SY_STANDING_IGNORED, .weight_limit = lightest};
    }
    return (struct sy_judgement){.standing = verdict->is_limited ? SY_STANDING_LIMITED : SY_STANDING_COUNTED,
                                 .weight_limit = verdict->weight,
                                 .trimmed = verdict->trimmed};
}

static void give_standings(struct sy_core *core, uint32_t local, const enum sy_outage_role *roles)
{
    struct sy_answer *answers = core->rounds.at[local].answers;
    const struct sy_candidate *passed = core->candidates, *end = passed + core->candidate_count;
    double lightest = passed < end ? INFINITY : 1;
    for (const struct sy_candidate *push = passed; push < end; push++) {
        lightest = fmin(lightest, push->weight);
    }
    for (const struct sy_candidate *push = passed; push < end; push++) {
        bool is_overtaken = sy_outage_has_overtaken(core, local, push->member);
        answers[push->member].push.judgement =
            judgement_of(push, is_overtaken ? SY_OUTAGE_IS_IGNORED : roles[push->learner], lightest);
    }
    for (uint32_t m = 0; m < core->roster.end; m++) {
        uint32_t learner = core->roster.members[m].learner;
        if (answers[m].state == SY_ANSWER_RECEIVED && sy_is_idle(&core->idleness, m)) {
            sy_guard_forget_lengths(&core->guard, local, learner);
            core->guard.learners[learner].refused = 0;
            answers[m].push.is_judged = true;
            answers[m].push.judgement = judgement_of(NULL, roles[learner], lightest);
        }
    }
}

void sy_judge(struct sy_core *core, uint32_t local)
{
    bool is_present[DL_SPEC_LEARNERS_MAX] = {false};
    enum sy_outage_role roles[DL_SPEC_LEARNERS_MAX] = {SY_OUTAGE_VOTES};
    measure_idleness(core, local);
    bool ends_outage = sy_outage_find_roles(core, local, roles);
    uint32_t count = gather(core, local, usual_steps(core, local, roles));
    for (uint32_t m = 0; m < core->roster.end; m++) {
        const struct sy_member *member = &core->roster.members[m];
        if (sy_is_training(member) && !sy_is_idle(&core->idleness, m)) {
            is_present[member->learner] = roles[member->learner] == SY_OUTAGE_VOTES;
        }
    }
    for (uint32_t i = 0; i < count; i++) {
        is_present[core->candidates[i].learner] = roles[core->candidates[i].learner] == SY_OUTAGE_VOTES;
    }
    update_electorate(core, local, sy_guard_count_present(is_present), ends_outage);
    if (count > 0) {
        sy_guard_judge(&core->guard, local, core->candidates, count, is_present, &core->shard.spec->sync);
    }
    dissolve_refused_sums(core, local, count);
    core->candidate_count = 0;
    for (uint32_t i = 0; i < count; i++) {
        const struct sy_candidate *push = &core->candidates[i];
        struct sy_offered_push *offered = &core->rounds.at[local].answers[push->member].push;
        offered->is_judged = true;
        if (!push->is_known) {
            note_dissent(core, push);
        }
        if (push->finding != SY_GUARD_FINE) {
            refuse(core, local, push);
        } else if (offered->sum != push->sum) {
            sy_exchange_decide(&core->exchange, local, push->member, DL_VERDICT_ABORTED);
        } else {
            core->candidates[core->candidate_count++] = *push;
        }
    }
    give_standings(core, local, roles);
}

void sy_judge_merged(struct sy_core *core, uint32_t local)
{
    sy_guard_remember(&core->guard, local, core->candidates, core->candidate_count);
    for (uint32_t i = 0; i < core->candidate_count; i++) {
        const struct sy_candidate *push = &core->candidates[i];
        sy_claims_merged(&core->claims, push->member, &core->rounds.at[local].answers[push->member].push.facts,
                         push->peer_steps);
        sy_nans_merged(&core->losses.nans, &core->roster, push->member);
        sy_admission_merged(core, push->learner);
    }
}
