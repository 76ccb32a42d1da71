/* The pipeline's tasks and queues, its memory for parameters, and its start and end. What its two threads do is in
 * merge.c and commit.c. */
#include "syncer/versions/pipeline.h"

#include <assert.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "syncer/versions/internal.h"

/* --- tasks and queues --------------------------------------------------------------------------------------------- */

struct sy_task *sy_task_new(uint32_t inputs)
{
    struct sy_task *task = calloc(1, sizeof *task);
    struct sy_task_push *array = calloc(inputs + 1, sizeof *array);
    struct sy_store_participant *participants = calloc(inputs + 1, sizeof *participants);
    if (task == NULL || array == NULL || participants == NULL) {
        free(task);
        free(array);
        free(participants);
        return NULL;
    }
    task->participants = participants;
    task->inputs = array;
    task->input_count = inputs;
    return task;
}

struct sy_task *sy_task_copy(const struct sy_task *task, enum sy_task_report report)
{
    struct sy_task *copy = sy_task_new(0);
    if (copy != NULL) {
        copy->report = report;
        copy->is_ledger = task->is_ledger;
        copy->local = task->local;
        copy->fragment = task->fragment;
        copy->version = task->version;
        copy->round = task->round;
    }
    return copy;
}

/* Replaces `*array`, which is borrowed, by a copy on the heap. */
static bool copy_array(const void **array, size_t count, size_t size)
{
    void *copy = malloc(count * size + 1);
    if (copy != NULL && count > 0) {
        memcpy(copy, *array, count * size);
    }
    *array = copy;
    return copy != NULL;
}

struct sy_task *sy_task_new_ledger(const struct sy_ledger_changes *changes)
{
    struct sy_task *task = sy_task_new(0);
    if (task == NULL) {
        return NULL;
    }
    const void *leases = changes->leases, *ranges = changes->ranges;
    bool copied = copy_array(&leases, changes->lease_count, sizeof *changes->leases);
    copied = copy_array(&ranges, changes->range_count, sizeof *changes->ranges) && copied;
    task->is_ledger = true;
    task->ledger = *changes;
    task->ledger.leases = leases;
    task->ledger.ranges = ranges;
    if (!copied) {
        sy_task_free(task);
        return NULL;
    }
    return task;
}

void sy_task_free(struct sy_task *task)
{
    if (task != NULL) {
        sy_frames_drop(task->frames);
        sy_frames_drop(task->making);
        sy_frames_drop(task->delta);
        free(task->inputs);
        free((void *)(uintptr_t)task->ledger.leases);
        free((void *)(uintptr_t)task->ledger.ranges);
        free(task->participants);
        free(task->members);
        free(task->guard);
        free(task->parts);
        free(task->record.data);
        free(task);
    }
}

void sy_task_append(struct sy_task_queue *queue, struct sy_task *task)
{
    task->next = NULL;
    if (queue->first == NULL) {
        queue->first = task;
    } else {
        queue->last->next = task;
    }
    queue->last = task;
}

struct sy_task *sy_task_take(struct sy_task_queue *queue)
{
    struct sy_task *task = queue->first;
    if (task != NULL) {
        queue->first = task->next;
        task->next = NULL;
    }
    return task;
}

void sy_pipeline_submit(struct sy_pipeline *pipeline, struct sy_task *task)
{
    pthread_mutex_lock(&pipeline->lock);
    sy_task_append(&pipeline->queue, task);
    pthread_cond_signal(&pipeline->submitted);
    pthread_mutex_unlock(&pipeline->lock);
}

struct sy_task *sy_pipeline_result(struct sy_pipeline *pipeline)
{
    pthread_mutex_lock(&pipeline->lock);
    struct sy_task *task = sy_task_take(&pipeline->results);
    pthread_mutex_unlock(&pipeline->lock);
    return task;
}

void sy_pipeline_post(struct sy_pipeline *pipeline, struct sy_task *task)
{
    pthread_mutex_lock(&pipeline->lock);
    sy_task_append(&pipeline->results, task);
    pthread_mutex_unlock(&pipeline->lock);
    pipeline->wake(pipeline->wake_context);
}

/* --- memory, start and end ---------------------------------------------------------------------------------------- */

enum dl_rc sy_pipeline_new(const struct sy_pipeline_options *options, struct sy_pipeline **out, struct dl_err *err)
{
    struct sy_pipeline *pipeline = calloc(1, sizeof *pipeline);
    if (pipeline == NULL) {
        return dl_err_set(err, DL_ENOMEM, "starting the merge thread: no memory");
    }
    pipeline->options = *options;
    pipeline->inputs_max = options->spec->learners.max;
    pthread_condattr_t attributes;
    pthread_condattr_init(&attributes);
    pthread_condattr_setclock(&attributes, CLOCK_MONOTONIC);
    pthread_mutex_init(&pipeline->lock, NULL);
    pthread_cond_init(&pipeline->submitted, &attributes);
    pthread_cond_init(&pipeline->moved, &attributes);
    pthread_condattr_destroy(&attributes);
    pipeline->fragments = calloc(options->fragment_count, sizeof *pipeline->fragments);
    pipeline->pushes = calloc(pipeline->inputs_max, sizeof *pipeline->pushes);
    enum dl_rc rc = pipeline->fragments == NULL || pipeline->pushes == NULL
                        ? dl_err_set(err, DL_ENOMEM, "starting the merge thread: no memory")
                        : sy_pool_new(options->threads, &pipeline->pool, err);
    if (rc != DL_OK) {
        sy_pipeline_stop(pipeline);
        return rc;
    }
    *out = pipeline;
    return DL_OK;
}

static void free_fragments(struct sy_pipeline *pipeline)
{
    sy_merge_free(pipeline->merge);
    pipeline->merge = NULL;
    for (uint32_t i = 0; pipeline->fragments != NULL && i < pipeline->options.fragment_count; i++) {
        if (pipeline->fragments[i].frames == NULL) {
            free(pipeline->fragments[i].theta);
        }
        sy_frames_drop(pipeline->fragments[i].frames);
        free(pipeline->fragments[i].state);
        free(pipeline->fragments[i].residual);
        pipeline->fragments[i] = (struct sy_fragment_state){0};
    }
    free(dl_take(pipeline->spare));
}

enum dl_rc sy_pipeline_set_layout(struct sy_pipeline *pipeline, const struct dl_layout *layout, struct dl_err *err)
{
    free_fragments(pipeline);
    pipeline->layout = layout;
    uint32_t count = dl_layout_shard_fragments(layout, pipeline->options.shard, pipeline->options.spec->syncer.shards);
    assert(count <= pipeline->options.fragment_count);
    uint64_t padded_max = 0;
    bool complete = true, in_frames = dl_sync_version_codec(&pipeline->options.spec->sync) == DL_CODEC_NONE;
    for (uint32_t i = 0; i < count; i++) {
        uint32_t fragment = pipeline->options.shard + i * pipeline->options.spec->syncer.shards;
        padded_max = DL_MAX(padded_max, layout->fragments[fragment].padded_elements);
    }
    for (uint32_t i = 0; i < count; i++) {
        struct sy_fragment_state *current = &pipeline->fragments[i];
        uint32_t fragment = pipeline->options.shard + i * pipeline->options.spec->syncer.shards;
        current->padded = layout->fragments[fragment].padded_elements;
        current->state_bytes = sy_outer_state_bytes(&pipeline->options.spec->sync, current->padded);
        current->residual_bytes = sy_outer_residual_bytes(&pipeline->options.spec->sync, current->padded);
        /* All arrays are as large as the largest fragment needs, since the spare takes turns with them. */
        current->theta = in_frames ? NULL : dl_alloc_aligned(padded_max * sizeof(float));
        current->state = dl_alloc_aligned(current->state_bytes);
        complete = complete && (in_frames || current->theta != NULL) && current->state != NULL;
    }
    pipeline->spare = in_frames ? NULL : dl_alloc_aligned(padded_max * sizeof(float));
    if (!complete || (!in_frames && pipeline->spare == NULL)) {
        free_fragments(pipeline);
        return dl_err_set(err, DL_ENOMEM, "no memory for %u fragments of up to %" PRIu64 " parameters", count,
                          padded_max);
    }
    return sy_merge_new(layout, pipeline->pool, pipeline->inputs_max, &pipeline->merge, err);
}

static enum dl_rc restore_into(struct sy_pipeline *pipeline, struct sy_fragment_state *current, uint32_t fragment,
                               float *theta, struct sy_frames **frames, char *damage, struct dl_err *err)
{
    struct sy_store_version version = {0};
    enum dl_rc rc = sy_store_load(pipeline->options.store, fragment, theta, current->padded * sizeof(float),
                                  current->state, current->state_bytes, &version, damage, err);
    if (rc != DL_OK) {
        return rc;
    }
    current->delta_bytes = version.delta_bytes;
    const struct sy_frames_options options = {.fragment = fragment,
                                              .version = version.version,
                                              .round = version.round,
                                              .participants = version.participants,
                                              .codec = dl_sync_version_codec(&pipeline->options.spec->sync)};
    rc = sy_frames_new(&options, current->padded, pipeline->options.buffers, frames, err);
    if (rc == DL_OK) {
        sy_frames_fill(*frames, theta, 0, 0, pipeline->pool);
    }
    return rc;
}

enum dl_rc sy_pipeline_restore(struct sy_pipeline *pipeline, uint32_t local, struct sy_frames **frames, char *damage,
                               struct dl_err *err)
{
    struct sy_fragment_state *current = &pipeline->fragments[local];
    uint32_t fragment = pipeline->options.shard + local * pipeline->options.spec->syncer.shards;
    if (dl_sync_version_codec(&pipeline->options.spec->sync) != DL_CODEC_NONE) {
        return restore_into(pipeline, current, fragment, current->theta, frames, damage, err);
    }
    float *read = sy_buffers_take(pipeline->options.buffers, current->padded * sizeof(float));
    if (read == NULL) {
        return dl_err_set(err, DL_ENOMEM, "reading fragment %u: no memory", fragment);
    }
    enum dl_rc rc = restore_into(pipeline, current, fragment, read, frames, damage, err);
    sy_buffers_give(pipeline->options.buffers, read);
    if (rc == DL_OK) {
        sy_frames_drop(current->frames);
        current->frames = sy_frames_keep(*frames);
        current->theta = sy_frames_values(*frames);
    }
    return rc;
}

enum dl_rc sy_pipeline_start(struct sy_pipeline *pipeline, void (*wake)(void *context), void *context,
                             struct dl_err *err)
{
    pipeline->wake = wake;
    pipeline->wake_context = context;
    int failed = pthread_create(&pipeline->merge_thread, NULL, sy_pipeline_run_merges, pipeline);
    pipeline->merging = failed == 0;
    if (failed == 0) {
        failed = pthread_create(&pipeline->commit_thread, NULL, sy_pipeline_run_commits, pipeline);
        pipeline->committing = failed == 0;
    }
    return failed == 0 ? DL_OK : dl_err_errno(err, DL_ENOMEM, failed, "starting the threads that merge and commit");
}

static void drop_queue(struct sy_task_queue *queue)
{
    for (struct sy_task *task = sy_task_take(queue); task != NULL; task = sy_task_take(queue)) {
        sy_task_free(task);
    }
}

void sy_pipeline_stop(struct sy_pipeline *pipeline)
{
    if (pipeline == NULL) {
        return;
    }
    pthread_mutex_lock(&pipeline->lock);
    pipeline->stop = true;
    pthread_cond_broadcast(&pipeline->submitted);
    pthread_cond_broadcast(&pipeline->moved);
    pthread_mutex_unlock(&pipeline->lock);
    if (pipeline->merging) {
        pthread_join(pipeline->merge_thread, NULL);
    }
    if (pipeline->committing) {
        pthread_join(pipeline->commit_thread, NULL);
    }
    sy_snapshot_cancel(pipeline);
    drop_queue(&pipeline->queue);
    drop_queue(&pipeline->commits);
    drop_queue(&pipeline->results);
    free_fragments(pipeline);
    sy_pool_free(pipeline->pool);
    free(pipeline->fragments);
    free(pipeline->pushes);
    pthread_cond_destroy(&pipeline->submitted);
    pthread_cond_destroy(&pipeline->moved);
    pthread_mutex_destroy(&pipeline->lock);
    free(pipeline);
}
