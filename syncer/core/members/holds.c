/* Holds a joiner's fragments back, and sends them when it asks for them or its time is up (holds.h). */
#include "syncer/core/members/holds.h"

#include "common/mem.h"

/* Holds last for this share of sync.joinTimeoutSeconds, so a joiner that waits in vain gets its fragments before it
 * gives up. One that is still copying then only receives the updates that every learner does. */
#define JOIN_TIMEOUT_SHARE 0.5

static void move(struct sy_member_holds *member, uint32_t local, enum sy_hold_state to)
{
    member->count -= member->fragments[local] != SY_HOLD_NONE;
    member->count += to != SY_HOLD_NONE;
    member->fragments[local] = (uint8_t)to;
}

static bool is_missing(const struct sy_holds *holds, uint32_t local, uint32_t m)
{
    return holds->exchange->reports->members[m].copies[local].version == 0;
}

static void release(struct sy_holds *holds, uint32_t local, uint32_t m)
{
    move(&holds->members[m], local, SY_HOLD_NONE);
    sy_update_send(holds->exchange, local, m);
}

void sy_holds_assign(struct sy_holds *holds, uint32_t m)
{
    holds->members[m] = (struct sy_member_holds){0};
}

/* A learner sends no HELD for a fragment that it has, so such a fragment must not be held. */
void sy_holds_hello(struct sy_holds *holds, uint32_t m, bool has_peers)
{
    const struct sy_shard *shard = holds->exchange->shard;
    struct sy_member_holds *member = &holds->members[m];
    if (has_peers && member->until_ns == 0) {
        member->until_ns = shard->now_ns + sy_ns(shard->spec->sync.join_timeout_seconds * JOIN_TIMEOUT_SHARE);
    }
    bool may_hold = has_peers && shard->now_ns < member->until_ns;
    for (uint32_t i = 0; i < shard->fragment_count; i++) {
        move(member, i, may_hold && is_missing(holds, i, m) ? SY_HOLD_UNTOLD : SY_HOLD_NONE);
    }
}

void sy_holds_committed(struct sy_holds *holds, uint32_t local)
{
    for (uint32_t m = 0; m < holds->exchange->roster->end; m++) {
        if (holds->members[m].fragments[local] == SY_HOLD_CLAIMED) {
            move(&holds->members[m], local, SY_HOLD_NONE);
        }
    }
}

bool sy_holds_told(struct sy_holds *holds, uint32_t local, uint32_t m, bool same)
{
    if (same) {
        sy_cycle_step(sy_cycle_of(holds->exchange, local, m), SY_CYCLE_ON_HELD,
                      holds->exchange->shard->fragments[local].version);
    }
    if (holds->members[m].fragments[local] == SY_HOLD_NONE) {
        return false; /* The fragment was sent, or is on its way. */
    }
    if (same) {
        move(&holds->members[m], local, SY_HOLD_CLAIMED);
    } else {
        release(holds, local, m);
    }
    return true;
}

void sy_holds_recovered(struct sy_holds *holds, uint32_t m)
{
    for (uint32_t i = 0; i < holds->exchange->shard->fragment_count; i++) {
        if (sy_holds_back(holds, i, m)) {
            release(holds, i, m);
        }
    }
}

static bool has_holds(const struct sy_holds *holds, uint32_t m)
{
    return holds->members[m].count > 0 && holds->exchange->roster->members[m].connected;
}

void sy_holds_run(struct sy_holds *holds)
{
    const struct sy_shard *shard = holds->exchange->shard;
    for (uint32_t m = 0; m < holds->exchange->roster->end; m++) {
        struct sy_member_holds *member = &holds->members[m];
        if (!has_holds(holds, m) || shard->now_ns < member->until_ns) {
            continue;
        }
        uint32_t sent = 0;
        for (uint32_t i = 0; i < shard->fragment_count; i++) {
            if (sy_holds_back(holds, i, m) || (member->fragments[i] == SY_HOLD_CLAIMED && is_missing(holds, i, m))) {
                release(holds, i, m);
                sent++;
            }
            move(member, i, SY_HOLD_NONE);
        }
        if (sent > 0) {
            sy_queue_note(shard->queue, false,
                          "sending the fragments that a joiner has not taken from a peer learner=%u fragments=%u",
                          holds->exchange->roster->members[m].learner, sent);
        }
    }
}

int64_t sy_holds_deadline(const struct sy_holds *holds)
{
    int64_t deadline_ns = INT64_MAX;
    for (uint32_t m = 0; m < holds->exchange->roster->end; m++) {
        deadline_ns = has_holds(holds, m) ? DL_MIN(deadline_ns, holds->members[m].until_ns) : deadline_ns;
    }
    return deadline_ns;
}
