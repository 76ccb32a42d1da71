/* What the sources of sy_pipeline share, for them alone: pipeline.c (tasks, queues, start and stop), merge.c (the merge
 * thread) and commit.c (the commit thread). */
#ifndef DL_SYNCER_VERSIONS_INTERNAL_H
#define DL_SYNCER_VERSIONS_INTERNAL_H

#include <pthread.h>

#include "syncer/merge/pool.h"
#include "syncer/versions/pipeline.h"

/* Versions of at least this size (parameters, in bytes) are written to their file while they are still being merged, so
 * that little is left to write afterwards. Smaller ones are written after their merge, several in one commit. */
#define SY_TASK_STREAM_BYTES_MIN (UINT64_C(4) << 20)

struct sy_fragment_state { /* What the pipeline holds of one fragment between two rounds. */
    float *theta;          /* The newest version's parameters. They lie in `frames` when broadcasts are float32. */
    /* Owns the memory of `theta` when broadcasts are float32; otherwise, and before the first version, NULL. */
    struct sy_frames *frames;
    uint8_t *state;    /* The outer optimizer's, as the store gets it (syncer/merge/state.h). */
    uint8_t *residual; /* The error of quantized steps; NULL before the first. */
    uint64_t state_bytes, residual_bytes;
    uint64_t delta_bytes; /* Stored since the last whole version. Belongs to the commit thread. */
    uint64_t padded;      /* Elements of `theta`, padded to whole blocks. */
};

struct sy_pending_snapshot { /* A version that the commit thread writes whole while it is idle. */
    uint32_t local;
    struct sy_frames *frames; /* NULL: there is none. */
    uint8_t *state;           /* A copy of the optimizer's state as of that version. */
    struct sy_store_draft *draft;
    uint64_t piece_bytes, written_bytes;
    uint64_t covered_bytes; /* The deltas that it replaces. */
    uint64_t owed_bytes;    /* To be written before the next commit. */
};

struct sy_task_queue {
    struct sy_task *first, *last;
};

/* The commit thread still reads a version while the merge thread makes the next ones. So a merge never writes over the
 * parameters that it starts from. With float32 broadcasts it writes into the new version's frames. Otherwise it writes
 * into `spare`, which then becomes the fragment's `theta`, and the old `theta` becomes the spare. The optimiser's state
 * is changed in place: the fragment's next round begins only after the commit. */
struct sy_pipeline {
    struct sy_pipeline_options options;
    const struct dl_layout *layout;
    struct sy_pool *pool; /* Used by the merge thread alone once that runs, like `merge`, `spare` and `pushes`. */
    struct sy_merge *merge;
    struct sy_fragment_state *fragments;
    float *spare; /* Where the next version is made; NULL when broadcasts are float32. */
    uint32_t inputs_max;
    struct sy_push *pushes; /* Input of the merge under way: room for `inputs_max`. */
    struct sy_pending_snapshot snapshot;
    /* All threads share what follows, under `lock`. */
    pthread_mutex_t lock;
    pthread_cond_t submitted; /* Wakes the merge thread: a task was submitted or committed, or `stop` is set. */
    /* Wakes the commit thread: a task was handed over, a version has grown or is encoded, or `stop` is set. */
    pthread_cond_t moved;
    struct sy_task_queue queue, commits, results; /* Tasks to merge, to commit, and reports for the network thread. */
    uint64_t uncommitted_elements;                /* In the versions that are made and not durable yet. */
    bool stop, merging, committing;               /* The last two say which threads were started. */
    pthread_t merge_thread, commit_thread;
    void (*wake)(void *context);
    void *wake_context;
};

/* --- pipeline.c: the caller holds the lock ------------------------------------------------------------------------ */
void sy_task_append(struct sy_task_queue *queue, struct sy_task *task);
struct sy_task *sy_task_take(struct sy_task_queue *queue); /* NULL when the queue is empty. */

/* --- pipeline.c: the caller does not hold the lock ---------------------------------------------------------------- */
/* A report that is posted while the task itself is still under way: says which fragment, version and round it is
 * about. NULL: no memory. */
struct sy_task *sy_task_copy(const struct sy_task *task, enum sy_task_report report);
/* Adds a report to the results and wakes the network thread. */
void sy_pipeline_post(struct sy_pipeline *pipeline, struct sy_task *task);
static inline bool sy_task_is_round(const struct sy_task *task)
{
    return !task->is_ledger && task->record.run == NULL;
}
/* The number of the round that made the version; 0 for a first state, which a learner gave and no round made. */
static inline uint64_t sy_task_made_by(const struct sy_task *task)
{
    return task->seed ? 0 : task->round;
}

/* --- snapshot.c: on the commit thread, without the lock --- */
/* Call when a round is durable, before the fragment's next one can begin. */
void sy_snapshot_committed(struct sy_pipeline *pipeline, const struct sy_task *task);
void sy_snapshot_advance(struct sy_pipeline *pipeline); /* Writes one piece of the pending snapshot. */
void sy_snapshot_cancel(struct sy_pipeline *pipeline);

/* --- merge.c, commit.c: what the two threads run ------------------------------------------------------------------ */
void *sy_pipeline_run_merges(void *pipeline);
void *sy_pipeline_run_commits(void *pipeline);

#endif
