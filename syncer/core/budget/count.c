/* Counts each fragment's merged and pending tokens (count.h). */
#include "syncer/core/budget/count.h"

#include <string.h>

#include "common/mem.h"

/* Twice what the slowest link that is planned for takes. */
#define OVERDUE_INTERVALS (2 * SY_SLOWEST_INTERVALS)
/* The tolerance is this share of the job's training so far, but from OVERDUE_INTERVALS to TOLERATED_INTERVALS_MAX. */
#define TOLERATED_SHARE 0.05
#define TOLERATED_INTERVALS_MAX 64.0

uint64_t sy_count_interval_tokens(const struct sy_count *count)
{
    double step_tokens = (double)count->claims->tokens / fmax((double)sy_claims_job_step(count->claims), 1);
    return (uint64_t)fmin(step_tokens * sy_steady_interval(count->claims->links), 1e16);
}

uint64_t sy_count_tolerance(const struct sy_count *count)
{
    double interval = (double)sy_count_interval_tokens(count), share = TOLERATED_SHARE * (double)count->claims->tokens;
    return (uint64_t)fmin(fmax(share, OVERDUE_INTERVALS * interval), TOLERATED_INTERVALS_MAX * interval);
}

uint64_t sy_count_held(const struct sy_count *count)
{
    uint64_t held = count->own, tolerance = sy_count_tolerance(count);
    for (uint32_t i = 0; i < count->shard->fragment_count; i++) {
        held = DL_MIN(held, count->merged[i] + tolerance);
    }
    return held;
}

/* --- pending work --- */

/* Rounds alone would blame a learner that is much slower than the others, and steps alone one that is much faster. */
bool sy_count_is_overdue(const struct sy_count *count, uint32_t local, uint32_t m)
{
    const struct sy_report *report = &count->claims->reports->members[m];
    uint64_t rounds = sy_minus(count->shard->fragments[local].version, report->copies[local].version);
    uint64_t tokens = sy_minus(report->tokens, count->members[m].fragments[local].settled);
    return (double)rounds > OVERDUE_INTERVALS && report->step_tokens > 0 &&
           (double)tokens > OVERDUE_INTERVALS * sy_steady_interval(count->claims->links) * (double)report->step_tokens;
}

static uint64_t pending_of(const struct sy_count *count, uint32_t local, uint32_t m)
{
    const struct sy_member *member = &count->claims->roster->members[m];
    const struct sy_report *report = &count->claims->reports->members[m];
    const struct sy_answer *answer = &count->exchange->rounds->at[local].answers[m];
    if (member->role != DL_ROLE_LEARNER || count->shard->phase == SY_ENDED || sy_is_idle(count->idleness, m)) {
        return 0;
    }
    if (!member->connected) {
        return sy_answer_has_push(answer) ? answer->push.facts.tokens : 0;
    }
    /* Work on a version from before this process may have been merged already. The next update settles that. */
    bool may_be_merged = report->copies[local].version < count->shard->fragments[local].floor;
    if (may_be_merged || sy_count_is_overdue(count, local, m)) {
        return 0;
    }
    return sy_minus(DL_MIN(report->tokens, count->claims->members[m].tokens),
                    count->members[m].fragments[local].settled);
}

static void recount(struct sy_count *count)
{
    uint64_t lowest = count->claims->tokens;
    for (uint32_t i = 0; i < count->shard->fragment_count; i++) {
        lowest = DL_MIN(lowest, count->merged[i] + count->pending[i]);
    }
    bool is_succeeding = count->shard->finishing && count->shard->stop_result == DL_STOP_SUCCEEDED;
    count->floor = is_succeeding ? DL_MAX(count->floor, count->own) : count->floor;
    count->own = DL_MAX(lowest, count->floor);
}

static void update_pending(struct sy_count *count, uint32_t m)
{
    struct sy_member_work *member = &count->members[m];
    member->has_pending = false;
    for (uint32_t i = 0; i < count->shard->fragment_count; i++) {
        uint64_t pending = pending_of(count, i, m);
        count->pending[i] += pending - member->fragments[i].pending;
        member->fragments[i].pending = pending;
        member->has_pending |= pending > 0;
    }
}

void sy_count_update(struct sy_count *count, uint32_t m)
{
    update_pending(count, m);
    recount(count);
}

void sy_count_update_all(struct sy_count *count)
{
    for (uint32_t m = 0; m < count->claims->roster->end; m++) {
        update_pending(count, m);
    }
    recount(count);
}

void sy_count_update_absent(struct sy_count *count)
{
    for (uint32_t m = 0; m < count->claims->roster->end; m++) {
        if (count->members[m].has_pending && !count->claims->roster->members[m].connected) {
            sy_count_update(count, m);
        }
    }
}

/* --- the start and the end --- */

/* A job that is extended after its success goes on from the count that it ended with. */
void sy_count_end(struct sy_count *count, bool has_succeeded)
{
    for (uint32_t i = 0; i < count->shard->fragment_count && has_succeeded; i++) {
        count->merged[i] = DL_MAX(count->merged[i], count->own);
    }
    count->floor = has_succeeded ? count->own : 0;
    sy_count_update_all(count);
}

void sy_count_restore(struct sy_count *count, const struct sy_core_totals *totals)
{
    uint64_t budget = count->shard->spec->training.token_budget;
    for (uint32_t i = 0; i < count->shard->fragment_count; i++) {
        count->merged[i] = totals->has_fragment_tokens ? totals->fragment_tokens[i] : totals->tokens;
    }
    count->tokens_merged = totals->tokens_merged;
    count->floor = budget > 0 && sy_minus(totals->tokens, count->others->surplus) >= budget ? totals->tokens : 0;
    recount(count);
}

void sy_count_deduct(struct sy_count *count, uint32_t local, uint64_t tokens)
{
    count->merged[local] = sy_minus(count->merged[local], tokens);
    count->floor = 0;
    recount(count);
}

/* The learners' shares are not stored. After a restart each one's is taken to be the job's. */
void sy_count_restore_member(struct sy_count *count, uint32_t m, uint64_t pushes_merged)
{
    uint32_t fragments = count->shard->fragment_count;
    double all = (double)count->claims->tokens;
    double share = all > 0 ? fmin((double)count->tokens_merged / fragments / all, 1) : 0;
    uint64_t merged = (uint64_t)(share * (double)count->claims->members[m].tokens);
    count->members[m].pushes_merged = pushes_merged;
    for (uint32_t i = 0; i < fragments; i++) {
        count->members[m].fragments[i] = (struct sy_fragment_work){.merged = merged, .settled = merged};
    }
}

/* --- what learners report --- */

void sy_count_assign(struct sy_count *count, uint32_t m, uint64_t undone_tokens)
{
    struct sy_fragment_work *fragments = count->members[m].fragments;
    for (uint32_t i = 0; i < count->shard->fragment_count; i++) {
        count->pending[i] -= fragments[i].pending;
        fragments[i] = (struct sy_fragment_work){.settled = undone_tokens};
    }
    count->members[m] = (struct sy_member_work){.undone_tokens = undone_tokens, .fragments = fragments};
}

void sy_count_unrecorded(struct sy_count *count, uint32_t m, uint64_t tokens)
{
    count->members[m].undone_tokens += tokens;
    count->unrecorded_tokens += tokens;
}

void sy_count_idle(struct sy_count *count, uint32_t m, bool is_idle, uint64_t tokens)
{
    count->members[m].undone_tokens += tokens;
    count->members[m].idle_tokens = is_idle ? count->members[m].idle_tokens + tokens : 0;
}

void sy_count_offline(struct sy_count *count, uint32_t m, uint64_t tokens)
{
    count->members[m].offline_tokens += tokens;
}

/* A learner holds a merged push until its update comes, so its report must not take the settled tokens back. */
static void settle(struct sy_count *count, uint32_t local, uint32_t m, uint64_t tokens)
{
    const struct sy_cycle *cycle = sy_cycle_of(count->exchange, local, m);
    uint64_t *settled = &count->members[m].fragments[local].settled;
    *settled = cycle->merged_into > 0 || cycle->must_reset ? DL_MAX(*settled, tokens) : tokens;
}

void sy_count_hello(struct sy_count *count, uint32_t m, const struct dl_wire_hello *hello)
{
    uint64_t known = DL_MAX(count->claims->reports->members[m].tokens, count->claims->members[m].tokens);
    for (const struct dl_wire_fragment *one = hello->fragments; one < hello->fragments + hello->fragment_count; one++) {
        uint32_t local = sy_fragment_local(count->shard, one->fragment);
        if (local == UINT32_MAX) {
            continue;
        }
        settle(count, local, m, sy_minus(hello->tokens, one->tokens));
        /* A takeover continues from the learners' weights, which hold what the lost syncer merged after its record. */
        if (count->shard->first_version != 0) {
            count->merged[local] += sy_minus(sy_minus(hello->tokens, known), one->tokens);
        }
    }
}

/* A job that lets updates overwrite has chosen to give up the steps that overlap with a round, so those count. The
 * work of a learner that takes no part in rounds does not, and neither does that of a stall. */
static bool is_overlap(const struct sy_count *count, uint32_t local, uint32_t m, uint64_t overwritten_tokens)
{
    const struct sy_member *member = &count->claims->roster->members[m];
    const struct sy_cycle *cycle = sy_cycle_of(count->exchange, local, m);
    uint64_t missed = sy_minus(count->shard->fragments[local].version, DL_MAX(cycle->merged_into, cycle->floor));
    return !sy_is_adaptive(member) && !sy_is_rejected(count->claims->roster, member) &&
           !sy_is_idle(count->idleness, m) && (double)missed <= OVERDUE_INTERVALS &&
           overwritten_tokens <= sy_count_tolerance(count);
}

void sy_count_meta(struct sy_count *count, uint32_t m, const struct dl_wire_meta *meta)
{
    for (const struct dl_wire_fragment *one = meta->fragments; one < meta->fragments + meta->fragment_count; one++) {
        uint32_t local = sy_fragment_local(count->shard, one->fragment);
        if (local == UINT32_MAX) {
            continue;
        }
        uint64_t settled = sy_minus(meta->tokens, one->tokens);
        uint64_t overwritten = sy_minus(settled, count->members[m].fragments[local].settled);
        count->merged[local] += overwritten > 0 && is_overlap(count, local, m, overwritten) ? overwritten : 0;
        settle(count, local, m, settled);
    }
}

void sy_count_merged(struct sy_count *count, uint32_t local, const struct sy_participant *who)
{
    struct sy_member_work *member = &count->members[who->member];
    count->tokens_merged += who->merged_tokens;
    member->pushes_merged++;
    member->fragments[local].merged += who->merged_tokens;
    count->merged[local] += who->counted_tokens;
    member->fragments[local].settled += who->is_overwritten ? 0 : who->facts.tokens;
}
