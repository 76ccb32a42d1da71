/* Holders and latecomers after a shard's outage (outage.h). */
#include "syncer/core/rounds/outage.h"

#define WAIT_SHARE 0.75 /* In units of sync.timeoutSeconds: beyond a backoff, and too short for a warning. */

bool sy_outage_is_newcomer(const struct sy_core *core, uint32_t local, uint32_t m)
{
    return core->conduct[m].joined_untrained && sy_cycle_of(&core->exchange, local, m)->merged_into == 0;
}

static bool holds(const struct sy_core *core, uint32_t local, uint32_t m, uint32_t steps)
{
    return !sy_outage_is_newcomer(core, local, m) && sy_stall_brings_work(&core->stall, local, steps);
}

bool sy_outage_has_holder(const struct sy_core *core)
{
    for (uint32_t m = 0; m < core->roster.end; m++) {
        for (uint32_t i = 0; i < core->shard.fragment_count && sy_is_learner(&core->roster.members[m]); i++) {
            if (holds(core, i, m, core->reports.members[m].copies[i].steps)) {
                return true;
            }
        }
    }
    return false;
}

int64_t sy_outage_wait_end(const struct sy_core *core)
{
    bool waits =
        core->stall.since_ns != 0 && sy_stall_is_behind(&core->stall) && sy_roster_learner_may_return(&core->roster);
    return waits ? core->stall.since_ns + sy_ns(WAIT_SHARE * core->shard.spec->sync.timeout_seconds) : INT64_MIN;
}

/* Only a trusted holder counts, or a liar could claim many steps to silence the others. A latecomer must be trusted
 * too, since the guard is lenient in a round without other learners to compare with. */
bool sy_outage_find_latecomers(const struct sy_core *core, uint32_t local, bool is_latecomer[DL_SPEC_LEARNERS_MAX])
{
    const struct sy_roster *roster = &core->roster;
    bool has_work = false, any = false;
    for (uint32_t m = 0; m < roster->end && !has_work; m++) {
        const struct sy_answer *answer = &core->rounds.at[local].answers[m];
        has_work = answer->state == SY_ANSWER_RECEIVED && sy_is_trusted(roster, roster->members[m].learner) &&
                   !sy_is_idle(&core->idleness, m) && holds(core, local, m, answer->push.facts.steps);
    }
    for (uint32_t m = 0; m < roster->end && has_work; m++) {
        const struct sy_member *member = &roster->members[m];
        if (sy_is_learner(member) && sy_is_trusted(roster, member->learner) && sy_outage_is_newcomer(core, local, m)) {
            is_latecomer[member->learner] = true;
            any = true;
        }
    }
    return any;
}
