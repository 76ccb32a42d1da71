/* Tracks the pulls and updates that a boundary has to wait for, and accounts for the time spent waiting. */
#include "worker/link/core/waits.h"

#include "common/mem.h"
#include "worker/link/core/conn.h"
#include "worker/link/core/notes.h"

static struct wk_wait wait_within(const struct wk_link *link, uint32_t steps, uint32_t wait_ms)
{
    return (struct wk_wait){.is_set = steps != DL_UNBOUNDED,
                            .by_step = link->boundary.step + steps,
                            .wait_ms = DL_MIN(wait_ms, (uint32_t)WK_WAIT_MS_MAX)};
}

void wk_waits_expect_pull(struct wk_link *link, uint32_t shard, uint32_t within_steps, uint32_t wait_ms)
{
    link->waits.pulls[shard] = wait_within(link, within_steps, wait_ms);
}

void wk_waits_expect_update(struct wk_link *link, const struct dl_wire_pull *pull, uint32_t p, uint64_t round)
{
    link->waits.updates[p] = wait_within(link, pull->update_within_steps, pull->wait_ms);
    link->waits.updates[p].round = round;
}

void wk_waits_end_pull(struct wk_link *link, uint32_t shard)
{
    link->waits.pulls[shard].is_set = false;
}

void wk_waits_end_update(struct wk_link *link, uint32_t p)
{
    link->waits.updates[p].is_set = false;
}

void wk_waits_end_shard(struct wk_link *link, uint32_t shard)
{
    wk_waits_end_pull(link, shard);
    WK_FOR_SHARD(link, shard, p)
    {
        wk_waits_end_update(link, p);
    }
}

/* One reason to wait: true while its bound is not reached.
 * A learner that goes on makes the others wait until its next step ends, so it waits at least as long as the last one
 * took. The syncer's bound may be shorter: it is a guess before the first step, and never above sync.timeoutSeconds. */
bool wk_waits_hold(struct wk_link *link, int64_t now_ns, uint32_t wait_ms, int64_t *until_ns)
{
    int64_t since_ns = link->waits.waiting_ns >= 0 ? link->waits.waiting_ns : now_ns;
    int64_t step_ns = (int64_t)DL_MIN(link->boundary.step_ns, (uint64_t)WK_WAIT_MS_MAX * WK_NS_PER_MS);
    int64_t bound_ns = since_ns + DL_MAX((int64_t)wait_ms * WK_NS_PER_MS, step_ns);
    if (now_ns >= bound_ns) {
        return false;
    }
    link->waits.waiting_ns = since_ns;
    *until_ns = DL_MAX(*until_ns, bound_ns);
    return true;
}

static bool is_due(const struct wk_link *link, const struct wk_wait *wait)
{
    return wait->is_set && link->boundary.step >= wait->by_step;
}

/* A wait that reached its bound is not taken up again. */
void wk_waits_hold_for_rounds(struct wk_link *link, int64_t now_ns, int64_t *until_ns)
{
    for (uint32_t i = 0; i < link->shards; i++) {
        const struct wk_wait *wait = &link->waits.pulls[i];
        if (is_due(link, wait) && !wk_waits_hold(link, now_ns, wait->wait_ms, until_ns)) {
            wk_waits_end_pull(link, i);
            wk_note(link, 0, "waited in vain step=%llu shard=%u for=pull", (unsigned long long)link->boundary.step, i);
        }
    }
    for (uint32_t p = 0; p < wk_fragment_count(link); p++) {
        const struct wk_wait *wait = &link->waits.updates[p];
        if (is_due(link, wait) && !wk_waits_hold(link, now_ns, wait->wait_ms, until_ns)) {
            wk_waits_end_update(link, p);
            wk_note(link, 0, "waited in vain step=%llu fragment=%u for=update", (unsigned long long)link->boundary.step,
                    p);
        }
    }
}

bool wk_stands_for_pull(const struct wk_link *link)
{
    for (uint32_t i = 0; i < link->shards && link->waits.waiting_ns >= 0; i++) {
        if (is_due(link, &link->waits.pulls[i])) {
            return true;
        }
    }
    return false;
}

/* Counts what the wait was for, and tells the syncers when it begins to be for a PULL: a round never waits for a
 * learner that waits for that round to open. */
void wk_waits_account(struct wk_link *link, int64_t now_ns)
{
    if (link->waits.stood_for_pull) {
        link->waits.waited_pull_ns += (uint64_t)(now_ns - link->waits.counted_ns);
    }
    bool stands = wk_stands_for_pull(link);
    for (uint32_t i = 0; i < link->shards && stands && !link->waits.stood_for_pull; i++) {
        wk_conn_set_meta_due(link, i, true);
    }
    link->waits.stood_for_pull = stands;
    link->waits.counted_ns = now_ns;
}

void wk_waits_on_boundary(struct wk_link *link)
{
    link->waits.waiting_ns = -1;
}

void wk_waits_on_go(struct wk_link *link, int64_t now_ns)
{
    if (link->waits.waiting_ns >= 0) {
        link->waits.waited_ns += (uint64_t)(now_ns - link->waits.waiting_ns);
        link->waits.waiting_ns = -1;
    }
}
