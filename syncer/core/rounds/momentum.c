/* Describes a closed round to the momentum's schedule (syncer/merge/momentum.h). */
#include "syncer/core/rounds/momentum.h"

#include "common/mem.h"
#include "syncer/core/gap.h"
#include "syncer/core/state.h"

static bool can_orthogonalize(const struct sy_core *core, uint32_t m)
{
    const struct sy_member *member = &core->roster.members[m];
    return sy_is_adaptive(member) && (member->features & DL_FEATURE_ORTHOGONAL) != 0;
}

bool sy_core_orthogonalizes(const struct sy_core *core, uint32_t m)
{
    bool is_wanted = sy_core_is_faithful(core) && sy_stage_in_force(&core->stage) == DL_STAGE_PRETRAINING;
    return is_wanted && core->shard.has_matrices && can_orthogonalize(core, m);
}

bool sy_core_is_faithful(const struct sy_core *core)
{
    return core->shard.spec->sync.rule >= DL_RULE_ORTHOGONAL;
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
    return fmax(training->token_budget > 0 ? (double)sy_count_job(&core->count) / (double)training->token_budget : 0,
                training->round_budget > 0 ? rounds / (double)training->round_budget : 0);
}

static struct sy_momentum schedule(const struct sy_core *core, uint32_t local)
{
    const struct sy_round *round = &core->rounds.at[local];
    double weight = 0, squares = 0, orthogonal = 0, capable = 0;
    for (uint32_t k = 0; k < round->participant_count; k++) {
        const struct sy_participant *who = &round->participants[k];
        weight += who->weight;
        squares += who->weight * who->weight;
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
                                            .orthogonal = orthogonal / weight,
                                            .capable = capable / weight,
                                            .restraint = core->losses.divergence.restraint,
                                            .steps = interval_of(core),
                                            .elapsed_steps = core->steps.merged,
                                            .progress = progress_of(core)};
    return sy_momentum_schedule(&facts);
}

void sy_core_on_squares(struct sy_core *core, uint32_t fragment, struct sy_squares squares)
{
    struct sy_fragment *merged = &core->shard.fragments[sy_fragment_local(&core->shard, fragment)];
    squares.zeros = fmax(squares.zeros, merged->squares.zeros); /* Only the first merge can see them. */
    merged->squares = squares;
    merged->is_measured = true;
    double steps = core->steps.merged;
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
