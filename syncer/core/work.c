/* Accounts for trained tokens: each is merged, still pending at its learner, or lost. A token is lost when an update
 * overwrites it, its push is rejected or damped, or its process ends. Counts are means over the fragments. */
#include <assert.h>

#include "common/mem.h"
#include "syncer/core/state.h"

static uint64_t minus(uint64_t a, uint64_t b)
{
    return a > b ? a - b : 0;
}

void sy_work_reported(struct sy_part *part, uint64_t tokens, const struct dl_wire_fragment *report)
{
    part->retired_tokens = minus(tokens, report->tokens);
}

/* A push that is old enough to be damped counts by the factor that it was scaled with. A rollback derives the same sum
 * from the tape (syncer/store/rollback.c). */
uint64_t sy_work_reaching_model(const struct sy_participant *who, uint64_t current_version)
{
    bool is_old = (double)(current_version - who->facts.base_version) >= SY_SLOWEST_INTERVALS;
    return minus(who->facts.tokens, is_old ? (uint64_t)((double)who->facts.tokens * who->trimmed) : 0);
}

void sy_work_merged(struct sy_core *core, uint32_t local, const struct sy_participant *who)
{
    struct sy_part *part = &core->members[who->member].parts[local];
    core->tokens_merged += who->merged_tokens;
    part->merged_tokens += who->merged_tokens;
    part->last_merged_tokens = who->facts.tokens;
}

/* Tokens that a later round may still merge, summed over the fragments. While merging has stopped, none is in sight. */
static uint64_t pending_tokens(const struct sy_core *core, uint32_t m)
{
    const struct sy_member *member = &core->members[m];
    if (core->phase == SY_ENDED || core->stall.is_reported || !(member->connected || sy_member_may_return(core, m))) {
        return 0;
    }
    uint64_t sum = 0;
    for (uint32_t i = 0; i < core->fragments; i++) {
        const struct sy_part *part = &member->parts[i];
        uint64_t unapplied = part->version < part->merged_into ? part->last_merged_tokens : 0;
        sum += minus(member->tokens, part->retired_tokens + unapplied);
    }
    return sum;
}

/* Only the job's total is stored. After a restart each learner starts from the job's merged share. */
void sy_work_restored(const struct sy_core *core, struct sy_member *member)
{
    double share = core->tokens > 0 ? fmin((double)core->tokens_merged / core->fragments / (double)core->tokens, 1) : 0;
    for (uint32_t i = 0; i < core->fragments; i++) {
        member->parts[i].merged_tokens = member->parts[i].retired_tokens = (uint64_t)(share * (double)member->tokens);
    }
}

void sy_work_of_member(const struct sy_core *core, uint32_t m, struct sy_member_view *view)
{
    const struct sy_member *member = &core->members[m];
    assert(core->fragments > 0);
    uint64_t merged = 0;
    for (uint32_t i = 0; i < core->fragments; i++) {
        merged += member->parts[i].merged_tokens;
    }
    view->tokens_merged = DL_MIN(merged / core->fragments, member->tokens);
    view->tokens_lost =
        minus(member->tokens, member->undone_tokens + (merged + pending_tokens(core, m)) / core->fragments);
    /* A rejected learner's tokens do not count for the job (claims.c), but it has lost them all the same. */
    if (core->guard.learners[member->learner].refused > 0) {
        view->tokens_lost += minus(member->claimed_tokens, member->tokens);
    }
}

uint64_t sy_work_lost(const struct sy_core *core)
{
    uint64_t kept = core->tokens_merged;
    for (uint32_t m = 0; m < core->slots; m++) {
        kept += pending_tokens(core, m);
    }
    return minus(core->tokens, kept / core->fragments);
}
