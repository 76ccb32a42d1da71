/* Translates the link's steps into the public struct diloco_task, and checks the trainer's answers. */
#include "worker/link/core/tasks.h"

#include "common/tensor/packing.h"

static uint32_t flags_of(const struct wk_step *step)
{
    bool mixes = !step->keeps && (step->rebase || step->alpha > 0);
    return (step->is_difference ? DILOCO_TASK_DIFFERENCE : 0u) | (step->rebase ? DILOCO_TASK_MERGED : 0u) |
           (step->keeps ? DILOCO_TASK_REBASE : 0u) | (mixes ? DILOCO_TASK_MIX : 0u) |
           (step->is_faithful ? DILOCO_TASK_FAITHFUL : 0u);
}

uint32_t wk_tasks_lacking(const struct diloco_shards *shards)
{
    return ((shards->abilities & DILOCO_ORTHOGONALIZES) == 0 ? DL_FEATURE_ORTHOGONAL : 0) |
           ((shards->abilities & DILOCO_SEPARATES_BUFFERS) == 0 ? DL_FEATURE_TAILS : 0);
}

static void begin(const struct diloco_shards *shards, struct wk_stage *stage, const struct diloco_task *task,
                  struct wk_under_way *under_way)
{
    static const char *const names[] = {"encode a push", "stage an update", "apply an update", "read the base copy",
                                        "restore the parameters"};
    int answer = stage->fault.rc == DL_OK ? shards->begin(shards->context, task) : DILOCO_COPIED;
    if (answer == DILOCO_COPYING && (task->flags & DILOCO_TASK_OVERLAPS) != 0) {
        under_way->fragments[under_way->count++] = task->fragment;
    } else if (answer != DILOCO_COPIED) {
        dl_err_set(&stage->fault, DL_EIO, "fragment %u: %s: the trainer's function returned %d", task->fragment,
                   names[task->kind], answer);
    }
}

/* Leaves the weights in `task`, and returns the task for its buffers. */
static struct diloco_task split_off_buffers(const struct dl_layout *layout, struct dl_packing packing,
                                            struct diloco_task *task)
{
    struct diloco_task buffers = *task;
    while (dl_tensor_is_buffer(&layout->tensors[task->pieces[task->piece_count - 1].tensor])) {
        task->piece_count--;
    }
    buffers.fragment += layout->fragment_count;
    buffers.pieces += task->piece_count;
    buffers.piece_count -= task->piece_count;
    buffers.codec = packing.tail_codec;
    buffers.side = 0;
    if (dl_packing_replaces_tail(packing)) {
        buffers.flags &= ~(uint32_t)DILOCO_TASK_DIFFERENCE;
    }
    if (task->bytes != NULL) {
        task->size = dl_codec_bytes(packing.codec, packing.head);
        buffers.bytes = (uint8_t *)task->bytes + task->size;
        buffers.size = dl_codec_bytes(packing.tail_codec, packing.tail);
    }
    return buffers;
}

struct wk_under_way wk_tasks_begin(const struct diloco_shards *shards, struct wk_stage *stage,
                                   enum diloco_task_kind kind, const struct wk_step *step, uint8_t *bytes)
{
    struct wk_under_way under_way = {0};
    if (stage->fault.rc != DL_OK || !wk_stage_list(stage, step->fragment, NULL)) {
        return under_way;
    }
    const struct dl_fragment *fragment = &stage->layout->fragments[step->fragment];
    bool overlaps = step->later && kind != DILOCO_TASK_APPLY;
    struct diloco_task task = {
        .kind = kind,
        .flags = flags_of(step) | (overlaps ? DILOCO_TASK_OVERLAPS : 0u),
        .fragment = step->fragment,
        .codec = step->codec,
        .alpha = step->alpha,
        .piece_count = fragment->slice_count,
        .pieces = stage->pieces,
        .bytes = bytes,
        .size = bytes == NULL ? 0 : dl_codec_bytes(step->codec, fragment->padded_elements),
        .side = kind == DILOCO_TASK_PUSH ? step->side : 0,
    };
    const struct dl_packing packing = wk_step_packing(stage->layout, step);
    if (packing.tail > 0 && (shards->abilities & DILOCO_SEPARATES_BUFFERS) != 0) {
        const struct diloco_task buffers = split_off_buffers(stage->layout, packing, &task);
        begin(shards, stage, &buffers, &under_way);
    }
    begin(shards, stage, &task, &under_way);
    return under_way;
}

enum dl_rc wk_tasks_wait(const struct diloco_shards *shards, struct wk_under_way tasks, struct dl_err *err)
{
    enum dl_rc rc = DL_OK;
    for (uint32_t i = 0; i < tasks.count; i++) { /* Also after a failure, since the other task still uses the bytes. */
        int answer = shards->wait(shards->context, tasks.fragments[i]);
        if (answer != 0) {
            rc = dl_err_set(err, DL_EIO, "fragment %u: wait for a task: the trainer's function returned %d",
                            tasks.fragments[i], answer);
        }
    }
    return rc;
}
