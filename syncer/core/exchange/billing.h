/* sy_billing: whose traffic crosses zones or sites, and this shard's share of sync.trafficBudget.
 *
 * The operator's table (common/zones.h) counts first, and then the sites that the processes report. Where there are
 * zones, an unknown one counts as another. Where there are none, as on one machine, learners are billed once their
 * sites differ. Invited learners always are. */
#ifndef DL_SYNCER_CORE_BILLING_H
#define DL_SYNCER_CORE_BILLING_H

#include "syncer/core/members/roster.h"

struct sy_billing {
    const char *site; /* The syncer's own zone. Empty: unknown. NULL: there are no zones. */
    uint64_t shard_elements[DL_SPEC_SHARDS_MAX];
    bool sites_differ;  /* Among the job's own learners. */
    bool is_any_billed; /* On some shard. */
    double budget_share;
};

void sy_billing_set_layout(struct sy_billing *billing, const struct dl_layout *layout, uint32_t shards);
/* Call when the members or their zones have changed. */
void sy_billing_update(struct sy_billing *billing, const struct sy_roster *roster);
bool sy_billing_covers(const struct sy_billing *billing, const struct sy_roster *roster, uint32_t m);

#endif
