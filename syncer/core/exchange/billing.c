/* Compares the zones of learners and shards (see billing.h). */
#include "syncer/core/exchange/billing.h"

#include <string.h>

void sy_billing_set_layout(struct sy_billing *billing, const struct dl_layout *layout, uint32_t shards)
{
    memset(billing->shard_elements, 0, sizeof billing->shard_elements);
    for (uint32_t p = 0; p < layout->fragment_count; p++) {
        billing->shard_elements[p % shards] += layout->fragments[p].padded_elements;
    }
}

/* A shard that the table omits is taken to be where this one is. */
static bool is_billed_by(const struct sy_billing *billing, const struct sy_roster *roster, uint32_t m, uint32_t shard)
{
    const struct sy_member *member = &roster->members[m];
    const struct dl_zones *zones = &roster->zones;
    uint8_t here = zones->shards[shard] != DL_ZONE_UNKNOWN ? zones->shards[shard] : zones->shards[roster->shard->index];
    uint8_t there = zones->learners[member->learner];
    bool is_told = here != DL_ZONE_UNKNOWN;
    const char *site = is_told ? dl_zones_name(zones, here) : billing->site;
    if (roster->is_remote[member->learner]) {
        return true;
    }
    if (is_told && there != DL_ZONE_UNKNOWN && (here != there || site[0] != 0)) {
        return here != there;
    }
    if (site == NULL || (is_told && site[0] == 0)) {
        return member->site[0] != 0 && billing->sites_differ;
    }
    return site[0] == 0 || strcmp(site, member->site) != 0;
}

bool sy_billing_covers(const struct sy_billing *billing, const struct sy_roster *roster, uint32_t m)
{
    return is_billed_by(billing, roster, m, roster->shard->index);
}

static bool sites_differ(const struct sy_roster *roster)
{
    const char *first = NULL;
    for (uint32_t m = 0; m < roster->end; m++) {
        const struct sy_member *member = &roster->members[m];
        if (sy_is_learner(member) && !roster->is_remote[member->learner] && member->site[0] != 0) {
            first = first != NULL ? first : member->site;
            if (strcmp(first, member->site) != 0) {
                return true;
            }
        }
    }
    return false;
}

/* Each shard's share is that of its billed bytes, so all billed shards arrive at the same interval. */
void sy_billing_update(struct sy_billing *billing, const struct sy_roster *roster)
{
    double own = 0, all = 0;
    billing->sites_differ = sites_differ(roster);
    billing->is_any_billed = false;
    for (uint32_t shard = 0; shard < roster->shard->spec->syncer.shards; shard++) {
        uint32_t billed = 0;
        for (uint32_t m = 0; m < roster->end; m++) {
            billed += sy_is_learner(&roster->members[m]) && is_billed_by(billing, roster, m, shard);
        }
        double weight = (double)billing->shard_elements[shard] * billed;
        own = shard == roster->shard->index ? weight : own;
        all += weight;
        billing->is_any_billed |= billed > 0;
    }
    billing->budget_share = all > 0 ? own / all : 0;
}
