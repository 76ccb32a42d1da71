/* Translates the link's steps into the public struct diloco_task, and checks the trainer's answers. */
#include "worker/link/core/tasks.h"

#include "common/tensor/codec.h"

static uint32_t flags_of(const struct wk_step *step)
{
    bool mixes = !step->keeps && (step->rebase || step->alpha > 0);
    return (step->is_difference ? DILOCO_TASK_DIFFERENCE : 0u) | (step->rebase ? DILOCO_TASK_MERGED : 0u) |
           (step->keeps ? DILOCO_TASK_REBASE : 0u) | (mixes ? DILOCO_TASK_MIX : 0u) |
           (step->is_faithful ? DILOCO_TASK_FAITHFUL : 0u);
}

bool wk_tasks_begin(const struct diloco_shards *shards, struct wk_stage *stage, enum diloco_task_kind kind,
                    const struct wk_step *step, uint8_t *bytes)
{
    static const char *const names[] = {"encode a push", "stage an update", "apply an update", "read the base copy",
                                        "restore the parameters"};
    if (stage->fault.rc != DL_OK || !wk_stage_list(stage, step->fragment, NULL)) {
        return false;
    }
    const struct dl_fragment *fragment = &stage->layout->fragments[step->fragment];
    bool overlaps = step->later && kind != DILOCO_TASK_APPLY;
    const struct diloco_task task = {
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
    int answer = shards->begin(shards->context, &task);
    bool is_under_way = overlaps && answer == DILOCO_COPYING;
    if (answer != DILOCO_COPIED && !is_under_way) {
        dl_err_set(&stage->fault, DL_EIO, "fragment %u: %s: the trainer's function returned %d", step->fragment,
                   names[kind], answer);
    }
    return is_under_way;
}

enum dl_rc wk_tasks_wait(const struct diloco_shards *shards, uint32_t fragment, struct dl_err *err)
{
    int answer = shards->wait(shards->context, fragment);
    return answer == 0 ? DL_OK
                       : dl_err_set(err, DL_EIO, "fragment %u: wait for a task: the trainer's function returned %d",
                                    fragment, answer);
}
