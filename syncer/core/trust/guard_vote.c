/* Records and counts the learners' votes on the norm of pushes (guard_vote.h). */
#include "syncer/core/trust/guard_vote.h"

#include <math.h>

#include "common/mem.h"
#include "syncer/merge/median.h"

#define BURST_DROP 0.5   /* A large push was a burst if the learner's next one is below this share of it. */
#define BURST_DECAY 0.99 /* Per push: bursts that do not recur are halved in 70 pushes. */
#define OUTLIERS_MAX 3   /* Consecutive outliers of a fragment that are never held against a learner. */

void sy_guard_update_electorate(struct sy_guard *guard, uint32_t present, int64_t now_ns, int64_t patience_ns)
{
    if (present < guard->electorate && guard->shrinks_ns == 0) {
        guard->shrinks_ns = now_ns + patience_ns;
    }
    if (present >= guard->electorate || now_ns >= guard->shrinks_ns) {
        guard->electorate = present;
        guard->shrinks_ns = 0;
    }
}

void sy_vote_cast(struct sy_guard *guard, uint32_t fragment, const struct sy_candidate *push)
{
    struct sy_guard_fragment *state = &guard->fragments[fragment];
    struct sy_guard_vote *vote = &state->votes[push->learner];
    bool was_burst = vote->is_large && push->norm < BURST_DROP * vote->norm;
    vote->burst = fmax(BURST_DECAY * vote->burst, was_burst ? vote->norm : 0);
    vote->norm = push->norm;
    vote->pace = push->norm / push->believed;
    vote->number = ++state->votes_cast;
    guard->voter_ids = DL_MAX(guard->voter_ids, push->learner + 1);
}

uint32_t sy_guard_count_present(const bool is_present[DL_SPEC_LEARNERS_MAX])
{
    uint32_t present = 0;
    for (uint32_t id = 0; id < DL_SPEC_LEARNERS_MAX; id++) {
        present += is_present[id] ? 1 : 0;
    }
    return present;
}

static uint32_t electorate_of(const struct sy_guard *guard, const bool *is_present)
{
    uint32_t present = sy_guard_count_present(is_present);
    return DL_MAX(present, guard->electorate);
}

/* The largest value that `voters` of the values reach. */
static double reached_by(uint32_t voters, double *values, uint32_t count)
{
    return sy_select(values, count, count - voters);
}

struct sy_vote_result sy_vote_count(const struct sy_guard *guard, uint32_t fragment, const bool *is_present)
{
    double norms[DL_SPEC_LEARNERS_MAX], paces[DL_SPEC_LEARNERS_MAX], bursts[DL_SPEC_LEARNERS_MAX];
    uint32_t count = 0, electorate = electorate_of(guard, is_present);
    uint32_t majority = electorate / 2 + 1, half = (electorate + 1) / 2;
    for (uint32_t id = 0; id < guard->voter_ids; id++) {
        const struct sy_guard_vote *vote = &guard->fragments[fragment].votes[id];
        if (is_present[id]) {
            norms[count] = vote->norm;
            paces[count] = vote->pace;
            bursts[count++] = vote->burst;
        }
    }
    if (count == 0 || count < majority) {
        return (struct sy_vote_result){0};
    }
    return (struct sy_vote_result){.norm = reached_by(majority, norms, count),
                                   .pace = reached_by(majority, paces, count),
                                   .burst = reached_by(majority, bursts, count),
                                   .half_norm = reached_by(half, norms, count),
                                   .half_pace = reached_by(half, paces, count)};
}

void sy_vote_classify(struct sy_guard *guard, uint32_t fragment, uint32_t learner, enum sy_norm_class norm_class)
{
    struct sy_guard_vote *vote = &guard->fragments[fragment].votes[learner];
    vote->is_large = norm_class != SY_NORM_NORMAL;
    if (norm_class != SY_NORM_OUTLIER) {
        vote->outliers = 0;
    } else if (vote->outliers <= OUTLIERS_MAX) {
        vote->outliers++;
        vote->suspect_since = vote->number;
    }
}

bool sy_vote_is_outvoted(const struct sy_guard *guard, uint32_t fragment, uint32_t learner, const bool *is_present)
{
    const struct sy_guard_vote *votes = guard->fragments[fragment].votes;
    if (votes[learner].outliers <= OUTLIERS_MAX) {
        return false;
    }
    uint32_t against = 0, affected = 0;
    for (uint32_t id = 0; id < guard->voter_ids; id++) {
        against += is_present[id] && !votes[id].is_large && votes[id].number > votes[learner].suspect_since ? 1 : 0;
    }
    for (uint32_t i = 0; i < guard->fragment_count; i++) {
        affected += guard->fragments[i].votes[learner].is_large ? 1 : 0;
    }
    return 2 * against >= electorate_of(guard, is_present) && 2 * affected > guard->fragment_count;
}
