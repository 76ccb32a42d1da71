/* sim_world: a whole ensemble in one process under virtual time: syncer shards (sy_core) and learners (wk_link), joined
 * by connections that delay, hold and lose messages. The cores are the real ones; what the simulation adds is their
 * shells: sockets, clocks, merge threads, disks, trainers without a model.
 *
 * One seed decides everything. Unless it is for a prediction, after every event each core's invariants are checked, and
 * across them:
 *   - a base version is merged at most once an incarnation, and what is merged of it never exceeds what it has trained;
 *   - versions only grow, and one version never has two contents;
 *   - a difference is applied to the copy that it was made for, and a job that succeeds leaves no copy quantized;
 *   - a merge is only asked for pushes that are there;
 *   - a push that is announced once more is not accepted twice;
 *   - the tape holds, durably with every version, what each of its pushes depends on, as it was in truth;
 *   - no shard counts more tokens than were trained, over any number of restarts, or fewer than it had saved;
 *   - a position of the job's data is counted at most once, only for an incarnation that trained on it, and every
 *     position below the high-water mark is counted, leased or queued;
 *   - a checkpoint is a consistent cut;
 *   - every connected learner that trains keeps pushing every fragment;
 *   - a learner never goes back to the versions of a syncer that has been replaced.
 * A failover loses the tape and the checkpoints, so those are not checked afterwards.
 *
 * One thread. Errors: DL_ECORRUPT with the text of what does not hold and the virtual time. */
#ifndef DL_SIM_WORLD_H
#define DL_SIM_WORLD_H

#include <stdbool.h>
#include <stdint.h>

#include "common/err.h"
#include "common/spec/spec.h"
#include "sim/faults.h"
#include "syncer/core/core.h"

#define SIM_LEARNERS_MAX 64
#define SIM_SHARDS_MAX 8
#define SIM_SITES_MAX 2

#define SIM_SITE_PARAMETERS (12 * 128 * 256) /* Few, because relays compute with real data. */

struct sim_world; /* Opaque. */

struct sim_config {
    uint64_t seed;
    const struct dl_spec
        *spec; /* Borrowed. Its learners.replicas is the number of learners, learners.max at least that. */
    struct sim_faults faults;
    bool is_prediction;   /* Nobody looks for mistakes: invariants are not checked, which takes half of the time. */
    bool may_fail_over;   /* Syncers send failover records. */
    uint64_t step_tokens; /* A learner trains on so many a step. */
    double copy_share;    /* Snapshots whose parameters are copied while the trainer goes on. */
    uint32_t lacks;       /* The DL_FEATURE_* that no learner has. */
    uint64_t sharded_learners; /* Bit n: learner n defers its snapshots and updates, as PyTorch and JAX do. */
    uint64_t sites
        [SIM_SITES_MAX]; /* Bit n: learner n is behind that site's relay. The model then has SIM_SITE_PARAMETERS. */
    uint32_t buffers;    /* Tensors of 64 statistics that the model has; at most 12. */
    uint64_t pass;       /* Positions in a pass over the data, which learners tell the syncer; 0: they do not. */
    bool finds_pass;     /* As in a stream, a learner knows `pass` only once it has taken the last position. */
    uint32_t read_ahead; /* Learners take so many more batches whenever they have fewer in hand, as several ranks do. */
    double note_share;   /* Steps at which a trainer notes something of its own in the tape. */
    /* Size of the model that the simulated one stands for. Limited links then carry that model's data over TCP, with
     * headers and acknowledgments. 0: they carry the simulated messages as they are. */
    double parameters;
    /* How long a learner's next step takes; NULL: as `faults` and its speed say. */
    double (*step_seconds)(void *context, uint32_t learner);
    void *step_context;
    /* Asked before a process or connection breaks by itself: false, and it does not. So a schedule can be cut down.
     * `what` is "learner is killed" and the like. NULL: always. */
    bool (*may_break)(void *context, int64_t at_ns, const char *what, uint32_t whom);
    void *break_context;
};

DL_MUST_CHECK enum dl_rc sim_world_new(const struct sim_config *config, struct sim_world **out, struct dl_err *err);
void sim_world_free(struct sim_world *world); /* NULL is fine. */

/* Runs until this virtual time, or until the job is over for everybody (`*over`). */
DL_MUST_CHECK enum dl_rc sim_world_run(struct sim_world *world, int64_t until_ns, bool *over, struct dl_err *err);
int64_t sim_world_now(const struct sim_world *world); /* Starts at 0. */
/* From now on nothing breaks any more; what is down comes back. */
void sim_world_heal(struct sim_world *world);

/* Somebody asks for the end of the job, or it fails: every syncer is told, and those that are away have to finish when
 * they are back. */
void sim_world_stop(struct sim_world *world, enum dl_stop_result result);

/* One learner's process: stop it for a while (SIGSTOP), or kill it; `restart_seconds` < 0: it does not come back. */
void sim_world_stall(struct sim_world *world, uint32_t learner, double seconds);
void sim_world_kill(struct sim_world *world, uint32_t learner, double restart_seconds);
/* SIGTERM: it finishes its step, pushes what it can and is killed after `grace_seconds`. */
void sim_world_preempt(struct sim_world *world, uint32_t learner, double grace_seconds, double restart_seconds);

/* All its connections break, and it can make none for a while. */
void sim_world_isolate(struct sim_world *world, uint32_t learner, double seconds);
/* A syncer's process: kill -9; it starts again after a while. */
void sim_world_crash(struct sim_world *world, uint32_t shard, double restart_seconds);

struct sim_outage {          /* What becomes of a syncer that is replaced. */
    double frozen_seconds;   /* It stands still at first, */
    double lifetime_seconds; /* and then runs until so long after the failover. */
    uint64_t partition;      /* Bit n: learner n reaches only the old syncer meanwhile. */
    double stale_share;      /* Connections of the other learners that go to the old address. */
};
/* Starts a replacement syncer with an empty disk, as the operator does. */
void sim_world_fail_over(struct sim_world *world, uint32_t shard, const struct sim_outage *outage);

/* Its steps take so many times what others' do. */
void sim_world_set_speed(struct sim_world *world, uint32_t learner, double factor);
/* Its link is slow: each chunk takes so much longer to go out, either way, and arrives when it is out. */
void sim_world_set_link(struct sim_world *world, uint32_t learner, double chunk_seconds);

/* Limits its link to so many bytes per second in each direction, for all messages and shards together. 0: no limit. */
void sim_world_set_bandwidth(struct sim_world *world, uint32_t learner, double up, double down);
/* From its next HELLO on, it counts as a learner at another site. */
void sim_world_set_remote(struct sim_world *world, uint32_t learner, bool is_remote);

/* Its next step comes so much later, and it declares that pause. */
void sim_world_pause(struct sim_world *world, uint32_t learner, double seconds);

/* Limits the link that a site's learners share, in bytes per second in each direction. 0: no limit. */
void sim_world_set_site_link(struct sim_world *world, uint32_t site, double bytes_per_second);
void sim_world_set_relay_memory(struct sim_world *world, uint32_t site, uint64_t bytes); /* For each shard. */
/* A relay that is down loses its cache, and its learners connect directly until it is up again. */
void sim_world_set_relay(struct sim_world *world, uint32_t site, bool is_up);
const char *sim_site_name(uint32_t site);

/* The first notes the durable versions, which must exist. The second restarts all syncers and learners from them, so
 * that later version numbers get other contents. Relays run on. The counts of tokens and data are not taken back. */
void sim_world_mark(struct sim_world *world);
void sim_world_roll_back(struct sim_world *world);

struct sim_learner_view {
    bool alive;
    uint64_t step, tokens; /* Counted for this incarnation. */
    uint64_t steps_all;    /* Over all incarnations. */
    uint32_t incarnations;
    double waited_seconds; /* Time that this incarnation has waited at boundaries. */
    uint64_t unleased,
        leases_lost;        /* Sequences that this incarnation trained without a lease, and how often it lost leases. */
    uint64_t merged_tokens; /* Merged tokens of this process, summed over the fragments. */
};
void sim_world_learner(const struct sim_world *world, uint32_t learner, struct sim_learner_view *view);
/* Tokens of processes that have ended which no version holds, summed over the fragments. */
uint64_t sim_world_unmerged(const struct sim_world *world);
const struct sy_core *sim_world_core(const struct sim_world *world, uint32_t shard); /* NULL while it is down. */

/* Sets `times[i]` to how often position i of a pass was trained on, whether or not that was merged. */
void sim_world_coverage(const struct sim_world *world, uint32_t *times);

enum sim_transition { SIM_JOIN, SIM_MOVE, SIM_FAILOVER, SIM_TRANSITIONS };
/* The stages of a transition are the types of messages that reach the syncer, those that reach the learner plus
 * SIM_STAGE_DOWN, and the adoption of a peer's fragment. */
enum { SIM_STAGE_ADOPTED = 0, SIM_STAGE_DOWN = 32, SIM_STAGES = 64 };

struct sim_counts { /* What really happened. */
    uint64_t events, cuts, half_open, blocks, kills, stalls, crashes, drains, pauses, late_joins;
    uint64_t damaged, nans, absurd, repeats, full_disks;
    uint64_t connects, merges, seeds, versions_applied, cuts_made, recorded, recoveries, fragments_recovered;
    uint64_t tapes_adopted, pushes_merged, stale_merged; /* The last counts merged pushes on an older base. */
    uint64_t sequences, unleased, leases, returns, shortened, counted;
    uint64_t carried, differences;    /* Late pushes kept for the next round; quantized differences applied. */
    uint64_t bytes;                   /* Sent in both directions, for a model of sim_config.parameters if given. */
    uint64_t remote_bytes;            /* The part of them between sites. */
    uint64_t copies;                  /* Snapshots whose parameters were copied while the trainer went on. */
    uint64_t takeovers, stale_routes; /* The latter are connections to a replaced syncer that runs. */
    uint64_t peers_offered;           /* To joiners, as sources of their state. */
    uint64_t deferred;                /* Snapshots and updates that ended in the background. */
    uint64_t sums, cache_hits;        /* Sums of several pushes; updates that a relay did not have to fetch. */
    uint64_t site_up[SIM_SITES_MAX], site_down[SIM_SITES_MAX]; /* Bytes of pushes and updates on each link. */
    uint64_t ahead; /* Steps that trained on data taken before the step before them. */
    uint64_t stage_cuts[SIM_TRANSITIONS][SIM_STAGES];
};
const struct sim_counts *sim_world_counts(const struct sim_world *world);

#endif
