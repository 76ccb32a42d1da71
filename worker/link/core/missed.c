/* wk_link, pushes that missed their round.
 *
 * A learner whose steps are long against the rounds answers when a round is over, and the update of that round then
 * replaces what it has trained: its work would be lost, round after round. So what no push has carried yet is snapshot
 * before an update replaces it, and a push that came too late is kept. When the fragment's next PULL says so
 * (DL_PULL_MISSED: the syncer does not expect that a fresh one would come in time), it goes out as soon as the PULL
 * comes, without waiting for a boundary, with the base version that it started from; else it gives way to a fresh one.
 * The syncer weighs it, or refuses it as stale_base. One push a fragment is kept, in the place that pushes have anyway.
 * Only where nobody waits: in a synchronous form and in warm-up, who is late is just absent. */
#include "worker/link/core/missed.h"

bool wk_nobody_waits(const struct dl_wire_pull *pull)
{
    return pull->pull_within_steps == DL_UNBOUNDED && pull->update_within_steps == DL_UNBOUNDED;
}

bool wk_is_unheard(const struct wk_link *link, uint32_t p)
{
    const struct wk_fragment *fragment = &link->fragments[p];
    const struct wk_push *push = &fragment->push;
    bool room = push->state == WK_PUSH_NONE || push->state == WK_PUSH_MISSED;
    return link->identity.keep_missed && link->boundary.joined && !link->ending.leaving && fragment->version > 0 &&
           fragment->steps > 0 && fragment->pushed_base != fragment->version && wk_nobody_waits(&fragment->pull) &&
           room && !wk_push_is_being_read(link, p);
}

bool wk_missed_offer(struct wk_link *link, uint32_t p, const struct dl_wire_pull *pull)
{
    struct wk_fragment *fragment = &link->fragments[p];
    struct wk_push *push = &fragment->push;
    /* When the kept push is based on the current version, a fresh snapshot says more, since nothing trained on that
     * version has been replaced. */
    bool fits = (pull->flags & DL_PULL_MISSED) != 0 && push->head.facts.base_version < pull->version;
    if (!link->identity.keep_missed || push->state == WK_PUSH_NONE || push->dropped || push->seed || !fits) {
        return false;
    }
    push->missed = push->kept = false;
    push->head.round = pull->round;
    push->offset = 0;
    push->order = ++link->pushes.queued;
    if (push->state != WK_PUSH_SNAPSHOT &&
        push->state != WK_PUSH_COPYING) { /* Else the trainer says when it is ready. */
        push->state = WK_PUSH_READY;
    }
    return true;
}

bool wk_missed_late(struct wk_link *link, uint32_t p, uint64_t round)
{
    struct wk_fragment *fragment = &link->fragments[p];
    struct wk_push *push = &fragment->push;
    bool whole =
        push->state == WK_PUSH_READY || push->state == WK_PUSH_SENDING || (push->state == WK_PUSH_NONE && push->kept);
    if (!link->identity.keep_missed || !whole || push->head.round != round || push->dropped || push->seed ||
        !wk_nobody_waits(&fragment->pull)) {
        return false;
    }
    push->kept = false;
    push->state = WK_PUSH_MISSED;
    return true;
}
