/* sy_site_connection: one learner's connection to one shard through the relay: two WebSockets and a forwarder. */
#ifndef DL_SYNCER_SITE_CONNECTION_H
#define DL_SYNCER_SITE_CONNECTION_H

#include <pthread.h>

#include "syncer/site/upstream.h"

struct sy_site_connection;

struct sy_site_shard {
    struct sy_route route;
    struct sy_upstream *upstream; /* NULL: this relay always serves the shard itself. */
    pthread_mutex_t lock;         /* Guards the rest, and every call on a forwarder. */
    struct sy_cache cache;
    struct sy_gather gather;
    uint64_t changes_told; /* The cache's count when the connections were last woken. */
    LIST_HEAD(sy_site_connection_list, sy_site_connection) connections;
};

struct sy_site { /* What all connections share. */
    const char *token;
    int cancel_fd;
    uint32_t shard_count;
    struct sy_site_shard *shards;
};

struct sy_site_client {
    int fd;
    SSL_CTX *tls;  /* NULL: plain. */
    bool is_relay; /* It has been passed on once, and is not again. */
};

/* Serves an accepted socket until either side ends, and closes it. If the syncer cannot be reached, the learner gets
 * no answer: it then connects directly, and hears the reason first hand. Errors: those of sy_forwarder_receive. */
DL_MUST_CHECK enum dl_rc sy_site_connection_run(const struct sy_site *site, struct sy_site_client client,
                                                struct dl_err *err);

#endif
