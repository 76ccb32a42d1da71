/* sy_passage: runs one learner's connection to one shard through the relay: two legs, with a lane between them. */
#ifndef DL_SYNCER_SITE_PASSAGE_H
#define DL_SYNCER_SITE_PASSAGE_H

#include <pthread.h>

#include "syncer/site/leg.h"

struct sy_passage;

struct sy_site_shard {
    struct sy_route route;
    pthread_mutex_t lock; /* Guards the rest, and every call on a lane. */
    struct sy_cache cache;
    struct sy_gather gather;
    uint64_t changes_told; /* The cache's count when the passages were last woken. */
    LIST_HEAD(sy_passage_list, sy_passage) passages;
};

struct sy_site { /* What all passages share. */
    const char *token;
    SSL_CTX *tls; /* For learners; NULL: plain. */
    int cancel_fd;
    uint32_t shard_count;
    struct sy_site_shard *shards;
};

/* Serves an accepted socket until either side ends, and closes it. If the syncer cannot be reached, the learner gets
 * no answer: it then connects directly, and hears the reason first hand. Errors: those of sy_lane_receive. */
DL_MUST_CHECK enum dl_rc sy_passage_run(const struct sy_site *site, int fd, struct dl_err *err);

#endif
