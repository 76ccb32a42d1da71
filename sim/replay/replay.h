/* sim_replay: executes a recorded run again in one process, and checks that every version comes out the same to the
 * bit.
 *
 * It uses the code that ran then: the trainer, the link with its store, the rule of weights, the merge. The event tape
 * (docs/tape.md) supplies what was decided by chance and timing. For each version the hash is compared with the tape's,
 * and before it the merge's inputs: steps, tokens, weight and norm of each push.
 *
 * A version is made when it is needed. For a merge its participants are executed up to their snapshots. For that they
 * need the versions that they had taken over by then, which are made first, and so on:
 *
 *   version 8 of fragment 0 <-- push of learner 2 <-- learner 2 up to step 96 <-- version 5 of fragment 1 <-- ...
 *
 * Versions are made in the order in which they were committed, so this never goes deep. Learners and versions are held
 * in memory only while something still needs them.
 *
 * Runs on the calling thread, the trainers' pools and the merge's pool. */
#ifndef DL_REPLAY_REPLAY_H
#define DL_REPLAY_REPLAY_H

#include "sim/replay/difference.h"
#include "sim/replay/record.h"

struct sim_replay_options {
    uint64_t until; /* The last round that is executed; UINT64_MAX: all. */
    /* For each fragment the version to begin with, which is read from its file. NULL: begin with the first state. */
    const uint64_t *from;
    bool verify_only; /* Check the merges only, with the pushes that the syncer kept. No learner is executed. */
    uint32_t threads; /* Compute threads; the result does not depend on their number. */
    void (*progress)(void *context, uint64_t done, uint64_t of); /* Called after each version; may be NULL. */
    void *context;
};

struct sim_replay_result {
    uint64_t rounds, first_states; /* Versions whose hashes agree: made by rounds, and first states. */
    /* Versions that --verify-only could not check, since their pushes or the version before them were not kept. */
    uint64_t unverified;
    uint64_t steps; /* Inner steps that were executed. */
    uint32_t processes;
    /* Learner processes that lived across the checkpoint: their pushes were read and not computed again. */
    uint32_t left_out;
    uint64_t bytes_peak; /* Most memory that versions and optimiser states used. */
    uint32_t processes_peak;
    struct sim_difference difference; /* The first difference that was found; the replay ended there. */
};

/* DL_OK: the replay has ended, with or without a difference. Any other code: the run cannot be executed again, and
 * the text says why. */
DL_MUST_CHECK enum dl_rc sim_replay_run(struct sim_record *record, const struct sim_replay_options *options,
                                        struct sim_replay_result *result, struct dl_err *err);

#endif
