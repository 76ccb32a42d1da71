/* sy_shard: what every module of the core may read: the spec, the time, the job's phase and the committed versions.
 *
 * Modules address a fragment by its local index i, which is fragment `index + i * shards` of the job, and a member by
 * its slot. Each module owns its struct, and holds pointers to the lower modules that it uses. */
#ifndef DL_SYNCER_CORE_SHARD_H
#define DL_SYNCER_CORE_SHARD_H

#include <math.h>

#include "syncer/core/queue.h"

#define SY_NS 1000000000.0

struct sy_fragment {
    uint64_t version, made_round; /* The newest committed version, and the round that made it. */
    uint64_t floor;               /* The version at the start. Pushes on older bases may have been merged before. */
    struct sy_squares squares;    /* As of its last merge, */
    double measured_steps;        /* when a learner had taken so many steps, */
    bool is_measured;             /* if this process has made one. */
    struct dl_fragment shape;
    bool is_final; /* Its last round is over. */
};

struct sy_shard {
    const struct dl_spec *spec;
    uint32_t index;
    uint32_t fragment_count;
    struct sy_fragment fragments[DL_SPEC_FRAGMENTS_MAX];
    uint64_t first_version; /* See struct sy_core_takeover. */
    bool has_matrices;
    uint32_t slots; /* The length of all arrays by member. */

    bool started;
    int64_t started_ns;
    int64_t now_ns;     /* The time of the latest event. */
    int64_t settled_ns; /* Everything that was due by this time has been handled. */

    enum sy_phase phase;
    bool finishing;
    bool draining; /* This process is about to end, so nothing new begins. */
    enum dl_stop_result stop_result;
    char stop_text[DL_WIRE_TEXT_MAX];

    struct sy_queue *queue;
    double *scratch; /* Two values per slot, for medians. Any call may overwrite it. */
};

static inline uint32_t sy_fragment_index(const struct sy_shard *shard, uint32_t local)
{
    return shard->index + local * shard->spec->syncer.shards;
}

/* UINT32_MAX: the fragment belongs to another shard. */
static inline uint32_t sy_fragment_local(const struct sy_shard *shard, uint32_t fragment)
{
    uint32_t shards = shard->spec->syncer.shards;
    return fragment / shards < shard->fragment_count && fragment % shards == shard->index ? fragment / shards
                                                                                          : UINT32_MAX;
}

/* Limited to thirty years, because learners report some of these durations and they are added to times. */
static inline int64_t sy_ns(double seconds)
{
    return (int64_t)(fmin(seconds, 1e9) * SY_NS);
}

static inline double sy_seconds(int64_t ns)
{
    return (double)ns / SY_NS;
}

static inline uint64_t sy_minus(uint64_t a, uint64_t b)
{
    return a > b ? a - b : 0;
}

/* Updates an exponential moving average, which is negative until its first sample. */
static inline void sy_mean_add(double *mean, double sample)
{
    *mean = *mean < 0 ? sample : *mean + (sample - *mean) / 5;
}

void sy_shard_set_layout(struct sy_shard *shard, const struct dl_layout *layout);
bool sy_shard_is_seeded(const struct sy_shard *shard);      /* Every fragment has a version. */
bool sy_shard_is_taking_over(const struct sy_shard *shard); /* Only learners have the trained weights so far. */
/* The sum over the fragments; all zero until each has been measured. */
struct sy_squares sy_shard_squares(const struct sy_shard *shard);
void sy_phase_move(struct sy_shard *shard, enum sy_phase to);
/* Lowers a deadline to `at_ns`, unless that time has already been handled. */
void sy_consider(const struct sy_shard *shard, int64_t *deadline_ns, int64_t at_ns);

#endif
