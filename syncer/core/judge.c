/* sy_core, what one push may do to the model: the round's part of guard.h. */
#include <assert.h>

#include "common/mem.h"
#include "syncer/core/state.h"
#include "syncer/merge/merge.h"

#define LATE_VERSIONS 2
#define ABSENT_SHARE 0.02   /* Share of the token budget that may stay unmerged for lack of missing learners' votes. */
#define ABSENT_TIMEOUTS 2.0 /* A missing learner counts against a majority for this many sync.timeoutSeconds. */

/* Steps that learners have made on the fragment, as they report: the lower median. 0: there is one at most to go by. */
static uint32_t usual_steps(struct sy_core *core, uint32_t local)
{
    uint32_t count = 0;
    for (uint32_t m = 0; m < core->slots; m++) {
        if (sy_is_training(&core->members[m]) && core->guard.learners[core->members[m].learner].refused == 0) {
            core->scratch[count++] = DL_MAX(core->members[m].parts[local].steps, 1u);
        }
    }
    return count < 2 ? 0 : (uint32_t)sy_median(core->scratch, count, true);
}

static struct sy_candidate candidate_of(const struct sy_core *core, uint32_t local, uint32_t m, uint32_t steps)
{
    const struct sy_round *round = &core->rounds[local];
    const struct sy_part *part = &core->members[m].parts[local];
    /* An adaptive learner that missed one round has trained on its base for two. */
    uint64_t late_versions = sy_is_adaptive(&core->members[m]) ? 1 : LATE_VERSIONS;
    return (struct sy_candidate){.member = m,
                                 .learner = core->members[m].learner,
                                 .steps = part->push.steps,
                                 .peer_steps = steps,
                                 .norm = part->norm,
                                 .weight = sy_merge_weight(&core->spec->sync, part->push.steps, part->push.tokens,
                                                           round->version - part->push.base_version),
                                 .first_norm = round->first_norm,
                                 .direction = part->direction,
                                 .is_late = part->push.base_version + late_versions <= round->version,
                                 .has_missed = part->merged_into < round->version,
                                 .is_known = part->judged};
}

/* The round's pushes, in ascending order of learner ids. */
static uint32_t gather(struct sy_core *core, uint32_t local)
{
    uint32_t count = 0, steps = usual_steps(core, local), weighed = sy_claims_sort_weights(core);
    for (uint32_t m = 0; m < core->slots; m++) {
        if (core->members[m].parts[local].state != SY_PART_RECEIVED) {
            continue;
        }
        struct sy_candidate push = candidate_of(core, local, m, steps);
        push.share = sy_claims_share(core, weighed, push.learner, &core->members[m].parts[local].push);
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
    core->members[m].refused_as = (uint8_t)verdict;
    core->members[m].refused_total++;
}

void sy_judge_refused(struct sy_core *core, uint32_t m, enum dl_verdict verdict)
{
    core->guard.learners[core->members[m].learner].refused++;
    note_refusal(core, m, verdict);
}

static void refuse(struct sy_core *core, uint32_t local, const struct sy_candidate *push)
{
    const struct sy_member *member = &core->members[push->member];
    const struct sy_guard_learner *who = &core->guard.learners[push->learner];
    enum dl_verdict verdict = push->finding == SY_GUARD_TOO_LONG ? DL_VERDICT_NORM : DL_VERDICT_DIRECTION;
    note_refusal(core, push->member, verdict);
    /* Once for a row of them, and then more and more seldom. */
    if ((who->refused & (who->refused - 1)) == 0) {
        sy_queue_note(
            core, true,
            "push refused learner=%u uid=%.40s round=%llu fragment=%u verdict=%s norm=%g usual=%g agreement=%.3f "
            "refused_in_a_row=%u",
            push->learner, member->uid, (unsigned long long)core->rounds[local].number, sy_fragment_index(core, local),
            dl_verdict_name(verdict), push->norm, push->usual, who->agreement, who->refused);
    }
    sy_part_decide(core, local, push->member, verdict, true, SY_PART_REFUSED);
}

/* A short job could spend its whole budget while it waits for the votes of learners that never come. */
static void update_electorate(struct sy_core *core, uint32_t local, uint32_t present)
{
    double budget = (double)core->spec->training.token_budget;
    double unmerged = (double)core->tokens - (double)core->guard.fragments[local].merged_at_tokens;
    if (budget > 0 && unmerged > ABSENT_SHARE * budget) {
        core->guard.electorate = present;
    } else if (core->guard.electorate == 0) {
        core->guard.electorate = core->wanted;
    }
    sy_guard_update_electorate(&core->guard, present, core->now_ns,
                               sy_ns(ABSENT_TIMEOUTS * core->spec->sync.timeout_seconds));
}

void sy_judge(struct sy_core *core, uint32_t local)
{
    bool is_present[DL_SPEC_LEARNERS_MAX] = {false};
    uint32_t count = gather(core, local);
    for (uint32_t m = 0; m < core->slots; m++) {
        if (sy_is_training(&core->members[m])) {
            is_present[core->members[m].learner] = true;
        }
    }
    for (uint32_t i = 0; i < count; i++) {
        is_present[core->candidates[i].learner] = true;
    }
    update_electorate(core, local, sy_guard_count_present(is_present));
    sy_guard_judge(&core->guard, local, core->candidates, count, is_present, &core->spec->sync);
    core->candidate_count = 0;
    for (uint32_t i = 0; i < count; i++) {
        const struct sy_candidate *push = &core->candidates[i];
        struct sy_part *part = &core->members[push->member].parts[local];
        part->judged = true;
        part->trimmed = push->trimmed;
        part->weight = push->weight;
        if (push->finding != SY_GUARD_FINE) {
            refuse(core, local, push);
        } else {
            core->candidates[core->candidate_count++] = *push;
        }
    }
}

void sy_judge_merged(struct sy_core *core, uint32_t local)
{
    uint32_t steps = 0;
    sy_guard_remember(&core->guard, local, core->candidates, core->candidate_count);
    for (uint32_t i = 0; i < core->candidate_count; i++) {
        const struct sy_candidate *push = &core->candidates[i];
        const struct sy_member *member = &core->members[push->member];
        sy_claims_merged(core, member, &member->parts[local].push);
        sy_admission_merged(core, push->learner);
        steps = DL_MAX(steps, push->steps);
    }
    sy_stall_merged(core, local, steps);
}

bool sy_judge_any_fine(const struct sy_core *core)
{
    for (uint32_t m = 0; m < core->slots; m++) {
        if (sy_is_training(&core->members[m]) && core->guard.learners[core->members[m].learner].refused == 0) {
            return true;
        }
    }
    return false;
}

/* A learner that is refused has been heard, and the others do not wait for another in its place. */
uint32_t sy_judge_quorum(const struct sy_core *core)
{
    uint32_t refused = 0, training = 0;
    for (uint32_t m = 0; m < core->slots; m++) {
        bool counts = sy_is_training(&core->members[m]);
        training += counts ? 1 : 0;
        refused += counts && core->guard.learners[core->members[m].learner].refused > 0 ? 1 : 0;
    }
    uint32_t fine = training - refused;
    uint32_t lacking = core->quorum > fine ? core->quorum - fine : 0;
    return DL_MAX(core->quorum - DL_MIN(lacking, refused), 1u);
}

/* --- stored with the versions --- */

static uint32_t part_of(const struct sy_core *core, uint32_t fragment)
{
    return fragment == SY_GUARD_LEARNERS ? fragment : sy_fragment_local(core, fragment);
}

size_t sy_core_guard_save(const struct sy_core *core, uint32_t fragment, uint8_t *out)
{
    return sy_guard_save(&core->guard, part_of(core, fragment), out);
}

bool sy_core_restore_guard(struct sy_core *core, uint32_t fragment, const uint8_t *bytes, size_t size)
{
    assert(!core->started);
    return sy_guard_restore(&core->guard, part_of(core, fragment), bytes, size);
}

uint64_t sy_core_seed(const struct sy_core *core)
{
    return core->guard.seed;
}
