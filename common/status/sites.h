/* dl_sites: a job's learners, links and traffic by site: the array `sites` of /status and /history. Pure. */
#ifndef DL_COMMON_SITE_STATUS_H
#define DL_COMMON_SITE_STATUS_H

#include "common/text/record.h"

#define DL_SITES_MAX 512

struct dl_site {
    char name[64];
    uint32_t invited; /* The learners that its active invitations allow. */
    uint32_t connected;
    bool is_remote;
    double up_bytes_per_second, down_bytes_per_second, rtt_seconds; /* Its slowest link; 0: not measured. */
    uint64_t bytes_in, bytes_out;                                   /* From and to the site. */
    double bytes_per_hour;        /* Both directions, over the last 10 to 20 minutes. */
    double billed_bytes_per_hour; /* The part of that which crosses zones or sites. */
    double copies;                /* How often each push or update crosses its link; 0: not measured. */
    double tokens_merged, tokens_lost;
    uint32_t shards; /* How many shards dl_sites_combine has added. */
};

struct dl_sites { /* Zeroed: empty. The owner frees `items`. */
    uint32_t count;
    struct dl_site *items;
};

/* Each returns false without memory. Sites beyond DL_SITES_MAX are left out. */
bool dl_sites_add(struct dl_sites *sites, const struct dl_site *part);       /* Adds a learner or an invitation. */
bool dl_sites_combine(struct dl_sites *sites, const struct dl_sites *shard); /* Adds another shard's view. */

/* The bytes an hour that cross zones or sites, with or without those of invited sites. */
double dl_sites_billed(const struct dl_sites *sites, bool with_remote);

extern const struct dl_record_field dl_site_record;

#endif
