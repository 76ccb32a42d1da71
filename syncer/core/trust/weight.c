/* Derives a push's weight from its standing (weight.h). */
#include "syncer/core/trust/weight.h"

#include "syncer/core/rounds/outage.h"
#include "syncer/merge/merge.h"

/* An ignored push is merged all the same, so that its learner follows the model. It weighs this share of the lightest
 * other push: not zero, since a round may have no other. */
#define IGNORED_SHARE 1e-9

/* The rounds that a late push spans. In the basic exchange no push spans more than one. */
static double rounds_spanned(const struct sy_core *core, uint32_t m, uint32_t steps, uint64_t staleness)
{
    double intervals = (double)steps / core->links.tuning.interval;
    return sy_rules_of(&core->exchange, m)->keeps_work ? fmax(fmin((double)staleness + 1, intervals), 1) : 1;
}

struct sy_participant sy_weigh_push(const struct sy_core *core, uint32_t local, uint32_t m,
                                    struct sy_judgement judgement)
{
    const struct dl_sync_spec *sync = &core->shard.spec->sync;
    const struct sy_offered_push *push = &core->rounds.at[local].answers[m].push;
    const struct dl_push_facts *facts = &push->facts;
    uint64_t staleness = core->shard.fragments[local].version - facts->base_version;
    double span = rounds_spanned(core, m, facts->steps, staleness);
    struct sy_participant who = {.member = m,
                                 .learner = core->roster.members[m].learner,
                                 .admission = push->admission,
                                 .round = push->round,
                                 .facts = *facts,
                                 .norm = push->norm,
                                 .sum = push->sum};

    /* A late push is already longer than the others, so it gets the weight of one round's tokens. */
    who.weight = sy_merge_weight(sync, facts->steps, facts->tokens, staleness) /
                 (sync->merge.weighting == DL_WEIGHT_TOKENS ? span : 1);
    /* A very old one describes a model that the others have left behind, and is damped. */
    double damped = 1 - SY_SLOWEST_INTERVALS * sy_steady_interval(&core->links) / (span * core->links.tuning.interval);
    who.trimmed = fmax(judgement.trimmed, span > 1 ? damped : 0);
    switch (judgement.standing) {
    case SY_STANDING_COUNTED: break;
    case SY_STANDING_LIMITED: who.weight = fmin(who.weight, judgement.weight_limit); break;
    case SY_STANDING_IGNORED:
        who.weight = fmin(who.weight, IGNORED_SHARE * judgement.weight_limit);
        who.trimmed = 1;
        break;
    }

    /* Ordinary clipping loses no tokens. A rollback derives `merged_tokens` from the tape (syncer/store/rollback.c). */
    uint64_t untrimmed_tokens = sy_minus(facts->tokens, (uint64_t)((double)facts->tokens * who.trimmed));
    bool is_damped = (double)staleness >= SY_SLOWEST_INTERVALS || judgement.standing == SY_STANDING_IGNORED;
    who.merged_tokens = is_damped ? untrimmed_tokens : facts->tokens;
    /* The steps of a push that its learner's update has overwritten were counted then (count.c). */
    who.is_overwritten = core->reports.members[m].copies[local].version > facts->base_version;
    bool counts = !who.is_overwritten && sy_outage_counts_push(core, local, m);
    who.counted_tokens = !counts ? 0 : sy_outage_is_unmerged(core, local) ? untrimmed_tokens : who.merged_tokens;
    return who;
}
