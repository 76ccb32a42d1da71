/* Ranks the peers that can serve a joiner (peers.h). */
#include "syncer/core/members/peers.h"

#include <inttypes.h>
#include <string.h>

#include "common/mem.h"
#include "syncer/core/members/peers_state.h"

#define STALE_SHARE 0.5 /* A learner that was silent for this share of sync.timeoutSeconds may be gone. */
#define UNFIT UINT32_MAX

/* Sites accept no connections from outside, so trying a peer in another one would only run into a timeout. */
bool sy_peers_can_reach(const struct sy_peers *peers, uint32_t asker, uint32_t m)
{
    const struct sy_roster *roster = peers->exchange->roster;
    const struct sy_member *from = &roster->members[asker], *to = &roster->members[m];
    bool is_remote = roster->is_remote[from->learner];
    return is_remote == roster->is_remote[to->learner] && (!is_remote || strcmp(to->site, from->site) == 0);
}

void sy_peers_heartbeat(struct sy_peers *peers, uint32_t m, const struct dl_wire_heartbeat *heartbeat)
{
    peers->members[m].is_paused = heartbeat->is_paused != 0;
    peers->members[m].paused_step = heartbeat->step;
    sy_peers_confirm(peers, m, heartbeat->handover);
    if (heartbeat->asks_peers != 0 && sy_is_learner(&peers->exchange->roster->members[m])) {
        sy_queue_add(peers->exchange->shard->queue, &(struct sy_queued){.type = SY_ACT_PEERS, .member = m, .flags = 1});
    }
}

bool sy_peers_is_paused(const struct sy_peers *peers, uint32_t m)
{
    return peers->members[m].is_paused && peers->exchange->reports->members[m].step <= peers->members[m].paused_step;
}

bool sy_peers_can_serve(const struct sy_peers *peers, uint32_t asker, uint32_t m)
{
    const struct sy_shard *shard = peers->exchange->shard;
    const struct sy_member *member = &peers->exchange->roster->members[m];
    return sy_is_training(member) && peers->members[m].address[0] != 0 && !sy_peers_is_paused(peers, m) &&
           shard->now_ns - member->heard_ns < sy_ns(shard->spec->sync.timeout_seconds * STALE_SHARE) &&
           sy_peers_can_reach(peers, asker, m) && sy_peers_may_donate(peers, m);
}

/* The fragments whose newest version a peer has yet to apply, or UNFIT. */
static uint32_t lag_of(const struct sy_peers *peers, uint32_t m, uint32_t asker)
{
    const struct sy_exchange *exchange = peers->exchange;
    const struct sy_shard *shard = exchange->shard;
    if (!sy_peers_can_serve(peers, asker, m)) {
        return UNFIT;
    }
    uint32_t lag = 0;
    for (uint32_t i = 0; i < shard->fragment_count; i++) {
        uint64_t current = shard->fragments[i].version, theirs = exchange->reports->members[m].copies[i].version;
        if (theirs == 0 || theirs > current || !sy_rules_of(exchange, m)->is_up_to_date(exchange, i, m)) {
            return UNFIT;
        }
        lag += theirs < current;
    }
    return lag;
}

void sy_peers_describe(const struct sy_peers *peers, uint32_t m, struct dl_wire_peer *peer)
{
    const struct sy_member *member = &peers->exchange->roster->members[m];
    double step_seconds = fmax(peers->exchange->reports->members[m].step_seconds, 0);
    *peer = (struct dl_wire_peer){
        .learner = member->learner, .nonce = member->nonce, .step_ms = (uint32_t)fmin(step_seconds * 1e3, UINT32_MAX)};
    memcpy(peer->uid, member->uid, sizeof peer->uid);
    memcpy(peer->serve, peers->members[m].address, sizeof peer->serve);
    memcpy(peer->fingerprint, peers->members[m].fingerprint, sizeof peer->fingerprint);
}

/* Those that lag least come first. Among equals, each asker begins with another one. */
void sy_peers_list(const struct sy_peers *peers, uint32_t asker, struct dl_wire_peers *out)
{
    const struct sy_shard *shard = peers->exchange->shard;
    uint32_t lags[DL_WIRE_PEERS_MAX], end = peers->exchange->roster->end;
    bool is_running = sy_shard_is_seeded(shard) && shard->phase != SY_ENDED;
    memset(out, 0, sizeof *out);
    for (uint32_t k = 1; k < end && is_running; k++) {
        uint32_t m = (asker + k) % end, lag = lag_of(peers, m, asker), at = out->count;
        while (at > 0 && lags[at - 1] > lag) {
            at--;
        }
        if (lag == UNFIT || at == DL_WIRE_PEERS_MAX) {
            continue;
        }
        uint32_t last = DL_MIN((uint32_t)out->count, DL_WIRE_PEERS_MAX - 1u);
        for (uint32_t i = last; i > at; i--) {
            lags[i] = lags[i - 1];
            out->peers[i] = out->peers[i - 1];
        }
        out->count = (uint8_t)(last + 1);
        lags[at] = lag;
        sy_peers_describe(peers, m, &out->peers[at]);
    }
}

bool sy_peers_offer(struct sy_peers *peers, uint32_t m, const struct dl_wire_hello *hello)
{
    struct sy_peer *peer = &peers->members[m];
    struct dl_wire_peers list = {0};
    peer->is_paused = false;
    sy_peers_confirm(peers, m, hello->handover);
    memcpy(peer->address, hello->serve, sizeof peer->address - 1);
    memcpy(peer->fingerprint, hello->serve_fingerprint, sizeof peer->fingerprint - 1);
    if (hello->recover != 0 && hello->role == DL_ROLE_LEARNER) {
        sy_queue_add(peers->exchange->shard->queue, &(struct sy_queued){.type = SY_ACT_PEERS, .member = m});
        sy_peers_list(peers, m, &list);
    }
    return list.count > 0;
}

bool sy_peers_recovered(struct sy_peers *peers, uint32_t m, const struct dl_wire_recovered *recovered)
{
    struct sy_peer *peer = &peers->members[m];
    if (peer->recovered) {
        return false;
    }
    peer->recovered = true;
    peer->recovered_from = recovered->learner;
    peers->recoveries++;
    sy_queue_note(peers->exchange->shard->queue, false,
                  "state taken over learner=%u from=%u peer_step=%" PRIu64 " bytes=%" PRIu64 " seconds=%.2f%s",
                  peers->exchange->roster->members[m].learner, recovered->learner, recovered->step, recovered->bytes,
                  sy_seconds((int64_t)recovered->ns), recovered->has_skipped != 0 ? " moments=skipped" : "");
    return true;
}
