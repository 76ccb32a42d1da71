/* Counts merged, pending and lost tokens (count.h). */
#include "syncer/core/budget/count.h"

#include <assert.h>
#include <string.h>

#include "common/mem.h"

/* In rounds, and in intervals of the learner's own steps: twice what the slowest link that is planned for takes. Either
 * alone would blame a learner for being much slower or much faster than the others. */
#define OVERDUE (2 * SY_SLOWEST_INTERVALS)

static uint64_t minus(uint64_t a, uint64_t b)
{
    return a > b ? a - b : 0;
}

void sy_work_assign(struct sy_work *work, uint32_t m, uint64_t undone_tokens)
{
    struct sy_fragment_work *fragments = work->members[m].fragments;
    memset(fragments, 0, work->shard->fragment_count * sizeof *fragments);
    work->members[m] = (struct sy_member_work){.undone_tokens = undone_tokens, .fragments = fragments};
}

/* Only the job's total is stored. After a restart each learner starts from the job's merged share. */
void sy_work_restore(struct sy_work *work, uint32_t m, uint64_t pushes_merged)
{
    uint32_t count = work->shard->fragment_count;
    double all = (double)work->claims->tokens;
    double share = all > 0 ? fmin((double)work->tokens_merged / count / all, 1) : 0;
    uint64_t merged = (uint64_t)(share * (double)work->claims->members[m].tokens);
    work->members[m].pushes_merged = pushes_merged;
    for (uint32_t i = 0; i < count; i++) {
        work->members[m].fragments[i] = (struct sy_fragment_work){.merged = merged, .retired = merged};
    }
}

void sy_work_unrecorded(struct sy_work *work, uint32_t m, uint64_t tokens)
{
    work->members[m].undone_tokens += tokens;
    work->unrecorded_tokens += tokens;
}

void sy_work_idle(struct sy_work *work, uint32_t m, bool is_idle, uint64_t tokens)
{
    work->members[m].undone_tokens += tokens;
    work->members[m].idle_tokens = is_idle ? work->members[m].idle_tokens + tokens : 0;
}

void sy_work_offline(struct sy_work *work, uint32_t m, uint64_t tokens)
{
    work->members[m].offline_tokens += tokens;
}

void sy_work_reported(struct sy_work *work, uint32_t m, uint64_t tokens, const struct dl_wire_fragment *fragments,
                      uint32_t count)
{
    for (uint32_t k = 0; k < count; k++) {
        uint32_t i = sy_fragment_local(work->shard, fragments[k].fragment);
        if (i != UINT32_MAX) {
            work->members[m].fragments[i].retired = minus(tokens, fragments[k].tokens);
        }
    }
}

/* A push that is old enough to be damped counts by the factor that it was scaled with. A rollback derives the same sum
 * from the tape (syncer/store/rollback.c). */
uint64_t sy_work_reaching_model(const struct sy_participant *who, uint64_t current_version)
{
    bool is_old = (double)(current_version - who->facts.base_version) >= SY_SLOWEST_INTERVALS;
    return minus(who->facts.tokens, is_old ? (uint64_t)((double)who->facts.tokens * who->trimmed) : 0);
}

void sy_work_merged(struct sy_work *work, uint32_t local, const struct sy_participant *who)
{
    struct sy_member_work *member = &work->members[who->member];
    work->tokens_merged += who->merged_tokens;
    member->pushes_merged++;
    member->fragments[local].merged += who->merged_tokens;
    member->fragments[local].last_merged = who->facts.tokens;
}

static uint64_t tokens_left_behind(const struct sy_work *work, uint32_t m)
{
    const struct sy_rounds *rounds = work->exchange->rounds;
    uint64_t sum = 0;
    for (uint32_t i = 0; i < work->shard->fragment_count && rounds->pushes_held[m] > 0; i++) {
        sum += sy_answer_has_push(&rounds->at[i].answers[m]) ? rounds->at[i].answers[m].push.facts.tokens : 0;
    }
    return sum;
}

bool sy_work_is_overdue(const struct sy_work *work, uint32_t local, uint32_t m)
{
    const struct sy_report *report = &work->claims->reports->members[m];
    uint64_t rounds = minus(work->shard->fragments[local].version, report->copies[local].version);
    uint64_t tokens = minus(report->tokens, work->members[m].fragments[local].retired);
    return (double)rounds > OVERDUE && report->step_tokens > 0 &&
           (double)tokens > OVERDUE * sy_steady_interval(work->claims->links) * (double)report->step_tokens;
}

static bool may_deliver(const struct sy_work *work, uint32_t m)
{
    const struct sy_member *member = &work->claims->roster->members[m];
    int64_t away_ns = work->shard->now_ns - DL_MAX(member->left_ns, work->shard->started_ns);
    return member->connected ||
           (sy_roster_may_return(work->claims->roster, m) && away_ns < sy_links_outage_ns(work->claims->links, m));
}

/* Tokens that a later round may still merge, summed over the fragments. While merging has stopped, none is in sight. */
static uint64_t pending_tokens(const struct sy_work *work, uint32_t m)
{
    if (work->shard->phase == SY_ENDED || work->stall->is_reported) {
        return 0;
    }
    if (!may_deliver(work, m)) {
        return tokens_left_behind(work, m);
    }
    uint64_t sum = 0;
    for (uint32_t i = 0; i < work->shard->fragment_count; i++) {
        const struct sy_fragment_work *fragment = &work->members[m].fragments[i];
        bool is_applied =
            work->claims->reports->members[m].copies[i].version >= sy_cycle_of(work->exchange, i, m)->merged_into;
        if (!sy_work_is_overdue(work, i, m)) {
            sum += minus(work->claims->members[m].tokens, fragment->retired + (is_applied ? 0 : fragment->last_merged));
        }
    }
    return sum;
}

/* A rejected learner's tokens do not count for the job (claims.h), but they are lost all the same. */
static uint64_t rejected_tokens(const struct sy_claims *claims, uint32_t m)
{
    const struct sy_member *member = &claims->roster->members[m];
    return member->used && member->role == DL_ROLE_LEARNER && sy_is_rejected(claims->roster, member)
               ? minus(claims->reports->members[m].tokens, claims->members[m].tokens)
               : 0;
}

void sy_work_of_member(const struct sy_work *work, uint32_t m, struct sy_member_view *view)
{
    const struct sy_claims *claims = work->claims;
    uint32_t count = work->shard->fragment_count;
    uint64_t tokens = claims->members[m].tokens, merged = 0;
    assert(count > 0);
    for (uint32_t i = 0; i < count; i++) {
        merged += work->members[m].fragments[i].merged;
    }
    view->pushes_merged = work->members[m].pushes_merged;
    view->tokens_merged = DL_MIN(merged / count, tokens);
    view->tokens_lost = minus(tokens, work->members[m].undone_tokens + (merged + pending_tokens(work, m)) / count);
    view->tokens_lost += rejected_tokens(claims, m);
}

uint64_t sy_work_lost(const struct sy_work *work)
{
    uint64_t kept = work->tokens_merged, rejected = 0;
    for (uint32_t m = 0; m < work->claims->roster->end; m++) {
        kept += pending_tokens(work, m);
        rejected += rejected_tokens(work->claims, m);
    }
    return minus(minus(work->claims->tokens, work->unrecorded_tokens), kept / work->shard->fragment_count) + rejected;
}
