/* The learners' credits of steps (pace.h). */
#include "syncer/core/rounds/pace.h"

#include "common/mem.h"

void sy_pace_advance(struct sy_pace *pace, uint32_t m, uint64_t steps)
{
    pace->members[m].steps += (int64_t)DL_MIN(steps, (uint64_t)UINT32_MAX);
}

void sy_pace_set_waiting(struct sy_pace *pace, uint32_t m, bool awaits_pull)
{
    pace->members[m].awaits_pull = awaits_pull;
}

void sy_pace_clear(struct sy_pace *pace, uint32_t m)
{
    pace->members[m] = (struct sy_credit){0};
}

void sy_pace_restart(struct sy_pace *pace)
{
    pace->index = 0;
}

/* H / F is rarely whole. Over F rounds the steps add up to exactly H. */
int64_t sy_pace_due_steps(const struct sy_pace *pace)
{
    uint64_t interval = pace->links->tuning.interval, count = pace->roster->shard->fragment_count;
    return (int64_t)((pace->index + 1) * interval / count - pace->index * interval / count);
}

static int64_t debt_limit(const struct sy_pace *pace)
{
    return DL_MAX(DL_MAX(sy_pace_due_steps(pace), (int64_t)pace->links->tuning.interval / 4), 1);
}

static bool have_credit(const struct sy_pace *pace, uint32_t need, int64_t steps)
{
    const struct sy_roster *roster = pace->roster;
    uint32_t count = 0;
    bool any_accepted = sy_roster_any_accepted(roster); /* A rejected learner does not set the others' pace. */
    bool lacks_mover = need > 0 && sy_idleness_has_mover(pace->idleness); /* Nor do idle learners by themselves. */
    for (uint32_t m = 0; m < roster->end && (count < need || lacks_mover); m++) {
        const struct sy_member *member = &roster->members[m];
        /* A learner may still wait for a pull when the tuner ends the waiting of warm-up. */
        bool waits = pace->members[m].awaits_pull && pace->links->tuning.overlaps_warmup;
        bool has_credit = (waits || pace->members[m].steps >= steps) && sy_is_training(member) &&
                          !(any_accepted && sy_is_rejected(roster, member));
        count += has_credit;
        lacks_mover = lacks_mover && !(has_credit && !sy_is_idle(pace->idleness, m));
    }
    return count >= need && !lacks_mover;
}

void sy_pace_forgive(struct sy_pace *pace)
{
    const struct sy_roster *roster = pace->roster;
    uint32_t need = DL_MIN(roster->quorum, sy_roster_training(roster));
    int64_t debt = 0, debt_max = debt_limit(pace) + pace->links->tuning.interval;
    while (debt < debt_max && !have_credit(pace, need, -debt)) {
        debt++;
    }
    for (uint32_t m = 0; m < roster->end; m++) {
        pace->members[m].steps += sy_is_training(&roster->members[m]) ? debt : 0;
    }
}

bool sy_pace_is_due(const struct sy_pace *pace, uint32_t need)
{
    return have_credit(pace, need, sy_pace_due_steps(pace));
}

void sy_pace_spend(struct sy_pace *pace)
{
    int64_t steps = sy_pace_due_steps(pace), debt_max = debt_limit(pace);
    for (uint32_t m = 0; m < pace->roster->end; m++) {
        struct sy_credit *credit = &pace->members[m];
        if (sy_is_training(&pace->roster->members[m])) {
            credit->steps = DL_MAX(credit->steps - steps, -debt_max);
            credit->awaits_pull = credit->awaits_pull && !pace->links->tuning.overlaps_warmup;
        }
    }
    pace->index = (pace->index + 1) % pace->roster->shard->fragment_count;
}

void sy_pace_cap(struct sy_pace *pace, bool is_behind)
{
    int64_t most = is_behind ? DL_MAX(sy_pace_due_steps(pace), 1) : (int64_t)pace->links->tuning.interval;
    for (uint32_t m = 0; m < pace->roster->end; m++) {
        pace->members[m].steps = DL_MIN(pace->members[m].steps, most);
    }
}
