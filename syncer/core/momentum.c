/* Describes a closed round to the momentum's schedule (syncer/merge/momentum.h). */
#include "syncer/core/momentum.h"

#include "common/mem.h"
#include "syncer/core/gap.h"
#include "syncer/core/state.h"

static bool is_measured(const struct sy_core *core)
{
    return core->shard.spec->sync.rule >= DL_RULE_MEASURED;
}

static bool can_orthogonalize(const struct sy_core *core, uint32_t m)
{
    const struct sy_member *member = &core->roster.members[m];
    return sy_is_adaptive(member) && (member->features & DL_FEATURE_ORTHOGONAL) != 0;
}

bool sy_core_orthogonalizes(const struct sy_core *core, uint32_t m)
{
    bool is_wanted = is_measured(core) ? sy_stage_in_force(&core->stage) == DL_STAGE_PRETRAINING
                                       : core->shard.spec->sync.rule == DL_RULE_ORTHOGONAL;
    return is_wanted && core->shard.has_matrices && can_orthogonalize(core, m);
}

bool sy_core_is_faithful(const struct sy_core *core)
{
    return core->shard.spec->sync.rule >= DL_RULE_FAITHFUL;
}

/* The interval in force stands for the pushes' steps, which a learner could misreport to flush the momentum. */
static uint32_t interval_of(const struct sy_core *core)
{
    return sy_warm_blocks(&core->warmup) ? sy_warm_interval(&core->warmup) : core->links.tuning.interval;
}

static double progress_of(const struct sy_core *core)
{
    const struct dl_training_spec *training = &core->shard.spec->training;
    double rounds = (double)core->rounds.merged * core->shard.spec->syncer.shards;
    return fmax(training->token_budget > 0 ? (double)core->claims.tokens / (double)training->token_budget : 0,
                training->round_budget > 0 ? rounds / (double)training->round_budget : 0);
}

/* The steps that each of the wanted learners takes for so many tokens. */
static double steps_for(const struct sy_core *core, uint64_t tokens)
{
    return (double)tokens / (fmax(sy_typical_step_tokens(&core->reports), 1) * DL_MAX(core->roster.wanted, 1u));
}

static double elapsed_steps(const struct sy_core *core)
{
    return core->shard.spec->sync.rule >= DL_RULE_FAITHFUL ? core->steps.merged : steps_for(core, core->claims.tokens);
}

uint8_t sy_core_step_scale(struct sy_core *core, uint32_t m)
{
    if (is_measured(core) || !sy_core_orthogonalizes(core, m)) {
        return 0;
    }
    if (core->step_scale == 0 && sy_typical_step_tokens(&core->reports) >= 1) {
        const struct dl_spec *spec = core->shard.spec;
        double by_rounds = (double)spec->training.round_budget / spec->sync.fragments * spec->sync.interval;
        core->step_scale = sy_step_scale_percent(
            fmin(steps_for(core, spec->training.token_budget), by_rounds > 0 ? by_rounds : INFINITY));
    }
    return core->step_scale;
}

/* A learner cannot claim a lower scale than the job's, which would raise the gain. */
static double scale_of(const struct sy_core *core, uint32_t m)
{
    uint8_t claimed = core->conduct[m].step_scale;
    return claimed == 0 || core->step_scale == 0 ? 1 : DL_MAX(claimed, core->step_scale) / 100.0;
}

static struct sy_momentum schedule(const struct sy_core *core, uint32_t local)
{
    const struct sy_round *round = &core->rounds.at[local];
    double weight = 0, squares = 0, orthogonal = 0, capable = 0, scale = 0;
    for (uint32_t k = 0; k < round->participant_count; k++) {
        const struct sy_participant *who = &round->participants[k];
        weight += who->weight;
        squares += who->weight * who->weight;
        scale += who->weight * scale_of(core, who->member);
        orthogonal += sy_core_orthogonalizes(core, who->member) ? who->weight : 0;
        capable += can_orthogonalize(core, who->member) ? who->weight : 0;
    }
    if (core->shard.spec->sync.rule < DL_RULE_ORTHOGONAL || core->shard.finishing || round->ends_outage ||
        !(squares > 0 && isfinite(squares))) {
        return (struct sy_momentum){0};
    }
    uint64_t merges =
        sy_version_without_gaps(core->shard.fragments[local].version, core->rounds.merged / core->shard.fragment_count);
    const struct sy_momentum_round facts = {.merges = merges,
                                            .learners = weight * weight / squares,
                                            .orthogonal = orthogonal / weight,
                                            .step_scale = scale / weight,
                                            .capable = capable / weight,
                                            .restraint = core->losses.divergence.restraint,
                                            .steps = interval_of(core),
                                            .elapsed_steps = elapsed_steps(core),
                                            .progress = progress_of(core),
                                            .is_faithful = core->shard.spec->sync.rule >= DL_RULE_FAITHFUL};
    return is_measured(core) ? sy_momentum_schedule_measured(&facts) : sy_momentum_schedule(&facts);
}

void sy_core_on_squares(struct sy_core *core, uint32_t fragment, struct sy_squares squares)
{
    struct sy_fragment *merged = &core->shard.fragments[sy_fragment_local(&core->shard, fragment)];
    squares.zeros = fmax(squares.zeros, merged->squares.zeros); /* Only the first merge can see them. */
    merged->squares = squares;
    merged->is_measured = true;
    double steps = elapsed_steps(core);
    /* Learners that gave up waiting for a sync have pushed more steps than the interval. */
    double pushed_steps = fmax(steps - merged->measured_steps, DL_MAX(interval_of(core), 1u));
    merged->measured_steps = steps;
    sy_stage_update(&core->stage, steps, pushed_steps);
}

struct sy_momentum sy_core_momentum(const struct sy_core *core, uint32_t fragment)
{
    uint32_t local = sy_fragment_local(&core->shard, fragment);
    struct sy_momentum momentum = schedule(core, local);
    momentum.drops_residual = core->cut.id > 0 && core->cut.versions[local] == core->shard.fragments[local].version;
    return momentum;
}
