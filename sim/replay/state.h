/* What the sources of sim_replay share, for them alone:
 *
 *   replay.c     which versions are wanted, what learners ask for, the main loop
 *   make.c       makes a version in the way in which it came about, and compares it with the tape
 *   sums.c       repeats what sites' relays did to the pushes
 *   versions.c   memory of versions, and what is read from files */
#ifndef DL_REPLAY_STATE_H
#define DL_REPLAY_STATE_H

#include "sim/replay/actor.h"
#include "sim/replay/replay.h"
#include "syncer/merge/merge.h"

struct sim_version { /* The version that the commit of the same index made. */
    float *values;
    uint8_t *state, *residual; /* The outer optimizer's (syncer/merge/state.h). */
    uint64_t state_bytes, residual_bytes;
    uint8_t *delta; /* The encoded step that made it, if that was quantized. */
    /* How many learners still have to apply it, plus one if the next version is still to be made. */
    uint32_t uses;
    uint32_t state_uses; /* The same for the optimiser's state, which only the next version needs. */
    bool made, making;   /* `making`: finding it again means that it depends on itself. */
    bool missing;        /* With --verify-only: the version could not be made. */
};

struct sim_replay {
    struct sim_record *record;
    const struct sim_replay_options *options;
    struct sim_replay_result *result;
    struct sim_version *versions;
    struct sim_actor **actors; /* One per learner process; NULL: not started, or done. */
    uint32_t actors_alive;
    struct sim_actor_host host;
    struct sy_pool *pool;
    struct sy_merge *merge;
    struct sy_push *inputs;
    double *squares; /* Sums of squares by slice, a row for each push. */
    uint32_t inputs_max, slices_max;
    uint64_t bytes;
};

static inline uint32_t sim_replay_index(const struct sim_replay *replay, const struct sim_commit *commit)
{
    return (uint32_t)(commit - replay->record->commits);
}

static inline uint64_t sim_replay_padded(const struct sim_replay *replay, uint32_t fragment)
{
    return replay->record->layout->fragments[fragment].padded_elements;
}

static inline uint64_t sim_replay_begins_with(const struct sim_replay *replay, uint32_t fragment)
{
    return replay->options->from == NULL ? 0 : replay->options->from[fragment];
}

/* --- versions.c --------------------------------------------------------------------------------------------------- */
DL_MUST_CHECK enum dl_rc sim_replay_new_version(struct sim_replay *replay, uint32_t index,
                                                const struct dl_sync_spec *sync, struct dl_err *err);
void sim_replay_drop_unused(struct sim_replay *replay, uint32_t index);
void sim_replay_use(struct sim_replay *replay, uint32_t index, bool state);
/* Reads a version from its file. DL_ENOTFOUND: the file is not kept any more. */
DL_MUST_CHECK enum dl_rc sim_replay_load(struct sim_replay *replay, uint32_t index, struct dl_err *err);
/* Gives a new version the residual that the syncer had before it made it. */
DL_MUST_CHECK enum dl_rc sim_replay_carry_residual(struct sim_replay *replay, uint32_t index, struct dl_err *err);
/* Reads the pushes that the syncer kept into the record. DL_ENOTFOUND: they were not kept, or are damaged. */
DL_MUST_CHECK enum dl_rc sim_replay_read_pushes(struct sim_replay *replay, const struct sim_commit *commit,
                                                struct dl_err *err);

/* --- sums.c ------------------------------------------------------------------------------------------------------- */
/* Replaces the data of each push that came in a sum by those of the sum. */
DL_MUST_CHECK enum dl_rc sim_replay_add_sums(struct sim_replay *replay, const struct sim_commit *commit,
                                             const struct dl_sync_spec *sync, struct dl_err *err);

/* --- make.c ------------------------------------------------------------------------------------------------------- */
DL_MUST_CHECK enum dl_rc sim_replay_make(struct sim_replay *replay, uint32_t index, struct dl_err *err);
/* Finds the version whose content a recovered one repeats: the newest older one with the same hash and round. NULL: it
 * is not on the tape. */
const struct sim_commit *sim_replay_original(const struct sim_replay *replay, const struct sim_commit *commit);

/* --- replay.c ----------------------------------------------------------------------------------------------------- */
DL_MUST_CHECK enum dl_rc sim_replay_actor(struct sim_replay *replay, uint32_t incarnation, struct sim_actor **out,
                                          struct dl_err *err);
void sim_replay_end_if_done(struct sim_replay *replay, uint32_t incarnation);

/* Whether a push has a size that its codec allows. The size also shows whether it has a tail. */
bool sim_push_packing(const struct sim_push *push, const struct dl_fragment *fragment, struct dl_packing *out);

#endif
