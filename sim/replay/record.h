/* sim_record: what the event tapes of all shards say about a run, in memory: versions, the pushes that made them, and
 * what each learner process did in which order (docs/tape.md).
 *
 * Pushes are matched with the snapshots that they came from, so that it is known how far each learner has to be
 * executed. Reads files; one thread. */
#ifndef DL_REPLAY_RECORD_H
#define DL_REPLAY_RECORD_H

#include <stdbool.h>
#include <stdint.h>

#include "common/err.h"
#include "common/spec/spec.h"
#include "common/tensor/layout.h"
#include "common/wire/wire.h"
#include "syncer/merge/momentum.h"

#define SIM_PATH_MAX 1024
#define SIM_NO_ENTRY UINT32_MAX
#define SIM_NO_INCARNATION UINT32_MAX

struct sim_entry { /* A row of table `entries`: something that a learner's parameters depend on. */
    uint64_t seq, step, a, b, c;
    uint32_t fragment;
    /* For a snapshot that was merged: indices of the version and of the push. Otherwise SIM_NO_ENTRY. */
    uint32_t commit, push;
    char kind[DL_TAPE_KIND_MAX];
    char *text; /* NULL: empty. */
};

/* A learner process. */
struct sim_incarnation_record {
    char uid[DL_WIRE_UID_MAX];
    uint64_t nonce;
    int64_t learner; /* -1: it never connected, and is only known from entries that another process delivered. */
    char trainer[DL_WIRE_TRAINER_MAX];
    struct sim_entry *entries; /* In ascending order of `seq`. */
    uint32_t count;
    /* The process is older than the versions with which the replay begins. It is not executed; its pushes are read
     * if they were kept. */
    bool left_out;
    /* How far the process has to be executed: its first `needed` entries, and at least `needed_steps` steps. */
    uint32_t needed;
    uint64_t needed_steps;
};

struct sim_capture {      /* The optimiser state of a learner at one of its steps, which a joiner took over from it. */
    uint32_t incarnation; /* Index of the learner that gave the state. */
    uint64_t step;        /* So many steps the learner had done. */
    uint32_t uses;        /* Joiners that still need it. */
    uint8_t *bytes;       /* Set while the learner has passed that step and some joiner still needs the state. */
};

struct sim_push {                         /* A row of table `participants`: a push that was merged. */
    uint32_t incarnation, learner, entry; /* `entry`: its snapshot among the process' entries. */
    struct dl_push_facts facts;
    double weight, norm;
    double trimmed; /* Share of the push's length that was not merged. */
    bool skips_buffers;
    uint64_t sum;     /* Equal for the pushes that a site's relay has added up; 0: it came by itself. */
    char *spread;     /* That sum's, or NULL. */
    bool is_as_sent;  /* `encoded` is what the syncer received: in a sum, the data of all its pushes. */
    uint8_t *encoded; /* The push itself, from its snapshot until its merge. The replay sets and frees it. */
    uint64_t encoded_bytes;
    uint32_t codec; /* enum dl_codec of `encoded`. */
};

struct sim_commit { /* A row of table `commits`: a version of a fragment. */
    uint32_t shard, fragment;
    uint64_t version, round, epoch, hash;
    int64_t wall_ns;
    bool is_kept;        /* Its files still exist. */
    enum dl_codec codec; /* The codec of its delta; DL_CODEC_NONE: its step was exact. */
    bool recovered;
    bool fills_zeros; /* Its syncer did so in 2-bit differences: see struct dl_encoder. */
    struct sy_momentum momentum;
    bool wanted; /* The replay makes this version again. */
    uint32_t first_push, push_count;
};

/* The job as it was from one opening of a shard's folder on. */
struct sim_spec_record {
    uint32_t shard;
    uint64_t epoch, hash;
    struct dl_spec *spec;
};

struct sim_record {
    uint32_t shards;
    char (*folders)[SIM_PATH_MAX];
    struct dl_layout *layout;
    struct sim_spec_record *specs;
    uint32_t spec_count;
    struct sim_commit *commits; /* Sorted by shard, fragment, version. */
    uint32_t commit_count;
    uint32_t first_commit[DL_SPEC_FRAGMENTS_MAX], version_count[DL_SPEC_FRAGMENTS_MAX];
    uint32_t *order; /* Indices of the commits in the order in which they were made. */
    struct sim_push *pushes;
    uint32_t push_count;
    struct sim_incarnation_record *incarnations;
    uint32_t incarnation_count;
    struct sim_capture *captures;
    uint32_t capture_count;
};

/* Reads the tapes. `folders` has the state folder of each shard, in any order. DL_ENOTFOUND; DL_EINVAL: these are not
 * the tapes of one run; DL_EIO. */
DL_MUST_CHECK enum dl_rc sim_record_open(const char *const *folders, uint32_t count, struct sim_record **out,
                                         struct dl_err *err);
void sim_record_free(struct sim_record *record); /* NULL is fine. */

/* Finds a checkpoint by its name or id, and writes its version of each fragment to `versions`. DL_ENOTFOUND. */
DL_MUST_CHECK enum dl_rc sim_record_checkpoint(struct sim_record *record, const char *name, uint64_t *versions,
                                               struct dl_err *err);

/* Marks the processes that cannot be executed because they depend on versions older than `from` (one per fragment), or
 * took over the state of such a process. Returns how many of them took part in a wanted version. */
uint32_t sim_record_leave_out(struct sim_record *record, const uint64_t *from);

/* Finds how far each process has to be executed so that all wanted versions can be made, and which optimiser states
 * joiners took over on the way. */
DL_MUST_CHECK enum dl_rc sim_record_plan(struct sim_record *record, struct dl_err *err);
/* NULL: no joiner took over this state. */
struct sim_capture *sim_record_capture(const struct sim_record *record, uint32_t incarnation, uint64_t step);
/* Finds the process that a `state` entry names. SIM_NO_INCARNATION: it is not on the tape. */
uint32_t sim_record_peer(const struct sim_record *record, const struct sim_entry *entry);

/* Reads a kept version from its state folder. `state` may be NULL, with 0 bytes. */
DL_MUST_CHECK enum dl_rc sim_record_load(const struct sim_record *record, const struct sim_commit *commit,
                                         float *values, void *state, uint64_t state_bytes, struct dl_err *err);

/* NULL: the tape has no such version. */
const struct sim_commit *sim_record_commit(const struct sim_record *record, uint32_t fragment, uint64_t version);
/* Returns the job as it was when the shard's folder was opened for `epoch`, and the job whose JSON has this hash (if
 * none has: the newest). */
const struct dl_spec *sim_record_spec(const struct sim_record *record, uint32_t shard, uint64_t epoch);
const struct dl_spec *sim_record_spec_by_hash(const struct sim_record *record, uint64_t hash, bool *found);

#endif
