/* sy_site_relay: a site's relay, through which each update crosses the long link once (docs/sites.md, "The relay").
 *
 * Learners connect to it as they would to the gateway. Its TLS key is made from the invitation's token. It runs on
 * threads of its own, with all signals blocked, and writes no file. */
#ifndef DL_SYNCER_SITE_RELAY_H
#define DL_SYNCER_SITE_RELAY_H

#include <stdbool.h>
#include <stdint.h>

#include "common/err.h"

struct sy_site_relay; /* Opaque. */

struct sy_site_relay_options {
    const char *listen;    /* HOST:PORT, as sy_listen takes it. */
    bool is_plain;         /* No TLS, for loopback. Otherwise it accepts only TLS. */
    const char *endpoints; /* The job's shards, as in DILOCO_ENDPOINTS. */
    const char *token;
    const char *ca_file;      /* NULL: the system's authorities. */
    uint64_t cache_bytes_max; /* For all shards. Updates on their way to a learner may take twice this. */
};

DL_MUST_CHECK enum dl_rc sy_site_relay_start(const struct sy_site_relay_options *options, struct sy_site_relay **out,
                                             struct dl_err *err);
const char *sy_site_relay_address(const struct sy_site_relay *relay); /* HOST:PORT, with the real port. */
/* Returns whether the relay has closed a connection for an error since the last call, and one such error. */
bool sy_site_relay_take_failure(struct sy_site_relay *relay, struct dl_err *err);
/* Gives connections `drain_ns` to end, and cuts the rest. NULL is fine. */
void sy_site_relay_stop(struct sy_site_relay *relay, int64_t drain_ns);

#endif
