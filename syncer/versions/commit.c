/* The pipeline's commit thread: makes new versions durable, and whatever else is written to the store, in the order of
 * the tasks. They come from the merge thread (merge.c). */
#include <assert.h>
#include <errno.h>
#include <stdlib.h>
#include <time.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/tensor/packing.h"
#include "syncer/versions/internal.h"

#define RETRY_NS_MIN (250 * DL_NS_PER_MS)
#define RETRY_NS_MAX (15 * DL_NS_PER_SECOND)
#define BATCH_BYTES_MAX (16u << 20)     /* In one commit of several fragments. */
#define PIECE_BYTES (UINT64_C(4) << 20) /* Written at once of a version that is still being merged. */

/* What the store is told of a round. */
static struct sy_store_commit describe(const struct sy_pipeline *pipeline, const struct sy_task *task,
                                       struct sy_store_draft *draft)
{
    const struct sy_fragment_state *current = &pipeline->fragments[task->local];
    for (uint32_t i = 0; i < task->input_count; i++) {
        task->participants[i] = task->inputs[i].who;
    }
    return (struct sy_store_commit){.fragment = task->fragment,
                                    .version = task->version,
                                    .round = sy_task_made_by(task),
                                    .draft = draft,
                                    .parameters_bytes = current->padded * sizeof(float),
                                    .state_bytes = current->state_bytes,
                                    .participants = task->participants,
                                    .participant_count = task->input_count,
                                    .momentum = task->momentum,
                                    .guard = task->guard,
                                    .guard_bytes = task->guard_bytes,
                                    .guard_learners_bytes = task->guard_learners_bytes,
                                    .totals = task->totals,
                                    .members = task->members,
                                    .member_count = task->member_count};
}

/* Waits before a commit is tried again. Returns true when the thread is to end. */
static bool wait_for_retry(struct sy_pipeline *pipeline, int64_t wait_ns)
{
    struct timespec until;
    clock_gettime(CLOCK_MONOTONIC, &until);
    int64_t ns = until.tv_nsec + wait_ns;
    until.tv_sec += ns / DL_NS_PER_SECOND;
    until.tv_nsec = ns % DL_NS_PER_SECOND;
    pthread_mutex_lock(&pipeline->lock);
    int waited = 0;
    while (!pipeline->stop && waited != ETIMEDOUT) {
        waited = pthread_cond_timedwait(&pipeline->moved, &pipeline->lock, &until);
    }
    bool stop = pipeline->stop;
    pthread_mutex_unlock(&pipeline->lock);
    return stop;
}

static void report_delay(struct sy_pipeline *pipeline, const struct sy_task *task, const struct dl_err *err)
{
    struct sy_task *report = sy_task_copy(task, SY_TASK_DELAYED);
    if (report != NULL) {
        report->error = *err;
        sy_pipeline_post(pipeline, report);
    }
}

/* Saves the round's pushes beside the version, for a later replay. */
static enum dl_rc keep_pushes(struct sy_pipeline *pipeline, const struct sy_task *task, struct dl_err *err)
{
    const struct sy_fragment_state *current = &pipeline->fragments[task->local];
    DL_AUTO_FREE struct sy_store_kept_push *pushes = calloc(task->input_count + 1, sizeof *pushes);
    if (pushes == NULL) {
        /* Treated as an I/O error, so that it is tried again. */
        return dl_err_set(err, DL_EIO, "keeping pushes: no memory");
    }
    for (uint32_t i = 0; i < task->input_count; i++) {
        const struct sy_task_push *input = &task->inputs[i];
        const struct dl_packing packing =
            dl_packing_of_push(&pipeline->layout->fragments[task->fragment], input->codec, input->has_tail);
        pushes[i] = (struct sy_store_kept_push){.nonce = input->who.nonce,
                                                .codec = (uint32_t)input->codec,
                                                .bytes = dl_packing_bytes(packing),
                                                .encoded = input->encoded};
    }
    pushes[task->input_count] = (struct sy_store_kept_push){
        .codec = SY_STORE_KEPT_RESIDUAL, .bytes = current->residual_bytes, .encoded = current->residual};
    return sy_store_keep_pushes(pipeline->options.store, task->fragment, task->version, pushes,
                                task->input_count + (current->residual != NULL), err);
}

/* Waits until `bytes` bytes of the task's parameters are final, or all of them. Returns how many are. */
static uint64_t wait_for_growth(struct sy_pipeline *pipeline, struct sy_task *task, uint64_t bytes,
                                const float **parameters)
{
    pthread_mutex_lock(&pipeline->lock);
    while (!task->made && task->ready_bytes < bytes) {
        pthread_cond_wait(&pipeline->moved, &pipeline->lock);
    }
    uint64_t ready = task->made ? pipeline->fragments[task->local].padded * sizeof(float) : task->ready_bytes;
    *parameters = task->parameters;
    pthread_mutex_unlock(&pipeline->lock);
    return ready;
}

/* Waits until the merge thread does not touch the task any more. */
static void wait_for_encoding(struct sy_pipeline *pipeline, struct sy_task *task)
{
    pthread_mutex_lock(&pipeline->lock);
    task->settled = true;
    while (!task->encoded) {
        pthread_cond_wait(&pipeline->moved, &pipeline->lock);
    }
    pthread_mutex_unlock(&pipeline->lock);
}

/* Appends bytes `from` to `end` - 1 of the parameters to the file, piece by piece as they lie in memory. */
static enum dl_rc append_parameters(const struct sy_task *task, const float *parameters, uint64_t from, uint64_t end,
                                    struct sy_store_draft *draft, struct dl_err *err)
{
    enum dl_rc rc = DL_OK;
    while (rc == DL_OK && from < end) {
        uint64_t gaps = task->piece_bytes == 0 ? 0 : from / task->piece_bytes * task->gap_bytes;
        uint64_t left = task->piece_bytes == 0 ? UINT64_MAX : task->piece_bytes - from % task->piece_bytes;
        uint64_t size = DL_MIN(end - from, left);
        rc = sy_store_append(draft, (const uint8_t *)parameters + from + gaps, size, err);
        from += size;
    }
    return rc;
}

/* Writes parameters to the file as soon as the merge has made them, then the optimiser's state. */
static enum dl_rc append_as_it_grows(struct sy_pipeline *pipeline, struct sy_task *task, struct sy_store_draft *draft,
                                     struct dl_err *err)
{
    const struct sy_fragment_state *current = &pipeline->fragments[task->local];
    uint64_t bytes = current->padded * sizeof(float);
    enum dl_rc rc = DL_OK;
    for (uint64_t done = 0; rc == DL_OK && done < bytes;) {
        const float *parameters = NULL;
        uint64_t ready = wait_for_growth(pipeline, task, DL_MIN(bytes, done + PIECE_BYTES), &parameters);
        uint64_t more = ready == bytes ? bytes - done : (ready - done) / PIECE_BYTES * PIECE_BYTES;
        rc = append_parameters(task, parameters, done, done + more, draft, err);
        done += more;
    }
    if (rc == DL_OK) {
        const float *parameters = NULL;
        /* The optimiser's state is final, too, once the merge is done. */
        (void)wait_for_growth(pipeline, task, UINT64_MAX, &parameters);
        rc = sy_store_append(draft, current->state, current->state_bytes, err);
    }
    return rc;
}

/* Writes the file of a version. A large one is written while it is being merged. `*out` is NULL on failure. Either way
 * the merge is done on return. */
static enum dl_rc write_draft(struct sy_pipeline *pipeline, struct sy_task *task, struct sy_store_draft **out,
                              struct dl_err *err)
{
    const struct sy_fragment_state *current = &pipeline->fragments[task->local];
    const struct sy_store_content content = {.fragment = task->fragment,
                                             .version = task->version,
                                             .round = sy_task_made_by(task),
                                             .parameters_bytes = current->padded * sizeof(float),
                                             .state_bytes = current->state_bytes,
                                             .hash_is_given = task->hash_is_given};
    enum dl_rc rc = sy_store_begin(pipeline->options.store, &content, out, err);
    if (rc == DL_OK) {
        rc = append_as_it_grows(pipeline, task, *out, err);
        if (rc != DL_OK) {
            sy_store_abandon(dl_take(*out));
        }
    }
    const float *parameters = NULL;
    (void)wait_for_growth(pipeline, task, UINT64_MAX, &parameters);
    if (rc == DL_OK && task->hash_is_given) {
        sy_store_give_hash(*out, task->parameters_hash);
    }
    return rc;
}

static enum dl_rc write_delta(struct sy_pipeline *pipeline, const struct sy_task *task, struct sy_store_draft **out,
                              struct dl_err *err)
{
    const struct sy_store_content content = {.fragment = task->fragment,
                                             .version = task->version,
                                             .round = task->round,
                                             .codec = task->delta_codec,
                                             .tail = task->delta->tail,
                                             .parts = task->parts,
                                             .part_count = pipeline->layout->fragments[task->fragment].slice_count,
                                             .state_bytes = task->delta->bytes,
                                             .hash_is_given = true};
    enum dl_rc rc = sy_store_begin(pipeline->options.store, &content, out, err);
    for (uint64_t done = 0, size = 0; rc == DL_OK && done < task->delta->bytes; done += size) {
        const uint8_t *piece = sy_frames_data(task->delta, done, &size);
        rc = sy_store_append(*out, piece, size, err);
    }
    if (rc == DL_OK) {
        sy_store_give_hash(*out, task->parameters_hash);
    } else {
        sy_store_abandon(dl_take(*out));
    }
    return rc;
}

/* The state of the initial weights is zero, and is not written. */
static uint64_t bytes_of(const struct sy_pipeline *pipeline, const struct sy_task *task)
{
    const struct sy_fragment_state *current = &pipeline->fragments[task->local];
    return task->delta != NULL ? task->delta->bytes
                               : current->padded * sizeof(float) + (task->seed ? 0 : current->state_bytes);
}

static enum dl_rc commit_versions(struct sy_pipeline *pipeline, struct sy_task *batch, struct dl_err *err)
{
    struct sy_store_commit commits[SY_STORE_COMMITS_MAX];
    uint32_t count = 0;
    enum dl_rc rc = DL_OK;
    int64_t begun_ns = dl_now_ns();
    batch->written_bytes = 0;
    for (struct sy_task *task = batch; task != NULL && rc == DL_OK; task = task->next) {
        struct sy_store_draft *draft = NULL;
        bool is_delta = !task->streams && task->delta != NULL; /* The merge thread may still be at one that streams. */
        rc = is_delta ? write_delta(pipeline, task, &draft, err) : write_draft(pipeline, task, &draft, err);
        batch->written_bytes += bytes_of(pipeline, task);
        if (rc == DL_OK) {
            commits[count++] = describe(pipeline, task, draft);
            rc = pipeline->options.spec->syncer.keep_pushes ? keep_pushes(pipeline, task, err) : DL_OK;
        }
    }
    if (rc == DL_OK) {
        rc = sy_store_commit(pipeline->options.store, commits, count, err);
        batch->write_ns = dl_now_ns() - begun_ns;
        return rc;
    }
    while (count > 0) {
        sy_store_abandon(commits[--count].draft);
    }
    return rc;
}

static enum dl_rc commit_now(struct sy_pipeline *pipeline, struct sy_task *batch, struct dl_err *err)
{
    return batch->is_ledger ? sy_store_write_ledger(pipeline->options.store, &batch->ledger, err)
                            : commit_versions(pipeline, batch, err);
}

/* Commits the batch, and tries again until it is durable, cannot become so, or the thread is to end. */
static enum dl_rc commit_at_last(struct sy_pipeline *pipeline, struct sy_task *batch, struct dl_err *err)
{
    if (pipeline->options.store == NULL) {
        return DL_OK;
    }
    enum dl_rc rc = commit_now(pipeline, batch, err);
    for (int64_t wait = RETRY_NS_MIN; rc == DL_EFULL || rc == DL_EIO; wait = DL_MIN(2 * wait, RETRY_NS_MAX)) {
        sy_snapshot_cancel(pipeline); /* Its room is better used for the commit. */
        for (const struct sy_task *task = batch; task != NULL; task = task->next) {
            report_delay(pipeline, task, err);
        }
        if (wait_for_retry(pipeline, wait)) {
            break;
        }
        rc = commit_now(pipeline, batch, err);
    }
    return rc;
}

/* Reports a task as done or failed. */
static void finish(struct sy_pipeline *pipeline, struct sy_task *task, enum dl_rc rc, const struct dl_err *err)
{
    if (sy_task_is_round(task)) {
        int64_t now = dl_now_ns();
        task->commit_ns = pipeline->options.store == NULL ? 0 : now - task->made_ns;
        wait_for_encoding(pipeline, task);
        if (rc == DL_OK && pipeline->options.store != NULL) {
            sy_snapshot_committed(pipeline, task);
        }
        task->held_ns = dl_now_ns() - task->made_ns;
        pthread_mutex_lock(&pipeline->lock);
        pipeline->uncommitted_elements -= pipeline->fragments[task->local].padded;
        pthread_cond_signal(&pipeline->submitted);
        pthread_mutex_unlock(&pipeline->lock);
    }
    task->report = rc == DL_OK ? SY_TASK_DONE : SY_TASK_FAILED;
    if (rc != DL_OK) {
        task->error = *err;
    }
    sy_pipeline_post(pipeline, task);
}

/* Does a small write, and tries again until it is durable, cannot become so, or the thread is to end. */
static void do_write(struct sy_pipeline *pipeline, struct sy_task *task)
{
    struct dl_err *err = &task->error;
    enum dl_rc rc = task->record.run(pipeline->options.store, task->record.data, err);
    for (int64_t wait = RETRY_NS_MIN; (rc == DL_EFULL || rc == DL_EIO) && !wait_for_retry(pipeline, wait);
         wait = DL_MIN(2 * wait, RETRY_NS_MAX)) {
        rc = task->record.run(pipeline->options.store, task->record.data, err);
    }
    err->rc = rc;
    sy_pipeline_post(pipeline, task);
}

/* A batch holds one small write, or rounds. These are of different fragments, since a fragment has one round
 * under way at most. */
static void do_batch(struct sy_pipeline *pipeline, struct sy_task *batch)
{
    struct dl_err err = {.rc = DL_OK};
    if (batch->record.run != NULL) {
        do_write(pipeline, batch);
        return;
    }
    enum dl_rc rc = commit_at_last(pipeline, batch, &err);
    while (batch != NULL) {
        struct sy_task *task = batch;
        batch = task->next;
        task->next = NULL;
        finish(pipeline, task, rc, &err);
    }
    if (pipeline->options.store != NULL) {
        sy_store_tidy(pipeline->options.store); /* Deletes old files now that no task waits for it. */
    }
}

/* Takes the tasks for the next commit. Small fragments that wait are committed together, since most of their cost is
 * the disk's flush. A large fragment is committed alone: it would only wait for the others. Call with the lock held. */
static struct sy_task *take_batch(struct sy_pipeline *pipeline)
{
    struct sy_task_queue batch = {NULL, NULL};
    uint64_t bytes = 0;
    for (uint32_t count = 0; pipeline->commits.first != NULL && count < SY_STORE_COMMITS_MAX; count++) {
        const struct sy_task *next = pipeline->commits.first;
        bool is_alone = !sy_task_is_round(next) || next->streams || pipeline->options.store == NULL;
        uint64_t more = is_alone ? 0 : bytes_of(pipeline, next);
        if (count > 0 && (is_alone || bytes + more > BATCH_BYTES_MAX)) {
            break;
        }
        bytes += more;
        sy_task_append(&batch, sy_task_take(&pipeline->commits));
        if (is_alone) {
            break;
        }
    }
    return batch.first;
}

void *sy_pipeline_run_commits(void *context)
{
    struct sy_pipeline *pipeline = context;
    pthread_mutex_lock(&pipeline->lock);
    while (!pipeline->stop) {
        struct sy_task *batch = pipeline->snapshot.owed_bytes > 0 ? NULL : take_batch(pipeline);
        if (batch == NULL && pipeline->snapshot.frames == NULL) {
            pthread_cond_wait(&pipeline->moved, &pipeline->lock);
            continue;
        }
        pthread_mutex_unlock(&pipeline->lock);
        if (batch != NULL) {
            do_batch(pipeline, batch);
        } else {
            sy_snapshot_advance(pipeline);
        }
        pthread_mutex_lock(&pipeline->lock);
    }
    pthread_mutex_unlock(&pipeline->lock);
    return NULL;
}
