/* The leases of the job's data that this learner holds. Owns link->data. */
#ifndef DL_WORKER_LINK_CORE_LEASE_H
#define DL_WORKER_LINK_CORE_LEASE_H

#include "worker/link/core/state.h"

void wk_lease_welcomed(struct wk_link *link);
void wk_lease_boundary(struct wk_link *link);
bool wk_lease_send(struct wk_link *link, int64_t now_ns, uint32_t shard, struct dl_wire_message *out);
void wk_lease_report(const struct wk_link *link, uint32_t shard, struct dl_wire_meta *meta);
bool wk_lease_is_stopped(const struct wk_link *link); /* Its next data must wait until others have finished a pass. */
void wk_lease_received(struct wk_link *link, int64_t now_ns, const struct dl_wire_lease *lease);
/* Others have this learner's data by now. */
void wk_lease_lost(struct wk_link *link);
/* Whether a joined learner waits for its first lease, and until when at most. */
bool wk_lease_awaited(struct wk_link *link, int64_t now_ns, int64_t *until_ns);
int64_t wk_lease_deadline(const struct wk_link *link);
const char *wk_lease_check(const struct wk_link *link);

#endif
