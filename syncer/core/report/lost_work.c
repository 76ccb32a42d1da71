/* Subtracts the merged and the pending tokens from the trained ones (lost_work.h). */
#include "syncer/core/report/lost_work.h"

#include <assert.h>

#include "common/mem.h"

static bool may_deliver(const struct sy_core *core, uint32_t m)
{
    const struct sy_member *member = &core->roster.members[m];
    int64_t away_ns = core->shard.now_ns - DL_MAX(member->left_ns, core->shard.started_ns);
    return member->connected ||
           (sy_roster_may_return(&core->roster, m) && away_ns < sy_links_outage_ns(&core->links, m));
}

/* Tokens that a later round may still merge, summed over the fragments. While merging has stopped, none is in sight. */
static uint64_t pending_tokens(const struct sy_core *core, uint32_t m)
{
    if (core->shard.phase == SY_ENDED || core->stall.is_reported) {
        return 0;
    }
    uint64_t sum = 0;
    bool is_expected = may_deliver(core, m);
    for (uint32_t i = 0; i < core->shard.fragment_count; i++) {
        const struct sy_fragment_work *work = &core->count.members[m].fragments[i];
        if (!is_expected) {
            sum += work->pending;
        } else if (!sy_count_is_overdue(&core->count, i, m)) {
            sum += sy_minus(core->claims.members[m].tokens, work->settled);
        }
    }
    return sum;
}

/* A rejected learner's tokens are not believed (claims.h), but they are lost all the same. */
static uint64_t rejected_tokens(const struct sy_core *core, uint32_t m)
{
    const struct sy_member *member = &core->roster.members[m];
    return member->used && member->role == DL_ROLE_LEARNER && sy_is_rejected(&core->roster, member)
               ? sy_minus(core->reports.members[m].tokens, core->claims.members[m].tokens)
               : 0;
}

void sy_lost_work_of_member(const struct sy_core *core, uint32_t m, struct sy_member_view *view)
{
    const struct sy_member_work *work = &core->count.members[m];
    uint32_t fragments = core->shard.fragment_count;
    uint64_t tokens = core->claims.members[m].tokens, merged = 0;
    assert(fragments > 0);
    for (uint32_t i = 0; i < fragments; i++) {
        merged += work->fragments[i].merged;
    }
    view->pushes_merged = work->pushes_merged;
    view->tokens_merged = DL_MIN(merged / fragments, tokens);
    view->tokens_lost = sy_minus(tokens, work->undone_tokens + (merged + pending_tokens(core, m)) / fragments);
    /* An idle learner's tokens show as lost only while a warning says why. */
    view->tokens_lost += rejected_tokens(core, m) + (core->idleness.members[m].is_named ? work->idle_tokens : 0);
}

uint64_t sy_lost_work(const struct sy_core *core)
{
    uint64_t kept = core->count.tokens_merged, rejected = 0;
    for (uint32_t m = 0; m < core->roster.end; m++) {
        kept += pending_tokens(core, m);
        rejected += rejected_tokens(core, m);
    }
    uint64_t trained = sy_minus(core->claims.tokens, core->count.unrecorded_tokens);
    return sy_minus(trained, kept / core->shard.fragment_count) + rejected;
}
