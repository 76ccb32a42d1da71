/* sy_pipeline: the threads that merge pushes into new versions of fragments and commit these to the store.
 *
 * The network thread must wait neither for arithmetic nor for a disk. So it submits every closed round as a task, and
 * two threads work on the tasks in turn:
 *
 *   network thread --submit--> merge thread ------------> commit thread --result--> network thread
 *                              merges, encodes, hashes    makes it durable
 *
 * Thus one fragment is committed while the next one is merged. Nobody else touches parameters and optimiser state.
 * Small writes to the store (a change of the ledger, a part of a checkpoint) are tasks, too, and go through without a
 * merge. Commits are made in the order of the tasks; small ones that wait are made together.
 *
 * Of a version that was made of a delta, only that is committed. Whole snapshots follow while the disk is idle.
 *
 * Two things shorten the time until learners have a new version. The commit thread writes a large version to its file
 * while it is still being merged. And a version of several chunks is handed out before it is durable, so that all but
 * its last chunk can be sent meanwhile.
 *
 * A commit that fails for lack of room or an I/O error is tried again, with growing pauses, and reported meanwhile.
 *
 * sy_pipeline_submit and sy_pipeline_result are called by the network thread. */
#ifndef DL_SYNCER_VERSIONS_PIPELINE_H
#define DL_SYNCER_VERSIONS_PIPELINE_H

#include <stdbool.h>
#include <stdint.h>

#include "common/err.h"
#include "common/spec/spec.h"
#include "common/tensor/layout.h"
#include "syncer/merge/merge.h"
#include "syncer/store/store.h"
#include "syncer/versions/frames.h"

struct sy_pipeline; /* Opaque. */

/* One participant's push. Its memory belongs to the submitter, and must stay until the task is done. */
struct sy_task_push {
    struct sy_store_participant who;
    uint32_t member; /* The participant's slot in the core (sy_core). */
    enum dl_codec codec;
    bool has_tail;
    const uint8_t *encoded;
    const double *slice_squares; /* Sums of squares of the decoded push, one for each slice of the fragment. */
};

/* What a task that comes back from sy_pipeline_result says. */
enum sy_task_report {
    /* The version is encoded but not durable: all but the last chunk of `frames`, which are now the submitter's, may be
     * sent. Only some rounds have this report (see sy_pipeline_result). */
    SY_TASK_ENCODED,
    /* The task is committed. `frames` are the submitter's; NULL when they came with SY_TASK_ENCODED. */
    SY_TASK_DONE,
    SY_TASK_DELAYED, /* The commit is not possible now, `error` says why. It is being tried again. */
    SY_TASK_FAILED,  /* The task cannot succeed any more: the process must end. */
};

struct sy_server;
struct sy_record { /* A small write to the store that takes its turn among the tasks. */
    /* Runs on the commit thread. NULL: the task is a round or a change of the ledger. */
    enum dl_rc (*run)(struct sy_store *store, const void *data, struct dl_err *err);
    /* Runs on the network thread when the write is done, or has failed for good. */
    void (*done)(struct sy_server *server, const void *data, const struct dl_err *error);
    /* Allocated with malloc; freed with the task. */
    void *data;
};

struct sy_task {
    struct sy_task *next;
    struct sy_record record;
    uint32_t local; /* Index among the shard's fragments; `fragment` is the index in the layout. */
    uint32_t fragment;
    uint64_t version, round;
    bool seed;                       /* The first state: inputs[0] holds the parameters themselves. */
    bool is_ledger;                  /* The task is no round; it makes changes of the ledger durable. */
    struct sy_ledger_changes ledger; /* Its arrays are freed with the task. */
    uint32_t input_count;
    struct sy_task_push *inputs; /* In ascending order of learner ids. */
    struct sy_momentum momentum;
    enum dl_codec delta_codec;    /* DL_CODEC_NONE: the step is exact, and the version is stored whole. */
    struct sy_stream_part *parts; /* The delta's step in each slice; freed with the task. */
    struct sy_store_totals totals;
    struct sy_store_member *members; /* Learners' counters that are committed with the round; freed with the task. */
    uint32_t member_count;
    /* What the core has learnt about pushes of the fragment, and behind it about learners (sy_core_guard_save); it is
     * committed with the version and freed with the task. NULL: there was no memory for it. */
    uint8_t *guard;
    size_t guard_bytes, guard_learners_bytes;
    struct sy_store_participant *participants; /* Room for what the store gets of `inputs`, one entry each. */
    /* Merge thread and commit thread share what follows, under the lock of `pipeline`. `pipeline` and `streams` do not
     * change once the commit thread has the task. */
    struct sy_pipeline *pipeline;
    bool streams; /* The version is written to its file while it is being merged. */
    /* The merge thread has finished the version (`made`), and does not touch the task any more (`encoded`). */
    bool made, encoded;
    /* The commit is made or has failed for good, so that an early report would come too late. */
    bool settled;
    struct sy_frames *making; /* The frames of the new version while the merge thread has them. */
    const float *parameters;  /* Parameters of the new version. */
    /* How they lie: pieces of so many bytes with gaps between them; 0: in one piece. */
    uint64_t piece_bytes, gap_bytes;
    uint64_t ready_bytes; /* So many bytes of the parameters are final. */
    /* The store saves the very bytes that are sent, so `parameters_hash` need not be computed again. */
    bool hash_is_given;
    uint64_t parameters_hash;
    int64_t made_ns;
    /* The result, for the submitter. */
    enum sy_task_report report;
    struct sy_frames *frames;
    struct sy_frames *delta; /* NULL: the version was not made of one. */
    uint64_t written_bytes;  /* The size of the commit that this task was the first in, */
    int64_t write_ns;        /* and how long it took. */
    struct sy_merge_stats stats;
    int64_t merge_ns;  /* Includes encoding and hashing. */
    int64_t commit_ns; /* From the end of the merge until the version was durable; 0 without a store. */
    int64_t held_ns;   /* From the end of the merge until all of the version could be sent. */
    /* Why the task failed or is delayed. A round with SY_TASK_DONE may have a text, too: it says why the
     * round changed nothing. */
    struct dl_err error;
};

struct sy_pipeline_options {
    const struct dl_spec *spec;
    uint32_t shard;
    uint32_t fragment_count; /* Fragments of this shard, at most: a layout may have fewer. */
    uint32_t threads;
    struct sy_store *store; /* NULL: nothing is durable. */
    struct sy_buffers *buffers;
};

DL_MUST_CHECK enum dl_rc sy_pipeline_new(const struct sy_pipeline_options *options, struct sy_pipeline **out,
                                         struct dl_err *err);
/* Allocates parameters and state for a layout, which stays the caller's and must live until the next call or the end.
 * Call only while no task is under way. */
DL_MUST_CHECK enum dl_rc sy_pipeline_set_layout(struct sy_pipeline *pipeline, const struct dl_layout *layout,
                                                struct dl_err *err);
/* Reads a fragment's last committed version from the store and encodes it. Call before sy_pipeline_start. DL_ENOTFOUND:
 * there is none. `damage` is as in sy_store_load. */
DL_MUST_CHECK enum dl_rc sy_pipeline_restore(struct sy_pipeline *pipeline, uint32_t local, struct sy_frames **frames,
                                             char *damage, struct dl_err *err);
/* Starts the threads. They call `wake(context)` whenever they have posted a result. */
DL_MUST_CHECK enum dl_rc sy_pipeline_start(struct sy_pipeline *pipeline, void (*wake)(void *context), void *context,
                                           struct dl_err *err);

/* Makes a zeroed task with room for `inputs`; it is the caller's until it is submitted. NULL: no memory. */
struct sy_task *sy_task_new(uint32_t inputs);
/* Makes a task that makes a copy of these changes durable. NULL: no memory. */
struct sy_task *sy_task_new_ledger(const struct sy_ledger_changes *changes);
void sy_task_free(struct sy_task *task);
void sy_pipeline_submit(struct sy_pipeline *pipeline, struct sy_task *task);

/* Returns the oldest report, which the caller frees, or NULL. A SY_TASK_ENCODED or SY_TASK_DELAYED report is a copy
 * without inputs; the task itself follows when it is done. */
struct sy_task *sy_pipeline_result(struct sy_pipeline *pipeline);

/* Ends the threads after what they are doing now (a commit that fails is not tried again), drops all other tasks and
 * frees everything. NULL is fine. */
void sy_pipeline_stop(struct sy_pipeline *pipeline);

#endif
