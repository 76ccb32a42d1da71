/* Follows which learners hold the training state, and answers joiners that ask again (see peers_state.h). */
#include "syncer/core/members/peers_state.h"

#include <string.h>

#include "common/mem.h"

#define RETURN_TIMEOUTS 2 /* At the defaults, 30 s: three times a learner's longest pause between two connections. */
#define IDLE_TIMEOUTS 0.5
#define IDLE_STEPS 4

static const struct sy_member *member_of(const struct sy_peers *peers, uint32_t m)
{
    return &peers->exchange->roster->members[m];
}

static bool is_recent(const struct sy_peers *peers, int64_t since_ns)
{
    const struct sy_shard *shard = peers->exchange->shard;
    return shard->now_ns - since_ns < sy_ns(RETURN_TIMEOUTS * shard->spec->sync.timeout_seconds);
}

void sy_peers_confirm(struct sy_peers *peers, uint32_t m, struct dl_handover handover)
{
    struct sy_peer *peer = &peers->members[m];
    bool is_news = handover.moments != peer->handover.moments || handover.essential != peer->handover.essential;
    peer->handover = handover;
    if (is_news) {
        sy_queue_note(peers->exchange->shard->queue, false, "state confirmed learner=%u moments=%s training_state=%s",
                      member_of(peers, m)->learner, dl_origin_names[handover.moments],
                      dl_origin_names[handover.essential]);
    }
}

bool sy_peers_holds_state(const struct sy_peers *peers, uint32_t m)
{
    const struct sy_member *member = member_of(peers, m);
    uint8_t holding = peers->members[m].handover.holding;
    bool has_trained = member->trained || peers->exchange->reports->members[m].step > 0;
    return member->used && member->role == DL_ROLE_LEARNER &&
           (holding == DL_HOLDING_HAS || (holding == DL_HOLDING_UNKNOWN && has_trained));
}

/* A holder that has just gone may connect again, or be about to store its state. */
static bool is_expected(const struct sy_peers *peers, uint32_t m)
{
    const struct sy_roster *roster = peers->exchange->roster;
    if (is_recent(peers, member_of(peers, m)->left_ns)) {
        return !sy_roster_is_superseded(roster, m);
    }
    return is_recent(peers, roster->shard->started_ns) && sy_roster_may_return(roster, m);
}

/* Whether another learner within reach holds the state, or may. After a failover, those that are away are unknown. */
static bool is_held_elsewhere(const struct sy_peers *peers, uint32_t m)
{
    const struct sy_roster *roster = peers->exchange->roster;
    for (uint32_t k = 0; k < roster->end; k++) {
        if (k != m && sy_peers_holds_state(peers, k) && sy_peers_can_reach(peers, m, k) &&
            (member_of(peers, k)->connected || is_expected(peers, k))) {
            return true;
        }
    }
    return roster->shard->first_version != 0 && is_recent(peers, roster->shard->started_ns);
}

bool sy_peers_lacks_state(const struct sy_peers *peers, uint32_t m, bool has_job_trained)
{
    uint8_t holding = peers->members[m].handover.holding;
    return holding == DL_HOLDING_SEEKING ? has_job_trained : holding == DL_HOLDING_LACKS && is_held_elsewhere(peers, m);
}

bool sy_peers_may_donate(const struct sy_peers *peers, uint32_t m)
{
    uint8_t holding = peers->members[m].handover.holding;
    return holding == DL_HOLDING_LACKS ? !is_held_elsewhere(peers, m) : sy_peers_holds_state(peers, m);
}

bool sy_peers_is_idle(const struct sy_peers *peers, uint32_t m)
{
    const struct sy_shard *shard = peers->exchange->shard;
    const struct sy_report *report = &peers->exchange->reports->members[m];
    double seconds = fmax(IDLE_TIMEOUTS * shard->spec->sync.timeout_seconds, IDLE_STEPS * report->step_seconds);
    return sy_is_training(member_of(peers, m)) &&
           (sy_peers_is_paused(peers, m) || shard->now_ns - report->boundary_ns >= sy_ns(seconds));
}

/* A learner that is idle without a declared pause may be waiting for a round, and serves its state meanwhile. */
static void add_donors(const struct sy_peers *peers, uint32_t asker, bool is_idle, struct dl_wire_peers *out)
{
    uint32_t end = peers->exchange->roster->end;
    for (uint32_t k = 1; k < end && out->count < DL_WIRE_PEERS_MAX; k++) {
        uint32_t m = (asker + k) % end;
        if (sy_peers_can_serve(peers, asker, m) && !member_of(peers, m)->is_leaving &&
            sy_peers_is_idle(peers, m) == is_idle) {
            sy_peers_describe(peers, m, &out->peers[out->count++]);
        }
    }
}

/* Returns WAIT if a donor may serve later, and UNREACHABLE if donors remain that never will. */
static enum dl_outlook outlook_without_donor(const struct sy_peers *peers, uint32_t asker)
{
    bool has_mute_donor = false;
    for (uint32_t m = 0; m < peers->exchange->roster->end; m++) {
        if (m != asker && sy_is_learner(member_of(peers, m)) && sy_peers_can_reach(peers, asker, m) &&
            sy_peers_may_donate(peers, m)) {
            if (peers->members[m].address[0] != 0) {
                return DL_OUTLOOK_WAIT;
            }
            has_mute_donor = true;
        }
    }
    return has_mute_donor                    ? DL_OUTLOOK_UNREACHABLE
           : is_held_elsewhere(peers, asker) ? DL_OUTLOOK_WAIT
                                             : DL_OUTLOOK_NOBODY;
}

void sy_peers_answer(const struct sy_peers *peers, uint32_t asker, struct dl_wire_peers *out)
{
    memset(out, 0, sizeof *out);
    add_donors(peers, asker, false, out);
    out->outlook = (uint8_t)(out->count > 0 ? DL_OUTLOOK_READY : outlook_without_donor(peers, asker));
    if (out->count == 0) {
        add_donors(peers, asker, true, out);
    }
}
