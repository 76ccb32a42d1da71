/* Writes a whole version now and then, so that the deltas before it can be dropped. The commit thread does it in small
 * pieces while it has nothing else to do, one fragment at a time, so no commit waits for more than one piece. */
#include <stdlib.h>
#include <string.h>

#include "common/log.h"
#include "common/mem.h"
#include "syncer/versions/internal.h"

#define PIECE_BYTES_MAX (UINT64_C(4) << 20)
/* When a fragment's deltas are this many times the size of its snapshot, pieces no longer wait for an idle disk. */
#define OVERDUE 2

static uint64_t parameters_bytes(const struct sy_fragment_state *fragment)
{
    return fragment->padded * sizeof(float);
}

/* A snapshot is due when the deltas outweigh the parameters. On a slow disk the fragments take turns. */
static bool is_due(const struct sy_pipeline *pipeline, const struct sy_task *task)
{
    const struct sy_fragment_state *own = &pipeline->fragments[task->local];
    double backlog = (double)(own->delta_bytes + 2 * task->delta->bytes) / (double)own->padded;
    for (uint32_t i = 0; i < pipeline->options.fragment_count; i++) {
        const struct sy_fragment_state *other = &pipeline->fragments[i];
        if ((double)other->delta_bytes > 2 * backlog * (double)other->padded) {
            return false;
        }
    }
    return own->delta_bytes >= parameters_bytes(own);
}

void sy_snapshot_cancel(struct sy_pipeline *pipeline)
{
    struct sy_pending_snapshot *snapshot = &pipeline->snapshot;
    sy_store_abandon(snapshot->draft);
    sy_frames_drop(snapshot->frames);
    sy_buffers_give(pipeline->options.buffers, snapshot->state);
    *snapshot = (struct sy_pending_snapshot){0};
}

static void begin(struct sy_pipeline *pipeline, const struct sy_task *task)
{
    const struct sy_fragment_state *fragment = &pipeline->fragments[task->local];
    struct sy_pending_snapshot *snapshot = &pipeline->snapshot;
    uint8_t *state = sy_buffers_take(pipeline->options.buffers, fragment->state_bytes);
    if (state == NULL) {
        return; /* The next commit tries again. */
    }
    memcpy(state, fragment->state, fragment->state_bytes); /* The next merge changes the original. */
    uint64_t piece_bytes = task->delta->bytes / 2 / SY_STORE_BLOCK_BYTES * SY_STORE_BLOCK_BYTES;
    *snapshot = (struct sy_pending_snapshot){
        .local = task->local,
        .frames = sy_frames_keep(fragment->frames),
        .state = state,
        .covered_bytes = fragment->delta_bytes,
        .piece_bytes = DL_MIN(DL_MAX(piece_bytes, (uint64_t)SY_STORE_BLOCK_BYTES), PIECE_BYTES_MAX)};
}

void sy_snapshot_committed(struct sy_pipeline *pipeline, const struct sy_task *task)
{
    struct sy_fragment_state *fragment = &pipeline->fragments[task->local];
    struct sy_pending_snapshot *snapshot = &pipeline->snapshot;
    if (task->delta == NULL) {
        fragment->delta_bytes = 0;
        if (snapshot->frames != NULL && snapshot->local == task->local) {
            sy_snapshot_cancel(pipeline);
        }
        return;
    }
    fragment->delta_bytes += task->delta->bytes;
    if (snapshot->frames == NULL && is_due(pipeline, task)) {
        begin(pipeline, task);
    }
    if (snapshot->frames != NULL &&
        fragment->delta_bytes > OVERDUE * (parameters_bytes(fragment) + fragment->state_bytes)) {
        snapshot->owed_bytes += task->delta->bytes;
    }
}

static enum dl_rc append_piece(struct sy_pipeline *pipeline, struct dl_err *err)
{
    struct sy_pending_snapshot *snapshot = &pipeline->snapshot;
    const struct sy_fragment_state *fragment = &pipeline->fragments[snapshot->local];
    const struct sy_frames *frames = snapshot->frames;
    const struct sy_store_content content = {.fragment = frames->fragment,
                                             .version = frames->version,
                                             .round = frames->round,
                                             .parameters_bytes = frames->bytes,
                                             .state_bytes = fragment->state_bytes,
                                             .hash_is_given = true};
    if (snapshot->draft == NULL && sy_store_begin(pipeline->options.store, &content, &snapshot->draft, err) != DL_OK) {
        return err->rc;
    }
    uint64_t at = snapshot->written_bytes;
    const uint8_t *piece = snapshot->state + (at - DL_MIN(at, frames->bytes));
    uint64_t size = frames->bytes + fragment->state_bytes - at;
    if (at < frames->bytes) {
        piece = sy_frames_data(frames, at, &size);
    }
    size = DL_MIN(size, snapshot->piece_bytes);
    snapshot->written_bytes += size;
    snapshot->owed_bytes -= DL_MIN(snapshot->owed_bytes, size);
    return sy_store_append(snapshot->draft, piece, size, err);
}

void sy_snapshot_advance(struct sy_pipeline *pipeline)
{
    struct sy_pending_snapshot *snapshot = &pipeline->snapshot;
    struct sy_fragment_state *fragment = &pipeline->fragments[snapshot->local];
    struct dl_err err;
    enum dl_rc rc = append_piece(pipeline, &err);
    if (rc == DL_OK && snapshot->written_bytes < snapshot->frames->bytes + fragment->state_bytes) {
        return;
    }
    if (rc == DL_OK) {
        sy_store_give_hash(snapshot->draft, snapshot->frames->content_hash);
        rc = sy_store_commit_snapshot(pipeline->options.store, dl_take(snapshot->draft), &err);
    }
    if (rc == DL_OK) {
        fragment->delta_bytes -= snapshot->covered_bytes;
    } else {
        dl_warn_some("a snapshot failed, so older deltas stay on the volume fragment=%u error=\"%s\"",
                     snapshot->frames->fragment, err.text);
    }
    sy_snapshot_cancel(pipeline);
}
