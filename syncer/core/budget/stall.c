/* Compares each fragment's last merge with the job's token count (stall.h). The count at the last merge is stored with
 * the guard, so restarting a failed syncer does not turn the failure into success. */
#include "syncer/core/budget/stall.h"

#include <inttypes.h>
#include <stdio.h>

#include "common/mem.h"
#include "common/merged_share.h"

/* A fragment is overdue after OVERDUE_SHARE of the job's training so far, within these bounds in sync intervals. */
#define OVERDUE_SHARE 0.05
#define INTERVALS_MIN 8.0
#define INTERVALS_MAX 64.0
#define COUNTED_SHARE 0.9
#define COVERED_SHARE 0.1 /* A final merge must cover this share of an overdue fragment's steps. */
/* One learner stands in for all if it brings this share of the steps that the shard missed. */
#define SURVIVOR_SHARE 0.25

/* A shard that was down while learners trained and left has not counted their tokens. Small differences between the
 * shards' counts add up in a long job, so they only matter if this process has merged nothing. */
static bool has_missed_training(const struct sy_stall *stall)
{
    double least = (stall->has_merged ? COUNTED_SHARE : 1) * (double)stall->job_tokens;
    return (double)stall->claims->tokens + (double)stall->claims->forgone_tokens < least;
}

static uint64_t trained_tokens(const struct sy_stall *stall)
{
    uint64_t tokens = stall->finish_tokens > 0 ? stall->finish_tokens : stall->claims->tokens;
    /* A shard that has just returned may be told to finish before its learners have reported. */
    tokens = has_missed_training(stall) ? stall->job_tokens
                                        : DL_MAX(tokens, DL_MIN(stall->job_tokens, stall->claims->tokens));
    uint64_t budget = stall->shard->spec->training.token_budget;
    return budget > 0 ? DL_MIN(tokens, budget) : tokens;
}

static uint64_t unmerged_tokens(const struct sy_stall *stall, uint32_t local)
{
    uint64_t tokens = trained_tokens(stall);
    return tokens - DL_MIN(tokens, stall->guard->fragments[local].merged_at_tokens);
}

static double unmerged_steps(const struct sy_stall *stall, uint32_t local)
{
    return (double)unmerged_tokens(stall, local) * (double)sy_claims_job_step(stall->claims) /
           fmax((double)stall->claims->tokens, 1);
}

static bool is_overdue(const struct sy_stall *stall, uint32_t local)
{
    double interval = sy_steady_interval(stall->claims->links),
           share = OVERDUE_SHARE * (double)sy_claims_job_step(stall->claims);
    return unmerged_steps(stall, local) > fmin(fmax(share, INTERVALS_MIN * interval), INTERVALS_MAX * interval);
}

static bool lacks_steps(const struct sy_stall *stall, uint32_t local, uint32_t steps)
{
    return is_overdue(stall, local) && steps < COVERED_SHARE * unmerged_steps(stall, local);
}

static bool was_away(const struct sy_stall *stall)
{
    return !stall->has_merged ||
           stall->shard->now_ns - stall->merged_ns >= sy_ns(stall->shard->spec->sync.timeout_seconds);
}

static uint32_t stalest_fragment(const struct sy_stall *stall)
{
    const struct sy_guard_fragment *fragments = stall->guard->fragments;
    uint32_t stalest = 0;
    for (uint32_t i = 1; i < stall->shard->fragment_count; i++) {
        stalest = fragments[i].merged_at_tokens < fragments[stalest].merged_at_tokens ? i : stalest;
    }
    return stalest;
}

static const char *cause_of(const struct sy_stall *stall)
{
    uint32_t training = sy_roster_training(stall->claims->roster);
    if (has_missed_training(stall)) {
        return DL_WARNING_SHARD_WAS_DOWN "; roll back to a checkpoint, or raise the budget";
    }
    if (training > 0 && !sy_roster_any_accepted(stall->claims->roster)) {
        return "every learner's pushes are rejected; check the learners' logs for a diverged loss";
    }
    if (training < stall->claims->roster->quorum) {
        return "fewer learners train than sync.quorum; add learners or lower the quorum";
    }
    return "its rounds do not complete; check the learners' links and the syncer's log";
}

void sy_stall_text(const struct sy_stall *stall, char *text, size_t size)
{
    uint32_t local = stalest_fragment(stall);
    if (stall->shard->phase == SY_ENDED &&
        stall->shard->stop_result == DL_STOP_FAILED) { /* Learners have left since. */
        snprintf(text, size, "%s", stall->shard->stop_text);
        return;
    }
    snprintf(text, size, DL_WARNING_STALLED ": fragment %u lacks the last %" PRIu64 " of %" PRIu64 " tokens: %s",
             sy_fragment_index(stall->shard, local), unmerged_tokens(stall, local), trained_tokens(stall),
             cause_of(stall));
}

static void report(struct sy_stall *stall)
{
    char text[DL_WIRE_TEXT_MAX];
    sy_stall_text(stall, text, sizeof text);
    sy_queue_note(stall->shard->queue, true, "%s", text);
    stall->is_reported = true;
}

void sy_stall_start(struct sy_stall *stall)
{
    stall->start_tokens = stall->claims->tokens;
    stall->start_step = sy_claims_job_step(stall->claims);
    /* Older state and a takeover have no count, and after a rollback the count may lie in the future. */
    for (uint32_t i = 0; i < stall->shard->fragment_count; i++) {
        struct sy_guard_fragment *fragment = &stall->guard->fragments[i];
        bool is_trained = stall->shard->fragments[i].made_round > 0 || stall->shard->first_version != 0;
        bool is_unknown = fragment->merged_at_tokens == 0 && is_trained;
        fragment->merged_at_tokens =
            is_unknown ? stall->claims->tokens : DL_MIN(fragment->merged_at_tokens, stall->claims->tokens);
    }
}

void sy_stall_run(struct sy_stall *stall)
{
    if (stall->shard->finishing && stall->finish_tokens == 0) {
        stall->finish_tokens = stall->claims->tokens;
    }
    if (!is_overdue(stall, stalest_fragment(stall))) {
        if (stall->is_reported) {
            sy_queue_note(stall->shard->queue, false, "merging has resumed");
        }
        stall->since_ns = 0;
        stall->is_reported = false;
    } else if (stall->since_ns == 0) {
        stall->since_ns = stall->shard->now_ns;
    } else if (!stall->is_reported && !stall->shard->finishing && /* The last rounds may bring the work. */
               stall->shard->now_ns - stall->since_ns >= sy_ns(stall->shard->spec->sync.timeout_seconds)) {
        report(stall); /* Not at once: very short steps make a fragment overdue during every ordinary round. */
    }
}

void sy_stall_merged(struct sy_stall *stall, uint32_t local, uint32_t steps, bool was_spent)
{
    for (uint32_t i = 0; i < stall->shard->fragment_count && was_away(stall); i++) {
        stall->away_tokens = DL_MAX(stall->away_tokens, stall->guard->fragments[i].merged_at_tokens);
    }
    stall->first_merge_tokens = stall->has_merged ? stall->first_merge_tokens : stall->claims->tokens;
    stall->has_merged = true;
    stall->merged_ns = stall->shard->now_ns;
    stall->guard->fragments[local].longest_steps = DL_MAX(stall->guard->fragments[local].longest_steps, steps);
    /* If a failed job resumes with its budget spent, the few steps of new learners do not replace the lost ones. */
    if (!(was_spent && lacks_steps(stall, local, steps))) {
        stall->guard->fragments[local].merged_at_tokens = stall->claims->tokens;
    }
}

uint64_t sy_stall_accept_survivor(struct sy_stall *stall)
{
    uint64_t counted = stall->claims->tokens;
    if (!stall->has_merged || !has_missed_training(stall) || stall->start_tokens == 0) {
        return counted;
    }
    /* What this shard has merged as usual between its return and the job's end is no part of the outage. */
    double seen_tokens = fmax((double)stall->finish_tokens - (double)stall->first_merge_tokens, 0);
    double missed_steps = ((double)(stall->job_tokens - stall->start_tokens) - seen_tokens) *
                          (double)stall->start_step / (double)stall->start_tokens;
    for (uint32_t i = 0; i < stall->shard->fragment_count; i++) {
        if (stall->guard->fragments[i].longest_steps < SURVIVOR_SHARE * missed_steps) {
            return counted;
        }
    }
    for (uint32_t i = 0; i < stall->shard->fragment_count; i++) {
        uint64_t *merged_at = &stall->guard->fragments[i].merged_at_tokens;
        *merged_at += *merged_at > stall->start_tokens ? stall->job_tokens - counted : 0;
    }
    return stall->job_tokens;
}

bool sy_stall_awaits_work(const struct sy_stall *stall)
{
    const struct sy_roster *roster = stall->claims->roster;
    /* A syncer that was frozen counts the reports in its sockets, and only then finds that those are closed. */
    bool lacks_holders =
        roster->connected == 0
            ? stall->shard->stop_result == DL_STOP_SUCCEEDED
            : (double)stall->claims->tokens < COUNTED_SHARE * (double)stall->job_tokens && has_missed_training(stall);
    return sy_roster_learner_may_return(roster) && lacks_holders && is_overdue(stall, stalest_fragment(stall));
}

bool sy_stall_lacks_outage(const struct sy_stall *stall, uint32_t local)
{
    bool has_missed = was_away(stall) || stall->guard->fragments[local].merged_at_tokens <= stall->away_tokens;
    return has_missed && is_overdue(stall, local);
}

bool sy_stall_brings_work(const struct sy_stall *stall, uint32_t local, uint32_t steps)
{
    return sy_stall_lacks_outage(stall, local) && !lacks_steps(stall, local, steps);
}

bool sy_stall_is_behind(const struct sy_stall *stall)
{
    return was_away(stall) && is_overdue(stall, stalest_fragment(stall));
}

bool sy_stall_spoils_result(struct sy_stall *stall, uint64_t rounds_merged)
{
    uint32_t local = stalest_fragment(stall);
    bool is_untrained = rounds_merged == 0 && unmerged_tokens(stall, local) > 0;
    stall->is_reported = false;
    if (stall->shard->stop_result == DL_STOP_SUCCEEDED && (is_untrained || is_overdue(stall, local))) {
        report(stall);
    }
    return stall->is_reported;
}
