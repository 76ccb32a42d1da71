/* sy_upstream: another relay of the same site, to which this one passes its learners' connections unchanged.
 *
 * So learners keep one address while the site's relay moves between machines, or is split over several pods. A thread
 * probes the other relay. While that cannot be reached, this relay serves its learners itself. Any thread. */
#ifndef DL_SYNCER_SITE_UPSTREAM_H
#define DL_SYNCER_SITE_UPSTREAM_H

#include "syncer/site/websocket.h"

#define SY_UPSTREAM_OPEN_NS (4 * DL_NS_PER_SECOND) /* The rest of a learner's patience is for the way to the job. */

struct sy_upstream; /* Opaque. */

/* `token` and `tls` are borrowed. `cancel_fd` ends a probe once it is readable. */
DL_MUST_CHECK enum dl_rc sy_upstream_new(const char *token, SSL_CTX *tls, int cancel_fd, struct sy_upstream **out,
                                         struct dl_err *err);
void sy_upstream_free(struct sy_upstream *upstream);                                 /* NULL is fine. */
void sy_upstream_set(struct sy_upstream *upstream, const struct dl_endpoint *relay); /* NULL: there is none. */

/* Waits for the first probe of a new address. Returns 0 if a connection is to go to the job. Otherwise it sets `route`
 * but for its path, and returns a number for that choice. */
uint64_t sy_upstream_choose(struct sy_upstream *upstream, struct sy_route *route);
void sy_upstream_on_failure(struct sy_upstream *upstream,
                            uint64_t choice); /* The job answers, but that relay did not. */
bool sy_upstream_is_failing(struct sy_upstream *upstream);
bool sy_upstream_has_moved(const struct sy_upstream *upstream,
                           uint64_t choice); /* The connection should be made anew. */

#endif
