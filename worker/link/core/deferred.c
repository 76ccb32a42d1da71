/* Decides which work on pushes and updates may overlap the trainer's next steps.
 *
 * A push needs the trainer only for a copy of the parameters. An update that keeps the local progress adds a correction
 * that does not depend on the parameters. So it is computed in the background and added at a later boundary, and no
 * step is lost. An update that overwrites is applied at once, because every step before it is wasted. */
#include "worker/link/core/deferred.h"

#include <assert.h>

#include "common/mem.h"
#include "worker/link/core/missed.h"

/* Limits the pushes in the background, and the updates, to four steps' worth at the default interval. The trainer waits
 * for further ones, which bounds their memory. */
static uint32_t deferred_max(const struct wk_link *link)
{
    return DL_MAX(4u, wk_fragment_count(link) / 6);
}

static bool is_ending(const struct wk_link *link, uint32_t p)
{
    return link->ending.leaving || link->fragments[p].is_final || link->conns[wk_shard_of(link, p)].stopped;
}

bool wk_may_defer_push(const struct wk_link *link, uint32_t p)
{
    uint32_t encoding = 0;
    for (uint32_t i = 0; i < wk_fragment_count(link); i++) {
        if (i != p && link->fragments[i].push.state == WK_PUSH_COPYING) {
            return false; /* There is staging memory for one. */
        }
        encoding += link->fragments[i].push.state == WK_PUSH_SNAPSHOT;
    }
    return encoding < deferred_max(link) && wk_nobody_waits(&link->fragments[p].pull) && !is_ending(link, p);
}

static bool is_due_next(const struct wk_link *link, const struct wk_wait *wait)
{
    return wait->is_set && link->boundary.step + 1 >= wait->by_step;
}

bool wk_link_will_wait(const struct wk_link *link)
{
    uint32_t pulled = 0, encoding = 0;
    for (uint32_t p = 0; p < wk_fragment_count(link); p++) {
        const struct wk_fragment *fragment = &link->fragments[p];
        if (is_due_next(link, &link->waits.updates[p]) || is_due_next(link, &link->waits.pulls[wk_shard_of(link, p)]) ||
            (fragment->pulled && !wk_nobody_waits(&fragment->pull))) {
            return true;
        }
        pulled += fragment->pulled;
        encoding += fragment->push.state == WK_PUSH_SNAPSHOT;
    }
    return pulled > 0 && pulled + encoding > deferred_max(link);
}

/* Whether the fragment's update has to be applied at this boundary. */
static bool is_urgent(const struct wk_link *link, uint32_t p)
{
    const struct wk_fragment *fragment = &link->fragments[p];
    bool is_overtaken = fragment->slots[0].state == WK_SLOT_COMPLETE || fragment->slots[1].state == WK_SLOT_COMPLETE;
    bool is_awaited =
        fragment->pulled && (!wk_nobody_waits(&fragment->pull) || (fragment->pull.flags & DL_PULL_SEED) != 0);
    return is_overtaken || is_awaited || link->waits.updates[p].is_set || is_ending(link, p);
}

bool wk_may_defer_update(const struct wk_link *link, uint32_t p)
{
    uint32_t deferred = 0;
    for (uint32_t i = 0; i < wk_fragment_count(link); i++) {
        deferred += link->fragments[i].is_deferred;
    }
    return link->fragments[p].keeps && deferred < deferred_max(link) && !is_urgent(link, p);
}

bool wk_deferred_next(struct wk_link *link, struct wk_step *step)
{
    for (uint32_t p = 0; p < wk_fragment_count(link); p++) {
        struct wk_fragment *fragment = &link->fragments[p];
        if (fragment->is_deferred && fragment->deferred.staged) {
            fragment->is_deferred = false;
            *step = fragment->deferred;
            return true;
        }
        if (fragment->is_deferred && is_urgent(link, p)) {
            step->type = WK_STEP_YIELD;
            return true;
        }
    }
    return false;
}

void wk_link_on_staged(struct wk_link *link, uint32_t p)
{
    struct wk_fragment *fragment = &link->fragments[p];
    assert(fragment->is_deferred);
    fragment->deferred.later = false;
    fragment->deferred.staged = true;
}
