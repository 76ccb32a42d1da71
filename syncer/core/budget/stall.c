/* Compares each fragment's last merge with the tokens that were trained since (stall.h). */
#include "syncer/core/budget/stall.h"

#include <inttypes.h>
#include <stdio.h>

#include "common/mem.h"
#include "common/merged_share.h"

uint64_t sy_stall_unmerged_tokens(const struct sy_stall *stall, uint32_t local)
{
    return stall->target > 0 ? sy_minus(stall->target, stall->count->merged[local])
                             : sy_minus(stall->count->claims->tokens, stall->guard->fragments[local].merged_at_tokens);
}

uint64_t sy_stall_tolerance(const struct sy_stall *stall)
{
    return stall->tolerance > 0 ? stall->tolerance : sy_count_tolerance(stall->count);
}

bool sy_stall_is_overdue(const struct sy_stall *stall, uint32_t local)
{
    return sy_stall_unmerged_tokens(stall, local) > sy_stall_tolerance(stall);
}

static uint32_t stalest_fragment(const struct sy_stall *stall)
{
    uint32_t stalest = 0;
    for (uint32_t i = 1; i < stall->shard->fragment_count; i++) {
        stalest = sy_stall_unmerged_tokens(stall, i) > sy_stall_unmerged_tokens(stall, stalest) ? i : stalest;
    }
    return stalest;
}

static const char *cause_of(const struct sy_stall *stall)
{
    const struct sy_claims *claims = stall->count->claims;
    const char *delay = sy_rounds_delay(stall->count->exchange->rounds);
    uint32_t training = sy_roster_training(claims->roster);
    if (delay != NULL) {
        return delay;
    }
    if (stall->target > claims->tokens + sy_stall_tolerance(stall)) {
        return DL_WARNING_SHARD_WAS_DOWN "; raise the budget to train them again, or roll back";
    }
    if (training > 0 && !sy_roster_any_accepted(claims->roster)) {
        return "every learner's pushes are rejected; check the learners' logs for a diverged loss";
    }
    if (training < claims->roster->quorum) {
        return "fewer learners train than sync.quorum; add learners or lower the quorum";
    }
    return "its rounds do not complete; check the learners' links and the syncer's log";
}

void sy_stall_text(const struct sy_stall *stall, char *text, size_t size)
{
    if (stall->shard->phase == SY_ENDED && stall->shard->stop_result == DL_STOP_FAILED) {
        snprintf(text, size, "%s", stall->shard->stop_text); /* Learners have left since. */
        return;
    }
    uint32_t local = stalest_fragment(stall);
    uint64_t unmerged = sy_stall_unmerged_tokens(stall, local);
    snprintf(text, size, DL_WARNING_STALLED ": fragment %u lacks %" PRIu64 " of %" PRIu64 " tokens: %.170s",
             sy_fragment_index(stall->shard, local), unmerged, stall->count->merged[local] + unmerged, cause_of(stall));
}

static void report(struct sy_stall *stall)
{
    char text[DL_WIRE_TEXT_MAX];
    sy_stall_text(stall, text, sizeof text);
    sy_queue_note(stall->shard->queue, true, "%s", text);
    stall->is_reported = true;
}

/* A takeover has no record of the last merges, and after a rollback that record may lie in the future. */
void sy_stall_start(struct sy_stall *stall)
{
    uint64_t trained = stall->count->claims->tokens;
    stall->run_ns = stall->shard->now_ns;
    for (uint32_t i = 0; i < stall->shard->fragment_count; i++) {
        uint64_t *merged_at = &stall->guard->fragments[i].merged_at_tokens;
        bool is_trained = stall->shard->fragments[i].made_round > 0 || stall->shard->first_version != 0;
        *merged_at = *merged_at == 0 && is_trained ? trained : DL_MIN(*merged_at, trained);
    }
}

void sy_stall_set_target(struct sy_stall *stall, uint64_t tokens)
{
    uint64_t budget = stall->shard->spec->training.token_budget;
    stall->tolerance = sy_stall_tolerance(stall);
    stall->target = DL_MAX(stall->target, budget > 0 ? DL_MIN(tokens, budget) : tokens);
}

bool sy_stall_outlasts_budget(const struct sy_stall *stall, uint32_t local)
{
    uint64_t budget = stall->shard->spec->training.token_budget;
    uint64_t tokens = stall->count->merged[local] + sy_stall_unmerged_tokens(stall, local);
    return budget > 0 && sy_minus(tokens, stall->count->others->surplus) >= budget && sy_stall_is_overdue(stall, local);
}

/* The time does not run while no learner is there, nor while a slow link delivers the work. */
static void follow_outlasting(struct sy_stall *stall)
{
    const struct sy_rounds *rounds = stall->count->exchange->rounds;
    const struct sy_roster *roster = stall->count->claims->roster;
    uint64_t budget = stall->shard->spec->training.token_budget;
    bool is_delayed = sy_rounds_delay(rounds) != NULL, is_arriving = false;
    bool outlasts = is_delayed && budget > 0 && sy_count_job(stall->count) >= budget;
    for (uint32_t i = 0; i < stall->shard->fragment_count && stall->since_ns != 0; i++) {
        if (!sy_stall_outlasts_budget(stall, i)) {
            continue;
        }
        outlasts = true;
        for (uint32_t m = 0; m < roster->end; m++) {
            is_arriving = is_arriving || sy_answer_is_arriving(&rounds->at[i].answers[m]);
        }
    }
    if (!outlasts) {
        stall->outlasted_ns = 0;
    } else if (sy_roster_training(roster) > 0 && !is_arriving) {
        stall->outlasted_ns += stall->shard->now_ns - stall->run_ns;
    }
    stall->run_ns = stall->shard->now_ns;
}

bool sy_stall_is_hopeless(const struct sy_stall *stall)
{
    const struct dl_sync_spec *sync = &stall->shard->spec->sync;
    return stall->outlasted_ns >= sy_ns(sync->timeout_seconds + sync->finish_seconds);
}

void sy_stall_run(struct sy_stall *stall)
{
    follow_outlasting(stall);
    if (!sy_stall_is_overdue(stall, stalest_fragment(stall))) {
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

void sy_stall_merged(struct sy_stall *stall, uint32_t local)
{
    stall->outlasted_ns = sy_stall_is_overdue(stall, local) ? 0 : stall->outlasted_ns;
    stall->guard->fragments[local].merged_at_tokens = stall->count->claims->tokens;
}

bool sy_stall_spoils_result(struct sy_stall *stall, uint64_t rounds_merged)
{
    uint32_t local = stalest_fragment(stall);
    bool is_untrained = rounds_merged == 0 && sy_stall_unmerged_tokens(stall, local) > 0;
    bool lacks_work =
        stall->shard->stop_result == DL_STOP_SUCCEEDED && (is_untrained || sy_stall_is_overdue(stall, local));
    stall->is_reported = false;
    if (lacks_work || (stall->shard->stop_result == DL_STOP_FAILED && sy_stall_is_hopeless(stall))) {
        report(stall);
    }
    return stall->is_reported;
}
