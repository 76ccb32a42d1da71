/* The pipeline's merge thread: makes new versions of fragments, in the form in which they are broadcast, and passes
 * their tasks on to the commit thread (commit.c). */
#include <assert.h>
#include <string.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/spec/rule.h"
#include "common/tensor/codec.h"
#include "syncer/versions/internal.h"

#define UNCOMMITTED_ELEMENTS_SMALL (UINT64_C(16) << 20)

/* The memory that was written becomes the fragment's: the frames of the new version with float32
 * broadcasts, else the spare. */
static void take_new_version(struct sy_pipeline *pipeline, struct sy_fragment_state *current, struct sy_frames *frames)
{
    if (sy_frames_values(frames) != NULL) {
        sy_frames_drop(current->frames);
        current->frames = sy_frames_keep(frames);
        current->theta = sy_frames_values(frames);
    } else {
        float *old = current->theta;
        current->theta = pipeline->spare;
        pipeline->spare = old;
    }
}

static void take_seed(struct sy_pipeline *pipeline, struct sy_task *task, struct sy_fragment_state *current)
{
    assert(task->input_count == 1 && task->inputs[0].codec == DL_CODEC_NONE);
    /* Aligned, since the push lies in one of sy_buffers. */
    const float *values = (const void *)task->inputs[0].encoded;
    memset(current->state, 0, current->state_bytes);
    sy_frames_fill(task->making, values, 0, 0, pipeline->pool);
    if (sy_frames_values(task->making) == NULL) {
        memcpy(pipeline->spare, values, current->padded * sizeof *values);
    }
    take_new_version(pipeline, current, task->making);
}

/* Makes the version of a round that changed nothing: the old parameters under a new number. */
static void take_old(struct sy_pipeline *pipeline, struct sy_task *task, struct sy_fragment_state *current)
{
    uint64_t piece = current->frames == NULL ? 0 : sy_frames_piece_elements(current->frames);
    uint64_t gap = current->frames == NULL ? 0 : sy_frames_gap_elements(current->frames);
    sy_frames_fill(task->making, current->theta, piece, gap, pipeline->pool);
    if (sy_frames_values(task->making) != NULL) {
        take_new_version(pipeline, current, task->making);
    }
}

/* Encodes a tile of the new version. The merge calls it while the tile is in the cache. */
static void encode_tile(void *context, uint64_t offset, const float *values, size_t blocks)
{
    const struct sy_task *task = context;
    sy_frames_put(task->making, offset, values, blocks);
}

static void keep_delta(void *context, uint64_t offset, const uint8_t *encoded, size_t blocks)
{
    const struct sy_task *task = context;
    sy_frames_put_encoded(task->delta, offset, encoded, blocks);
}

/* The merge calls it when the first `elements` parameters are final: seals their frames, and lets the commit
 * thread write them. */
static void tell_ready(void *context, uint64_t elements)
{
    struct sy_task *task = context;
    sy_frames_seal(task->making, elements);
    if (task->delta != NULL) {
        sy_frames_seal(task->delta, elements);
    }
    if (task->streams) {
        pthread_mutex_lock(&task->pipeline->lock);
        task->ready_bytes = elements * sizeof(float);
        pthread_cond_signal(&task->pipeline->moved);
        pthread_mutex_unlock(&task->pipeline->lock);
    }
}

/* Merges the pushes. When they weigh nothing the parameters stay as they are; it is a new version all the same, since
 * the core has closed the round. */
static void take_merged(struct sy_pipeline *pipeline, struct sy_task *task, struct sy_fragment_state *current)
{
    assert(task->input_count <= pipeline->inputs_max);
    for (uint32_t i = 0; i < task->input_count; i++) {
        const struct sy_task_push *input = &task->inputs[i];
        /* The merge needs ids for the order only. `i` serves, and learner ids would not: two incarnations of one
         * learner may both have pushed. */
        pipeline->pushes[i] = (struct sy_push){.learner = i,
                                               .codec = input->codec,
                                               .encoded = input->encoded,
                                               .weight = input->who.weight,
                                               .steps = input->who.facts.steps,
                                               .trimmed = input->who.trimmed,
                                               .sum_squares = input->slice_squares,
                                               .has_tail = input->has_tail,
                                               .skips_buffers = input->who.skips_buffers,
                                               .spread = input->who.spread};
    }
    const struct dl_sync_spec *sync = &pipeline->options.spec->sync;
    struct sy_outer_state outer = sy_outer_state_in(sync, current->padded, current->state, current->residual);
    float *values = sy_frames_values(task->making);
    const struct sy_merge_job merge = {.fragment = task->fragment,
                                       .pushes = pipeline->pushes,
                                       .push_count = task->input_count,
                                       .theta = current->theta,
                                       .theta_out = values != NULL ? values : pipeline->spare,
                                       .piece_elements = sy_frames_piece_elements(task->making),
                                       .gap_elements = sy_frames_gap_elements(task->making),
                                       .outer = &outer,
                                       .momentum = task->momentum,
                                       .delta_codec = task->delta_codec,
                                       .parts = task->parts,
                                       .emit_delta = keep_delta,
                                       .emit = values != NULL ? NULL : encode_tile,
                                       .ready = tell_ready,
                                       .context = task,
                                       .leaf_hashes = values != NULL ? task->making->leaf_hashes : NULL};
    enum dl_rc rc = sy_merge_run(pipeline->merge, sync, &merge, &task->stats, &task->error);
    if (rc == DL_OK) {
        sy_outer_state_set_steps(sync, current->padded, current->state, outer.steps);
        take_new_version(pipeline, current, task->making);
    } else {
        sy_frames_drop(dl_take(task->delta));
        take_old(pipeline, task, current);
    }
}

/* Passes the task on to the commit thread. */
static void hand_over(struct sy_pipeline *pipeline, struct sy_task *task)
{
    pthread_mutex_lock(&pipeline->lock);
    sy_task_append(&pipeline->commits, task);
    pthread_cond_signal(&pipeline->moved);
    pthread_mutex_unlock(&pipeline->lock);
}

static void make_version(struct sy_pipeline *pipeline, struct sy_task *task)
{
    struct sy_fragment_state *current = &pipeline->fragments[task->local];
    int64_t begin = dl_now_ns();
    if (task->seed) {
        take_seed(pipeline, task, current);
    } else {
        take_merged(pipeline, task, current);
    }
    int64_t end = dl_now_ns();
    pthread_mutex_lock(&pipeline->lock);
    task->parameters_hash = task->making->content_hash;
    task->parameters = current->theta; /* These are the old parameters when the merge changed nothing. */
    task->ready_bytes = current->padded * sizeof(float);
    task->merge_ns = end - begin;
    task->made_ns = end;
    task->made = true;
    pthread_cond_signal(&pipeline->moved);
    pthread_mutex_unlock(&pipeline->lock);
}

/* Makes the report with which a version is handed out before it is durable. Returns NULL when that has no use (one
 * chunk only, or no store), for a first state (nobody is to hear of a part of it), and without memory, which only costs
 * time: then the frames go out with the finished task. */
static struct sy_task *hand_out(const struct sy_pipeline *pipeline, const struct sy_task *task)
{
    bool can_begin = task->making->chunk_count > 1 && pipeline->options.store != NULL && !task->seed;
    return can_begin ? sy_task_copy(task, SY_TASK_ENCODED) : NULL;
}

/* Hands out the frames while the commit is under way, unless it is already done. Afterwards the task is
 * the commit thread's. */
static void publish_frames(struct sy_pipeline *pipeline, struct sy_task *task)
{
    struct sy_task *early = hand_out(pipeline, task);
    pthread_mutex_lock(&pipeline->lock);
    bool is_early = early != NULL && !task->settled;
    if (is_early) { /* The task's own report must come later; it is posted once `encoded` is set. */
        early->frames = dl_take(task->making);
        sy_task_append(&pipeline->results, early);
    }
    task->frames = dl_take(task->making);
    task->encoded = true;
    pthread_cond_signal(&pipeline->moved);
    pthread_mutex_unlock(&pipeline->lock);
    if (is_early) {
        pipeline->wake(pipeline->wake_context);
    } else {
        sy_task_free(early);
    }
}

static enum dl_rc allocate_version(struct sy_pipeline *pipeline, struct sy_task *task)
{
    struct sy_fragment_state *current = &pipeline->fragments[task->local];
    struct sy_frames_options options = {.fragment = task->fragment,
                                        .version = task->version,
                                        .round = sy_task_made_by(task),
                                        .participants = task->seed ? 0 : task->input_count,
                                        .codec = dl_sync_version_codec(&pipeline->options.spec->sync)};
    enum dl_rc rc = sy_frames_new(&options, current->padded, pipeline->options.buffers, &task->making, &task->error);
    if (current->residual != NULL && task->momentum.drops_residual) {
        memset(current->residual, 0, current->residual_bytes);
    }
    if (rc != DL_OK || task->delta_codec == DL_CODEC_NONE) {
        return rc;
    }
    current->residual = current->residual != NULL ? current->residual : dl_alloc_aligned(current->residual_bytes);
    task->parts = calloc(pipeline->layout->fragments[task->fragment].slice_count, sizeof *task->parts);
    if (current->residual == NULL || task->parts == NULL) {
        return dl_err_set(&task->error, DL_ENOMEM, "a new version of fragment %u: no memory", task->fragment);
    }
    options.codec = task->delta_codec;
    options.tail = dl_fragment_tail(&pipeline->layout->fragments[task->fragment]);
    return sy_frames_new(&options, current->padded, pipeline->options.buffers, &task->delta, &task->error);
}

static void do_round(struct sy_pipeline *pipeline, struct sy_task *task)
{
    const struct sy_fragment_state *current = &pipeline->fragments[task->local];
    task->pipeline = pipeline;
    if (allocate_version(pipeline, task) != DL_OK) {
        task->report = SY_TASK_FAILED;
        sy_pipeline_post(pipeline, task);
        return;
    }
    float *values = sy_frames_values(task->making);
    task->streams = pipeline->options.store != NULL && task->delta == NULL &&
                    current->padded * sizeof(float) >= SY_TASK_STREAM_BYTES_MIN;
    task->parameters = values != NULL ? values : pipeline->spare;
    task->piece_bytes = sy_frames_piece_elements(task->making) * sizeof(float);
    task->gap_bytes = sy_frames_gap_elements(task->making) * sizeof(float);
    task->hash_is_given = values != NULL;
    if (task->streams) {
        hand_over(pipeline, task);
        make_version(pipeline, task);
    } else {
        make_version(pipeline, task);
        hand_over(pipeline, task);
    }
    publish_frames(pipeline, task);
}

/* A version takes memory beside its predecessor until it is durable. One merge beside one commit keeps both threads
 * busy, and small versions are committed in batches. */
static bool is_far_ahead(const struct sy_pipeline *pipeline)
{
    return pipeline->uncommitted_elements > UNCOMMITTED_ELEMENTS_SMALL &&
           pipeline->uncommitted_elements > pipeline->layout->padded_elements_max;
}

void *sy_pipeline_run_merges(void *context)
{
    struct sy_pipeline *pipeline = context;
    pthread_mutex_lock(&pipeline->lock);
    while (!pipeline->stop) {
        struct sy_task *task = is_far_ahead(pipeline) ? NULL : sy_task_take(&pipeline->queue);
        if (task == NULL) {
            pthread_cond_wait(&pipeline->submitted, &pipeline->lock);
            continue;
        }
        pipeline->uncommitted_elements += sy_task_is_round(task) ? pipeline->fragments[task->local].padded : 0;
        pthread_mutex_unlock(&pipeline->lock);
        if (sy_task_is_round(task)) {
            do_round(pipeline, task);
        } else {
            hand_over(pipeline, task); /* Only committed, but in its turn. */
        }
        pthread_mutex_lock(&pipeline->lock);
    }
    pthread_mutex_unlock(&pipeline->lock);
    return NULL;
}
