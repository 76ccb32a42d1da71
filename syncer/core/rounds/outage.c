/* Recognizes an outage, and its survivors (outage.h). */
#include "syncer/core/rounds/outage.h"

#include "common/mem.h"

#define SURVIVOR_SHARE 0.1 /* A survivor's push covers at least this share of the outage's steps. */

/* Very short steps make a fragment overdue in ordinary rounds too, so an outage also takes time. */
static bool has_not_merged_lately(const struct sy_core *core)
{
    return core->outage.merged_ns == 0 ||
           core->shard.now_ns - core->outage.merged_ns >= sy_ns(core->shard.spec->sync.timeout_seconds);
}

bool sy_outage_is_unmerged(const struct sy_core *core, uint32_t local)
{
    return (has_not_merged_lately(core) || core->outage.is_unmerged[local]) && sy_stall_is_overdue(&core->stall, local);
}

static bool is_under_way(const struct sy_core *core)
{
    bool is_overdue = false;
    for (uint32_t i = 0; i < core->shard.fragment_count && has_not_merged_lately(core); i++) {
        is_overdue = is_overdue || sy_stall_is_overdue(&core->stall, i);
    }
    return is_overdue;
}

void sy_outage_hear_lag(struct sy_core *core, uint64_t tokens)
{
    struct sy_outage *outage = &core->outage;
    if (outage->merged_ns == 0 && outage->behind_ns == 0 && tokens > sy_stall_tolerance(&core->stall)) {
        outage->behind_ns = core->shard.now_ns;
    }
}

/* When this shard learned that it has to merge the work of an outage; 0: it knows of none. */
static int64_t noticed_ns(const struct sy_core *core)
{
    if (core->outage.merged_ns == 0 && core->outage.behind_ns != 0) {
        return core->outage.behind_ns;
    }
    return is_under_way(core) ? core->stall.since_ns : 0;
}

int64_t sy_outage_patience_ns(const struct sy_core *core)
{
    return sy_ns(DL_RETURN_WAIT_SHARE * core->shard.spec->sync.timeout_seconds);
}

int64_t sy_outage_wait_end(const struct sy_core *core)
{
    int64_t since_ns = noticed_ns(core);
    bool waits = since_ns != 0 && sy_roster_learner_may_return(&core->roster);
    return waits ? since_ns + sy_outage_patience_ns(core) : INT64_MIN;
}

/* --- survivors --- */

/* Whether the member's process has started untrained, and none of its pushes of the fragment has been merged. */
static bool is_newcomer(const struct sy_core *core, uint32_t local, uint32_t m)
{
    return core->conduct[m].joined_untrained && sy_cycle_of(&core->exchange, local, m)->merged_into == 0;
}

static bool is_survivor(const struct sy_core *core, uint32_t local, uint32_t m, double steps)
{
    double steps_per_token = (double)sy_claims_job_step(&core->claims) / fmax((double)core->claims.tokens, 1);
    double outage_steps = steps_per_token * (double)sy_stall_unmerged_tokens(&core->stall, local);
    return !is_newcomer(core, local, m) && steps >= SURVIVOR_SHARE * outage_steps;
}

/* Only a trusted survivor counts, or a liar could claim many steps to silence the others. */
static bool has_survivors_push(const struct sy_core *core, uint32_t local)
{
    for (uint32_t m = 0; m < core->roster.end; m++) {
        const struct sy_answer *answer = &core->rounds.at[local].answers[m];
        if (answer->state == SY_ANSWER_RECEIVED && sy_is_trusted(&core->roster, core->roster.members[m].learner) &&
            !sy_is_idle(&core->idleness, m) && is_survivor(core, local, m, answer->push.facts.steps)) {
            return true;
        }
    }
    return false;
}

bool sy_outage_awaits_push(const struct sy_core *core, uint32_t local)
{
    for (uint32_t m = 0; m < core->roster.end && sy_outage_is_unmerged(core, local); m++) {
        if (sy_answer_is_awaited(&core->rounds.at[local].answers[m]) &&
            is_survivor(core, local, m, core->reports.members[m].copies[local].steps)) {
            return true;
        }
    }
    return false;
}

bool sy_outage_has_overtaken(const struct sy_core *core, uint32_t local, uint32_t m)
{
    uint64_t version = core->outage.ended_in[local];
    return core->rounds.at[local].answers[m].push.facts.base_version < version &&
           version <= core->shard.fragments[local].version;
}

/* Untrusted learners keep their votes, since the guard is lenient in a round without others to compare with. */
bool sy_outage_find_roles(const struct sy_core *core, uint32_t local, enum sy_outage_role roles[DL_SPEC_LEARNERS_MAX])
{
    bool any = false;
    if (!sy_outage_is_unmerged(core, local) || !has_survivors_push(core, local)) {
        return false;
    }
    for (uint32_t m = 0; m < core->roster.end; m++) {
        const struct sy_member *member = &core->roster.members[m];
        const struct sy_answer *answer = &core->rounds.at[local].answers[m];
        uint32_t steps =
            sy_answer_has_push(answer) ? answer->push.facts.steps : core->reports.members[m].copies[local].steps;
        if (sy_is_learner(member) && sy_is_trusted(&core->roster, member->learner) &&
            !is_survivor(core, local, m, steps)) {
            roles[member->learner] = is_newcomer(core, local, m) ? SY_OUTAGE_IS_IGNORED : SY_OUTAGE_ABSTAINS;
            any = true;
        }
    }
    return any;
}

void sy_outage_merged(struct sy_core *core, uint32_t local)
{
    struct sy_outage *outage = &core->outage;
    struct sy_round *round = &core->rounds.at[local];
    round->ends_outage = false;
    for (uint32_t k = 0; k < round->participant_count && sy_outage_is_unmerged(core, local); k++) {
        const struct sy_participant *who = &round->participants[k];
        round->ends_outage |= is_survivor(core, local, who->member, (1 - who->trimmed) * who->facts.steps);
    }
    for (uint32_t i = 0; i < core->shard.fragment_count && has_not_merged_lately(core); i++) {
        outage->is_unmerged[i] = true;
    }
    outage->is_unmerged[local] = false;
    outage->ended_in[local] = round->ends_outage ? core->shard.fragments[local].version + 1 : outage->ended_in[local];
    outage->merged_ns = core->shard.now_ns;
}

/* --- the job's end --- */

bool sy_outage_leaves_count_open(const struct sy_core *core)
{
    for (uint32_t i = 0; i < core->shard.fragment_count; i++) {
        const struct sy_fragment *fragment = &core->shard.fragments[i];
        if (fragment->floor > 0 && fragment->version == fragment->floor && sy_stall_is_overdue(&core->stall, i)) {
            return true;
        }
    }
    return sy_rounds_delay(&core->rounds) != NULL;
}

struct dl_wire_lead sy_outage_lead(const struct sy_core *core)
{
    if (core->shard.spec->syncer.shards == 1) {
        return (struct dl_wire_lead){0};
    }
    bool is_open = !core->shard.finishing && sy_outage_leaves_count_open(core);
    return (struct dl_wire_lead){.surplus = core->count.own - sy_count_job(&core->count),
                                 .state = is_open ? DL_LEAD_UNCONFIRMED : DL_LEAD_CONFIRMED};
}

static uint64_t pending_at_survivors(const struct sy_core *core, uint32_t local)
{
    uint64_t sum = 0;
    for (uint32_t m = 0; m < core->roster.end; m++) {
        sum += is_newcomer(core, local, m) ? 0 : core->count.members[m].fragments[local].pending;
    }
    return sum;
}

bool sy_outage_awaits_survivors(const struct sy_core *core)
{
    if (core->shard.stop_result != DL_STOP_SUCCEEDED || !sy_roster_learner_may_return(&core->roster)) {
        return false;
    }
    uint64_t tolerance = sy_stall_tolerance(&core->stall);
    for (uint32_t i = 0; i < core->shard.fragment_count; i++) {
        if (sy_outage_is_unmerged(core, i) &&
            sy_stall_unmerged_tokens(&core->stall, i) > tolerance + pending_at_survivors(core, i)) {
            return true;
        }
    }
    return false;
}

bool sy_outage_counts_push(const struct sy_core *core, uint32_t local, uint32_t m)
{
    return !core->shard.finishing || core->shard.fragments[local].floor == 0 || !is_newcomer(core, local, m) ||
           !sy_outage_is_unmerged(core, local);
}

/* --- checkpoints --- */

/* Learners repeat shard 0's last marker to a shard that returns, whose old weights do not fit the others'. What the
 * shard has missed for good stays missing in its count, so that difference is allowed for once it merges again. */
bool sy_core_joins_checkpoint(struct sy_core *core)
{
    struct sy_outage *outage = &core->outage;
    if (outage->refused_round < core->rounds.merged) {
        outage->missed_tokens = DL_MAX(outage->missed_tokens, outage->refused_tokens);
    }
    uint64_t lacking = sy_minus(core->cut.tokens, core->count.own);
    if (lacking > outage->missed_tokens + sy_count_tolerance(&core->count)) {
        outage->refused_round = core->rounds.merged;
        outage->refused_tokens = lacking;
        return false;
    }
    outage->missed_tokens = core->cut.tokens > 0 ? lacking : outage->missed_tokens;
    outage->refused_tokens = 0;
    return !core->stall.is_reported && (core->shard.index == 0 || !is_under_way(core));
}
