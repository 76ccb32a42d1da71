/* sy_sites: the remote sites of this shard: their invitations, which are kept in the state folder, their leases of
 * learner ids, and their figures. Network thread only. */
#ifndef SY_SERVER_SITES_H
#define SY_SERVER_SITES_H

#include "common/status/sites.h"
#include "common/wire/wire.h"
#include "syncer/core/members/id_leases.h"

#define SY_INVITATIONS_PATH "/invitations" /* GET with ?order=, on both ports. */

struct sy_server;

DL_MUST_CHECK enum dl_rc sy_sites_open(struct sy_server *server, struct dl_err *err);
void sy_sites_close(struct sy_server *server);
const struct dl_grants *sy_sites_grants(const struct sy_server *server);
bool sy_sites_is_vouched(const struct sy_server *server, const struct dl_credential *credential);

/* Carries out a verified order. Connections of a revoked invitation end at their next tick. */
void sy_sites_order(struct sy_server *server, const struct dl_grant *grant);
uint64_t sy_sites_orders(const struct sy_server *server); /* How many this process has carried out. */
/* The response to orders: the grants, the shared manifest and the last error. The caller frees it. NULL: no memory. */
char *sy_sites_invitations_json(const struct sy_server *server);

/* Handles a site's request for the status or for learner ids. Holder 0 claims nothing. */
DL_MUST_CHECK enum dl_rc sy_sites_poll(struct sy_server *server, const struct dl_grant *grant,
                                       struct sy_id_claim *claim, struct dl_err *err);
/* Returns a warning about a connected site, or "": its invitation expires soon, its pushes are refused for their
 * direction, or its code is not the owner's. */
const char *sy_sites_warning(const struct sy_server *server, char out[DL_WIRE_TEXT_MAX]);
/* The same for a site whose learners do not share their transfers, which is less urgent. */
const char *sy_sites_traffic_warning(const struct sy_server *server, char out[DL_WIRE_TEXT_MAX]);
uint32_t sy_sites_connected(const struct sy_server *server); /* Remote learners. */
void sy_sites_tick(struct sy_server *server);                /* Samples the traffic counters, for their rates. */
/* Whether a remote site still has to learn that the job has ended. */
bool sy_sites_await_end(const struct sy_server *server);

/* Returns one row per site, and none for a job without sites. The caller frees `items`. */
struct dl_sites sy_sites_rows(const struct sy_server *server);

/* Takes the text of a status, and returns it with the relay for the machine whose first id is `asker`. */
char *sy_sites_name_relay(const struct sy_server *server, const struct dl_grant *grant, uint32_t asker, char *status);

#endif
