/* What is saved with every commit, and what a restart resumes from.
 *
 * The trained tokens are exact over restarts because the counters of every incarnation are saved with the sum: an
 * incarnation that is known adds what it has trained since it was last counted, and any other adds all of it. */
#include <assert.h>
#include <string.h>

#include "common/mem.h"
#include "syncer/core/state.h"

void sy_core_get_totals(const struct sy_core *core, struct sy_core_totals *out)
{
    uint64_t held = sy_count_held(&core->count), confirmed = sy_count_job(&core->count);
    uint64_t budget = core->shard.spec->training.token_budget;
    if (core->others.is_awaited && !core->shard.finishing && budget > 0) {
        confirmed = DL_MIN(confirmed, budget - 1); /* Otherwise a restart would end the job without that shard. */
    }
    *out = (struct sy_core_totals){
        .next_round = core->rounds.next_round,
        .next_admission = core->roster.next_admission,
        .rounds_merged = core->rounds.merged,
        .tokens = held,
        .tokens_surplus = sy_minus(held, confirmed),
        .tokens_trained = core->claims.tokens,
        .has_fragment_tokens = true,
        .tokens_merged = core->count.tokens_merged,
        .step = core->claims.step,
        .warmup_steps = core->warmup.measured_steps,
        .joins = core->roster.joins,
        .refusals = core->roster.refusals,
        .busy_ns = core->reports.busy_ns,
        .possible_ns = core->reports.possible_ns,
        .evaluated = core->losses.evaluated,
        .first_evaluation = core->losses.first_evaluation,
        .last_evaluation = core->losses.last_evaluation,
        .job_steps = core->steps.merged,
        .stage = core->stage.decided,
        .divergence = core->losses.divergence,
    };
    memcpy(out->fragment_tokens, core->count.merged, core->shard.fragment_count * sizeof *out->fragment_tokens);
    memcpy(out->leaves, core->roster.leaves, sizeof out->leaves);
    memcpy(out->verdicts, core->rounds.verdicts, sizeof out->verdicts);
}

void sy_core_restore_totals(struct sy_core *core, const struct sy_core_totals *totals)
{
    assert(!core->shard.started);
    core->rounds.next_round = DL_MAX(core->rounds.next_round, totals->next_round);
    core->roster.next_admission = DL_MAX(core->roster.next_admission, totals->next_admission);
    core->rounds.merged = totals->rounds_merged;
    core->claims.tokens = DL_MAX(totals->tokens_trained, totals->tokens);
    core->others.surplus = totals->tokens_surplus;
    core->has_estimated_count = !totals->has_fragment_tokens;
    sy_count_restore(&core->count, totals);
    core->claims.step = totals->step;
    core->warmup.measured_steps = totals->warmup_steps;
    if (totals->warmup_steps > 0) {
        sy_core_restore_warmup(core, totals->warmup_steps);
    }
    core->roster.joins = totals->joins;
    core->roster.refusals = totals->refusals;
    core->reports.busy_ns = totals->busy_ns;
    core->reports.possible_ns = totals->possible_ns;
    core->reports.away_ns = DL_MAX(totals->away_ns, core->reports.away_ns);
    core->losses.evaluated = totals->evaluated;
    core->losses.first_evaluation = totals->first_evaluation;
    core->losses.last_evaluation = totals->last_evaluation;
    /* Earlier versions kept no count, and the furthest learner's step is the nearest to it. */
    core->steps.merged = totals->job_steps > 0 || totals->rounds_merged == 0 ? totals->job_steps : (double)totals->step;
    core->stage.decided = totals->stage;
    core->stage.judged_steps = core->steps.merged;
    core->losses.divergence = totals->divergence;
    memcpy(core->roster.leaves, totals->leaves, sizeof core->roster.leaves);
    memcpy(core->rounds.verdicts, totals->verdicts, sizeof core->rounds.verdicts);
    for (uint32_t v = 0; v < DL_VERDICT_COUNT; v++) {
        core->rounds.messages += core->rounds.verdicts[v]; /* All that were saved are decided. */
    }
}

bool sy_core_incarnation(const struct sy_core *core, uint32_t m, struct sy_core_incarnation *out)
{
    assert(m < core->shard.slots);
    const struct sy_member *member = &core->roster.members[m];
    if (!member->used || member->role != DL_ROLE_LEARNER) {
        return false;
    }
    *out = (struct sy_core_incarnation){
        .learner = member->learner,
        .nonce = member->nonce,
        .born = member->born,
        .admission = member->admission,
        .step = core->reports.members[m].step,
        .tokens = core->claims.members[m].tokens,
        .pushes_merged = core->count.members[m].pushes_merged,
        .has_left =
            !member->connected && (member->left_why == SY_LEAVE_GOODBYE || member->left_why == SY_LEAVE_PREEMPTED),
    };
    memcpy(out->uid, member->uid, sizeof out->uid);
    return true;
}

void sy_core_restore_incarnation(struct sy_core *core, const struct sy_core_incarnation *from)
{
    assert(!core->shard.started);
    uint32_t m = sy_roster_restore(&core->roster, from);
    if (m != SY_NO_MEMBER) {
        sy_reports_restore(&core->reports, m, from);
        sy_idleness_assign(&core->idleness, m);
        sy_exchange_restore(&core->exchange, m);
        sy_claims_assign(&core->claims, m, from->step, from->tokens);
        sy_steps_assign(&core->steps, m, from->step);
        sy_count_restore_member(&core->count, m, from->pushes_merged);
    }
}

void sy_core_restore_fragment(struct sy_core *core, uint32_t fragment, uint64_t version, uint64_t round)
{
    uint32_t i = sy_fragment_local(&core->shard, fragment);
    assert(i != UINT32_MAX && !core->shard.started);
    core->shard.fragments[i].version = core->shard.fragments[i].floor = version;
    core->shard.fragments[i].made_round = core->rounds.at[i].number = round;
    core->rounds.next_round = DL_MAX(core->rounds.next_round, round + 1);
}

enum dl_rc sy_core_restore_ledger(struct sy_core *core, const struct sy_ledger_state *state, struct dl_err *err)
{
    return sy_lease_restore(&core->leases, state, err);
}

bool sy_core_export_ledger(const struct sy_core *core, struct sy_ledger_state *out)
{
    return sy_ledger_export(&core->leases.ledger, out);
}

void sy_core_restore_step_tokens(struct sy_core *core, uint64_t tokens)
{
    assert(!core->shard.started);
    core->step_tokens = tokens;
}

void sy_core_restore_warmup(struct sy_core *core, uint32_t steps)
{
    assert(!core->shard.started);
    sy_warm_plan(&core->warmup, steps);
}

void sy_core_restore_warm(struct sy_core *core)
{
    assert(!core->shard.started);
    core->warmup.is_over = true;
}

void sy_core_measure_warmup(struct sy_core *core)
{
    assert(!core->shard.started);
    sy_warm_begin_measuring(&core->warmup);
}

void sy_core_restore_scale(struct sy_core *core, uint32_t learners)
{
    assert(!core->shard.started);
    sy_roster_want(&core->roster, learners);
}

void sy_core_restore_cut(struct sy_core *core, uint64_t id)
{
    assert(!core->shard.started);
    core->cut.id = id;
}

/* --- the guard --- */

static uint32_t part_of(const struct sy_core *core, uint32_t fragment)
{
    return fragment == SY_GUARD_LEARNERS ? fragment : sy_fragment_local(&core->shard, fragment);
}

size_t sy_core_guard_save(const struct sy_core *core, uint32_t fragment, uint8_t *out)
{
    return sy_guard_save(&core->guard, part_of(core, fragment), out);
}

bool sy_core_restore_guard(struct sy_core *core, uint32_t fragment, const uint8_t *bytes, size_t size)
{
    assert(!core->shard.started);
    return sy_guard_restore(&core->guard, part_of(core, fragment), bytes, size);
}

uint64_t sy_core_seed(const struct sy_core *core)
{
    return core->guard.seed;
}
