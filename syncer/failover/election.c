/* Ranks the learners that reach a replacement syncer, and decides when enough of them have come (see election.h). */
#include "syncer/failover/election.h"

#include <math.h>

#include "common/mem.h"

#define GRACE_NS INT64_C(10000000000) /* For the other learners, once one of the job's own has brought weights. */
#define PATIENCE_TIMEOUTS 8
#define PATIENCE_MIN_SECONDS 20
#define PATIENCE_MAX_SECONDS 600
#define VERSION_MAX (UINT64_C(1) << 40) /* A learner that claims more must not exhaust the version numbers. */

int64_t sy_election_patience_ns(const struct dl_spec *spec)
{
    double seconds = PATIENCE_TIMEOUTS * spec->sync.timeout_seconds;
    return (int64_t)(fmin(fmax(seconds, PATIENCE_MIN_SECONDS), PATIENCE_MAX_SECONDS) * 1e9);
}

struct sy_offer sy_offer_of(const struct dl_spec *spec, const struct dl_wire_hello *hello, bool is_remote)
{
    struct sy_offer offer = {
        .nonce = hello->nonce, .learner = (uint32_t)DL_MAX(hello->learner, 0), .is_remote = is_remote};
    bool is_eligible = hello->role == DL_ROLE_LEARNER && !(is_remote && spec->sync.trust == DL_TRUST_OPEN);
    for (uint32_t i = 0; i < hello->fragment_count; i++) {
        uint64_t version = hello->fragments[i].version;
        is_eligible = is_eligible && version > 0 && version <= VERSION_MAX;
        offer.version_sum += version;
        offer.version_max = DL_MAX(offer.version_max, version);
    }
    if (!is_eligible) {
        offer.version_sum = offer.version_max = 0;
    }
    return offer;
}

void sy_election_init(struct sy_election *election, const struct dl_spec *spec, int64_t now_ns)
{
    *election = (struct sy_election){.spec = spec, .deadline_ns = now_ns + sy_election_patience_ns(spec)};
}

/* Nobody can check a learner's weights, so trust comes before recency. */
static int trust_of(const struct sy_election *election, const struct sy_offer *offer)
{
    bool is_owner = election->spec->sync.trust == DL_TRUST_OPEN && offer->learner == DL_OWNERS_LEARNER;
    return offer->version_sum == 0 ? 0 : offer->is_remote ? 1 : is_owner ? 3 : 2;
}

static bool is_own(const struct sy_offer *offer)
{
    return offer->version_sum > 0 && !offer->is_remote;
}

void sy_election_add(struct sy_election *election, int64_t now_ns, const struct sy_offer *offer)
{
    election->count += election->has_come[offer->learner] ? 0 : 1;
    election->has_come[offer->learner] = true;
    int lead = trust_of(election, offer) - trust_of(election, &election->winner);
    if (lead > 0 || (lead == 0 && offer->version_sum > election->winner.version_sum)) {
        election->winner = *offer;
    }
    if (is_own(offer)) {
        election->deadline_ns = DL_MIN(election->deadline_ns, now_ns + GRACE_NS);
    }
}

/* Remote learners alone cannot end it early: they could have agreed on an old record, from before a ban. */
bool sy_election_is_over(const struct sy_election *election, int64_t now_ns)
{
    bool is_complete = election->expected > 0 && election->count >= election->expected;
    return now_ns >= election->deadline_ns || (is_complete && is_own(&election->winner));
}

uint64_t sy_election_first_version(const struct sy_election *election, uint64_t recorded, uint32_t terms)
{
    return DL_MAX(recorded, election->winner.version_max) + (uint64_t)SY_FAILOVER_VERSION_GAP * DL_MAX(terms, 1u);
}
