/* Markers and channels of a checkpoint (cut.h). */
#include "syncer/core/rounds/cut.h"

static void tell(const struct sy_cut *cut, enum sy_action_type type, uint32_t m)
{
    sy_queue_add(cut->roster->shard->queue,
                 &(struct sy_queued){.type = (uint8_t)type, .member = m, .version = cut->id});
}

void sy_cut_left(struct sy_cut *cut, uint32_t m)
{
    if (cut->is_open[m]) {
        cut->is_open[m] = false;
        if (--cut->open_count == 0) {
            tell(cut, SY_ACT_CUT_CLOSED, SY_NO_MEMBER);
        }
    }
}

/* A cut that is still open when the next one is made stays as it is: the later markers imply its own. */
bool sy_cut_make(struct sy_cut *cut, uint64_t id)
{
    const struct sy_shard *shard = cut->roster->shard;
    if (id <= cut->id) {
        return false;
    }
    cut->id = id;
    cut->tokens = 0;
    cut->open_count = 0;
    for (uint32_t i = 0; i < shard->fragment_count; i++) {
        cut->versions[i] = shard->fragments[i].version;
    }
    tell(cut, SY_ACT_CUT, SY_NO_MEMBER);
    for (uint32_t m = 0; m < cut->roster->end; m++) {
        cut->is_open[m] = sy_is_learner(&cut->roster->members[m]);
        if (cut->is_open[m]) {
            cut->open_count++;
            tell(cut, SY_ACT_MARKER, m);
        }
    }
    if (cut->open_count == 0) {
        tell(cut, SY_ACT_CUT_CLOSED, SY_NO_MEMBER);
    }
    return true;
}

void sy_cut_marker(struct sy_cut *cut, uint32_t m, const struct dl_wire_marker *marker)
{
    uint32_t learner = cut->roster->members[m].learner;
    /* The proof does not cover the tokens, and false ones would keep this shard out of the checkpoint. */
    if (sy_cut_make(cut, marker->id) && (sy_is_trusted(cut->roster, learner) || learner == DL_OWNERS_LEARNER)) {
        cut->tokens = marker->checkpoint_tokens;
    }
    if (marker->id == cut->id && cut->is_open[m]) {
        sy_queue_add(cut->roster->shard->queue, &(struct sy_queued){.type = SY_ACT_CUT_LEARNER,
                                                                    .member = m,
                                                                    .version = marker->id,
                                                                    .round = marker->step,
                                                                    .tokens = marker->tokens});
        sy_cut_left(cut, m);
    }
}

/* A learner that joins after the cut hears of it before it gets a later version. */
void sy_cut_joined(struct sy_cut *cut, uint32_t m)
{
    if (cut->id > 0) {
        sy_cut_left(cut, m); /* Closes the channel of its previous connection. */
        tell(cut, SY_ACT_MARKER, m);
    }
}
