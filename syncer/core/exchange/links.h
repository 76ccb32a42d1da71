/* sy_links: the measurements of each learner's link, and the plans that the tuner (tuner.h) derives from them. */
#ifndef DL_SYNCER_CORE_LINKS_H
#define DL_SYNCER_CORE_LINKS_H

#include "common/wire/meter.h"
#include "syncer/core/exchange/billing.h"
#include "syncer/core/exchange/load.h"
#include "syncer/core/members/reports.h"

struct sy_share { /* The part of a learner's recent transfers in one direction that crossed the link for it. */
    double transfers, crossed; /* Both decay with each transfer. */
};

struct sy_relay_link {            /* What is known of the relay that a learner connects through. */
    uint64_t key;                 /* Equal for the learners of one relay. */
    double down_bytes_per_second; /* As the relay measures it for all of them; 0: it has not said. */
    int64_t overloaded_ns;        /* Since when that link cannot carry the update stream; 0: it can. */
    bool lacks_memory;
    struct sy_share pushes, updates;
};

struct sy_member_link {
    struct sy_relay_link relay;
    struct dl_meter up;
    struct sy_link measured; /* What `plan` is based on. */
    struct sy_link_plan plan;
    int64_t warning_ns; /* When the log may warn about this link again. */
};

struct sy_links {
    const struct sy_shard *shard;
    const struct sy_roster *roster;
    const struct sy_reports *reports;
    struct sy_billing billing;
    bool is_billed; /* The traffic of some learner is. */
    struct sy_member_link *members;
    struct sy_tuning tuning;
    struct sy_workload work;
    struct sy_load load;
    struct sy_link *inputs; /* learners.max each: the tuner's input and output. */
    struct sy_link_plan *outputs;
    uint64_t mirrors_fit, mirrors_max; /* How many fit into memory, and how many any slow link may have. */
    double speedup;                    /* How many steps set the pace while the median learner takes one. */
    int64_t retune_ns;                 /* When the tuner runs next. */
};

/* The interval in force, disregarding warm-up. */
static inline uint32_t sy_steady_interval(const struct sy_links *links)
{
    uint32_t interval = links->shard->spec->sync.interval;
    return links->tuning.interval > interval ? links->tuning.interval : interval;
}

void sy_links_set_layout(struct sy_links *links, const struct dl_layout *layout, uint64_t mirror_bytes_max);
void sy_links_assign(struct sy_links *links, uint32_t m);
void sy_links_find_billed(struct sy_links *links);
void sy_links_connect(struct sy_links *links, uint32_t m, uint64_t relay); /* `relay` is that of HELLO. */
void sy_links_heartbeat(struct sy_links *links, uint32_t m, const struct dl_wire_heartbeat *heartbeat);
/* A push begins and ends to arrive. `sent_ns` is the learner's stamp on it, or 0. */
void sy_links_push_begins(struct sy_links *links, uint32_t m, uint64_t sent_ns);
void sy_links_push_ends(struct sy_links *links, uint32_t m, uint64_t sent_ns, uint64_t bytes);
void sy_links_push_shared(struct sy_links *links, uint32_t m, uint32_t summands); /* 1: it came by itself. */
void sy_links_download(struct sy_links *links, uint32_t m, enum sy_download what);
bool sy_links_is_measured(const struct sy_links *links, const struct sy_share *share); /* It spans a few intervals. */
bool sy_links_announce(const struct sy_links *links); /* The fragments are large enough for relays to share. */

/* The connected learners. Where a fast minority sets the pace, the others count by their share of its steps. */
uint32_t sy_links_learners_at_pace(const struct sy_links *links);
bool sy_links_span_sites(const struct sy_links *links); /* A learner at another site is connected. */
void sy_links_invalidate(struct sy_links *links);       /* The plans are due at once. */
bool sy_links_are_due(const struct sy_links *links, uint32_t interval);
/* Plans all links for the wanted interval. The other arguments are as in sy_workload. */
void sy_links_tune(struct sy_links *links, uint32_t interval, double sync_seconds, bool may_be_fine_tuning);

/* How long a lost learner keeps its data leases and its mirror, and with them its work. SY_NO_MEMBER is allowed. */
int64_t sy_links_outage_ns(const struct sy_links *links, uint32_t m);
bool sy_links_has_mirror(const struct sy_links *links, uint32_t m);
double sy_links_longest_interval(const struct sy_links *links); /* At which links or the CPU still carry the job. */
/* The longest that sending the exact model to this member may take. */
double sy_links_delivery_seconds(const struct sy_links *links, uint32_t m);

#endif
