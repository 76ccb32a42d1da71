/* Adds up the pushes of a site as its relay did (syncer/merge/sum.h). */
#include <inttypes.h>
#include <string.h>

#include "common/mem.h"
#include "common/tensor/codec.h"
#include "sim/replay/state.h"
#include "syncer/merge/sum.h"

/* `first` is the sum's first push, and `end` is behind the commit's last. */
static enum dl_rc add_sum(const struct dl_fragment *fragment, const struct dl_sync_spec *sync, struct sim_push *first,
                          const struct sim_push *end, struct dl_err *err)
{
    struct sy_push summands[DL_SUMMANDS_MAX];
    const struct sim_push *kept = NULL;
    uint32_t count = 0;
    for (const struct sim_push *push = first; push < end; push++) {
        if (push->sum != first->sum) {
            continue;
        }
        struct dl_packing packing;
        if (count == DL_SUMMANDS_MAX || !sim_push_packing(push, fragment, &packing) || push->codec != first->codec ||
            push->encoded_bytes != first->encoded_bytes ||
            !sy_sum_is_possible(push->spread, fragment->slice_count, DL_SUMMANDS_MAX)) {
            return dl_err_set(err, DL_EINVAL, "learner %u's push does not fit its sum", push->learner);
        }
        kept = push->is_as_sent ? push : kept;
        summands[count++] = (struct sy_push){
            .codec = (enum dl_codec)push->codec, .encoded = push->encoded, .weight = sy_sum_weight(sync, &push->facts)};
    }
    DL_AUTO_FREE uint8_t *sum = malloc(first->encoded_bytes);
    if (sum == NULL) {
        return dl_err_set(err, DL_ENOMEM, "replay: no memory for a sum");
    }
    if (kept != NULL) {
        memcpy(sum, kept->encoded, kept->encoded_bytes);
    } else { /* Only the built-in trainer is executed, and it has no buffers. */
        sy_sum_encode(summands, count, (struct sy_blocks){0, fragment->padded_elements / DL_BLOCK}, sum);
    }
    for (struct sim_push *push = first; push < end; push++) {
        if (push->sum == first->sum) {
            memcpy(push->encoded, sum, push->encoded_bytes);
            push->is_as_sent = true;
        }
    }
    return DL_OK;
}

enum dl_rc sim_replay_add_sums(struct sim_replay *replay, const struct sim_commit *commit,
                               const struct dl_sync_spec *sync, struct dl_err *err)
{
    struct sim_push *pushes = &replay->record->pushes[commit->first_push], *end = pushes + commit->push_count;
    for (struct sim_push *push = pushes; push < end; push++) {
        const struct sim_push *first = pushes;
        while (first->sum != push->sum) {
            first++;
        }
        if (push->sum != 0 && push == first &&
            add_sum(&replay->record->layout->fragments[commit->fragment], sync, push, end, err) != DL_OK) {
            return dl_err_wrap(err, "round %" PRIu64 ", fragment %u", commit->round, commit->fragment);
        }
    }
    return DL_OK;
}
