/* Leases the learner ids of invitations, and chooses each machine's relay (id_leases.h). */
#include "syncer/core/members/id_leases.h"

#include <string.h>

/* A failure may have been a passing one, but each try costs the machine's learners a reconnect. */
#define RETRY_NS INT64_C(600000000000)
#define DOUBLINGS_MAX 5u

static bool is_taken(const struct sy_id_lease *lease, const struct sy_id_claim *claim, int64_t now_ns)
{
    /* A learner without a lease belongs to whoever renews its id, or else to an operator. */
    return lease->holder != claim->holder && (now_ns < lease->until_ns || (lease->is_connected && claim->first == 0));
}

/* Returns the first of the free ids, or 0. */
static uint32_t find_free(const struct sy_id_lease *leases, const struct dl_grant *grant,
                          const struct sy_id_claim *claim, int64_t now_ns)
{
    bool is_renewal = claim->first != 0;
    uint32_t run = 0;
    for (uint32_t id = is_renewal ? claim->first : grant->first; dl_grant_covers(grant, id); id++) {
        run = is_taken(&leases[id], claim, now_ns) || (leases[id].is_banned && !is_renewal) ? 0 : run + 1;
        if (run == claim->learners) {
            return id + 1 - run;
        }
        if (run == 0 && is_renewal) {
            break;
        }
    }
    return 0;
}

static bool has_failed(const struct sy_id_lease *asker, uint32_t id)
{
    return (asker->failed[id / 8] >> id % 8 & 1) != 0;
}

static void take_offer(struct sy_id_lease *leases, const struct dl_grant *grant, uint32_t id, const char *relay,
                       int64_t now_ns)
{
    struct sy_id_lease *lease = &leases[id];
    relay = relay[strspn(relay, DL_RELAY_OFFER_CHARACTERS)] == 0 ? relay : "";
    if (now_ns < lease->until_ns && strcmp(lease->relay, relay) == 0) {
        return;
    }
    *lease =
        (struct sy_id_lease){.offered_ns = now_ns, .is_connected = lease->is_connected, .is_banned = lease->is_banned};
    memcpy(lease->relay, relay, strlen(relay) + 1);
    for (uint32_t other = grant->first; dl_grant_covers(grant, other); other++) {
        leases[other].failed[id / 8] &= (uint8_t) ~(1u << id % 8);
    }
}

static void take_failure(struct sy_id_lease *leases, const struct dl_grant *grant, const struct sy_id_claim *claim,
                         int64_t now_ns)
{
    struct sy_id_lease *asker = &leases[claim->first];
    if (asker->retry_ns != 0 && now_ns >= asker->retry_ns) {
        memset(asker->failed, 0, sizeof asker->failed);
        asker->retry_ns = 0;
        asker->retries += asker->retries < DOUBLINGS_MAX;
    }
    for (uint32_t id = grant->first; claim->failed[0] != 0 && dl_grant_covers(grant, id); id++) {
        if (strcmp(leases[id].relay, claim->failed) == 0) {
            asker->failed[id / 8] |= (uint8_t)(1u << id % 8);
            asker->retry_ns = asker->retry_ns != 0 ? asker->retry_ns : now_ns + (RETRY_NS << asker->retries);
        }
    }
}

const char *sy_id_leases_relay(const struct sy_id_lease leases[DL_GRANT_IDS_MAX], const struct dl_grant *grant,
                               uint32_t asker, int64_t now_ns)
{
    const struct sy_id_lease *oldest = NULL;
    for (uint32_t id = grant->first; dl_grant_covers(grant, id); id++) {
        const struct sy_id_lease *lease = &leases[id];
        bool may_work = !dl_grant_covers(grant, asker) || !has_failed(&leases[asker], id);
        if (lease->relay[0] != 0 && now_ns < lease->until_ns && !lease->is_banned && may_work &&
            (oldest == NULL || lease->offered_ns < oldest->offered_ns)) {
            oldest = lease;
        }
    }
    return oldest != NULL ? oldest->relay : "";
}

enum dl_rc sy_id_leases_claim(struct sy_id_lease leases[DL_GRANT_IDS_MAX], const struct dl_grant *grant, uint32_t room,
                              int64_t now_ns, struct sy_id_claim *claim, struct dl_err *err)
{
    uint32_t in_job = 0, in_grant = 0;
    dl_relay_offer_decode(claim->relay);
    dl_relay_offer_decode(claim->failed);
    for (uint32_t id = 0; id < DL_GRANT_IDS_MAX; id++) {
        bool taken = is_taken(&leases[id], claim, now_ns);
        in_job += taken;
        in_grant += (taken || leases[id].is_banned) && dl_grant_covers(grant, id);
    }
    uint32_t first = claim->learners > 0 ? find_free(leases, grant, claim, now_ns) : grant->first;
    if (first == 0) {
        return dl_err_set(err, DL_EFULL,
                          "the invitation is full (%u of its %u learners are taken, %u more wanted): start fewer "
                          "learners, or ask the job's owner for a larger invitation",
                          in_grant, grant->learners, claim->learners);
    }
    if (claim->first == 0 && claim->learners > 0 && in_job + claim->learners > room) {
        return dl_err_set(err, DL_EFULL,
                          "the job is full (it has room for %u remote learners, and %u are there): ask its owner to "
                          "raise learners.max",
                          room, in_job);
    }
    for (uint32_t id = grant->first; dl_grant_covers(grant, id); id++) {
        if (id >= first && id < first + claim->learners) {
            take_offer(leases, grant, id, claim->relay, now_ns);
            leases[id].holder = claim->holder;
            leases[id].until_ns = now_ns + SY_ID_LEASE_NS;
        } else if (leases[id].holder == claim->holder) {
            leases[id] = (struct sy_id_lease){0};
        }
    }
    claim->first = first;
    if (claim->learners > 0) {
        take_failure(leases, grant, claim, now_ns);
    }
    return DL_OK;
}
