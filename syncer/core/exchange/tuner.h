/* sy_tuner: chooses codecs, interval, overlap and the kind of warm-up from measurements of the links. Fields that the
 * manifest sets are left alone. docs/network-reference.md explains the rules.
 *
 * Pure and stateless; any thread; no allocation. links.c feeds it and carries out its choices. */
#ifndef DL_SYNCER_CORE_TUNER_H
#define DL_SYNCER_CORE_TUNER_H

#include "common/spec/spec.h"

/* A link can carry a job if it exchanges at least once in this many intervals. Its pushes then count in full. */
#define SY_SLOWEST_INTERVALS 4.0

/* What a shard exchanges, and how often it would like to. */
struct sy_workload {
    uint32_t fragments;
    uint64_t elements;        /* Padded, over all fragments. */
    uint64_t buffer_elements; /* The part of them that travels in the buffers' codecs. */
    double step_seconds;      /* The step time of the learners that make rounds due. Intervals count their steps. */
    double sync_seconds;      /* How long learners wait for a warm-up sync of all fragments. 0: unknown. */
    uint32_t interval;        /* sync.interval, or that of the current warm-up stage. */
    uint32_t quorum;
    double disk_bytes_per_second;   /* 0: unlimited. */
    double cpu_interval;            /* The shortest interval that the syncer's CPU carries. */
    double stream_interval;         /* The shortest at which the slow links without a mirror follow the stream. */
    double shared_bytes_per_second; /* What TLS leaves each transfer while all learners push and download; 0: any. */
    bool may_be_fine_tuning;        /* The merge rule has not found the job to be pretraining. */
    double pace_seconds;            /* `step_seconds` as just reported, which the traffic budget goes by. */
    double budget_bytes_per_second; /* This shard's share of sync.trafficBudget. 0: none. */
    bool is_over_budget;            /* `interval` was raised to keep that. Only sy_tune sets this. */
};

struct sy_link {
    double up_bytes_per_second, down_bytes_per_second; /* 0: assumed to equal the other, or else to be unlimited. */
    double rtt_seconds;
    double exchange_seconds; /* Training-thread time for one exchange of one fragment. */
    double shared;           /* The share of its bytes that a site's relay saves by adding pushes up. */
    bool is_streaming;       /* It does so now, as a fast link. */
    bool may_mirror;         /* The syncer has memory for a mirror of this learner's base copy. */
    bool is_billed;          /* It leads to another zone or site. */
};

/* How long one exchange of all fragments stalls the trainer. */
static inline double sy_link_stall_seconds(const struct sy_link *link, uint32_t fragments)
{
    return fragments * link->exchange_seconds;
}

struct sy_link_plan {
    enum dl_codec up, down; /* An integer codec down means quantized differences. */
    uint32_t stride;        /* The learner takes part in every stride-th round of a fragment. */
    bool on_stream;         /* It gets the deltas that all share, and needs no mirror. */
    bool is_slow;           /* The link, not the spec, has decided the codec of its updates. */
    bool overlaps_warmup;   /* Waiting for warm-up rounds would cost it too much. */
    bool has_long_copies;   /* The whole shard takes more than a step. */
    bool is_too_slow;       /* The link cannot carry the job. */
    double busy_steps;      /* Time that one exchange of all fragments fills the busier direction. */
    double down_steps;      /* The same for updates alone. */
    double steps;           /* Shortest interval that the link carries with these codecs. */
    double delay_steps;     /* Round trip and transfer time of one exchange. */
};

enum sy_limit { SY_LIMIT_NONE, SY_LIMIT_BUDGET, SY_LIMIT_LINK, SY_LIMIT_DISK, SY_LIMIT_CPU };

struct sy_tuning {
    enum sy_limit limit;  /* What makes the interval longer than wanted. */
    bool is_overloaded;   /* The syncer's disk or CPU, whichever is the limit, cannot even carry sync.interval. */
    enum dl_codec stream; /* The codec of the update stream, in a job that has one. */
    uint32_t interval, overlap;
    enum dl_codec compression, broadcast_compression; /* The codecs of the link that sets the pace. */
    bool overlaps_warmup;                             /* Warm-up shortens the interval, but nobody waits. */
};

/* Plans the job and each of `count` links, at most DL_SPEC_LEARNERS_MAX. */
struct sy_tuning sy_tune(const struct dl_sync_spec *sync, const struct sy_workload *work, const struct sy_link *links,
                         uint32_t count, struct sy_link_plan *plans);

/* The shortest interval that the syncer's CPU carries, and the shortest that leaves its threads room for joins. */
double sy_tune_cpu_interval(const struct sy_workload *work);
double sy_tune_free_interval(const struct sy_workload *work);

/* Bandwidth in bytes per second that carries sync.interval with the smallest codecs that the manifest allows. */
double sy_tune_needed_bandwidth(const struct dl_sync_spec *sync, const struct sy_workload *work);

/* The same for the syncer's disk. */
double sy_tune_needed_disk(const struct dl_sync_spec *sync, const struct sy_workload *work);

#endif
