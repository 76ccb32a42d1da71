/* wk_link, the trainer's side: what happens at a step boundary, in this order: a copy that the last boundary began is
 * encoded, complete updates are applied, META is due, pulls are answered, and then, where the syncer asked for it, the
 * boundary waits. */
#include <assert.h>

#include "common/mem.h"
#include "worker/link/core/adaptive.h"
#include "worker/link/core/conn.h"
#include "worker/link/core/deferred.h"
#include "worker/link/core/ending.h"
#include "worker/link/core/flush.h"
#include "worker/link/core/fragment.h"
#include "worker/link/core/lease.h"
#include "worker/link/core/notes.h"
#include "worker/link/core/push.h"
#include "worker/link/core/recover_internal.h"
#include "worker/link/core/shard_counts.h"
#include "worker/link/core/update.h"
#include "worker/link/core/waits.h"

#define PAUSE_STEPS 50 /* A paused learner takes one step in the time of so many. */

void wk_link_on_step(struct wk_link *link, int64_t now_ns, uint64_t tokens, float loss)
{
    assert(link->boundary.joined);
    link->boundary.step++;
    link->boundary.tokens += tokens;
    link->boundary.loss = loss;
    link->boundary.idle_until_ns = 0;
    if (link->boundary.left_ns >= 0 && now_ns > link->boundary.left_ns) {
        link->boundary.step_ns = (uint64_t)(now_ns - link->boundary.left_ns);
        link->boundary.busy_ns += link->boundary.step_ns;
    }
    wk_fragments_on_step(link, tokens);
    wk_lease_boundary(link);
    link->boundary.meta_due = link->boundary.copy_due = true;
    wk_waits_on_boundary(link);
}

void wk_link_on_pause(struct wk_link *link, int64_t from_ns, int64_t until_ns)
{
    link->boundary.idle_from_ns = from_ns;
    link->boundary.idle_until_ns = until_ns;
}

void wk_link_on_poll(struct wk_link *link, int64_t now_ns)
{
    (void)now_ns;
    link->boundary.copy_due = true;
    wk_waits_on_boundary(link);
}

void wk_link_on_prepared(struct wk_link *link)
{
    link->boundary.prepared = true;
}

static bool all_adopted(const struct wk_link *link)
{
    for (uint32_t p = 0; p < wk_fragment_count(link); p++) {
        if (!link->fragments[p].adopted) {
            return false;
        }
    }
    return true;
}

void wk_link_on_applied(struct wk_link *link, uint32_t p)
{
    wk_update_on_applied(link, p);
    link->boundary.updates_applied++;
    link->boundary.last_round = DL_MAX(link->boundary.last_round, link->fragments[p].round);
    link->boundary.meta_due = true;
    link->boundary.joined = link->boundary.joined || all_adopted(link);
}

void wk_link_on_copying(struct wk_link *link, uint32_t p)
{
    if (wk_push_on_copying(link, p)) {
        link->boundary.copy_due = false;
    }
}

/* --- waiting ----------------------------------------------------------------------------------------------------- */

/* During an outage, steps beyond the budget could not count. Like the pause at the end, this returns now and then. */
static void pause_if_spent(struct wk_link *link, int64_t now_ns, int64_t *until_ns)
{
    bool is_spent = wk_budget_is_spent(link);
    bool pauses = link->identity.role == DL_ROLE_LEARNER && (is_spent || wk_outlasts_shard(link)) &&
                  wk_counts_await_shard(link, now_ns, UINT32_MAX);
    if (pauses && !link->boundary.is_paused && !is_spent) {
        wk_note(link, 2, "%s", "training pauses until the syncers answer, since one of them has ended the job");
    } else if (pauses && !link->boundary.is_paused) {
        wk_note(link, 2, "training pauses until the syncers answer, since the job's %llu tokens must have been trained",
                (unsigned long long)link->terms.token_budget);
    }
    link->boundary.is_paused = pauses;
    uint64_t wait_ms = DL_MAX(PAUSE_STEPS * link->boundary.step_ns / WK_NS_PER_MS, link->conns[0].timeout_ms);
    if (pauses) {
        (void)wk_waits_hold(link, now_ns, (uint32_t)DL_MIN(wait_ms, WK_WAIT_MS_MAX), until_ns);
    }
}

/* Whether this boundary must wait, and until when at most. */
static bool must_wait(struct wk_link *link, int64_t now_ns, int64_t *until_ns)
{
    *until_ns = -1;
    if (link->ending.leaving) {
        for (uint32_t i = 0; i < link->shards; i++) {
            *until_ns = wk_flush_is_pending(link, i) ? INT64_MAX : *until_ns;
        }
        return *until_ns >= 0;
    }
    wk_waits_hold_for_rounds(link, now_ns, until_ns);
    bool is_finished = wk_adaptive_is_finished(link) || wk_lease_is_stopped(link);
    if (is_finished) {
        /* Waits for STOP or for the end of a pass, but returns now and then, so that the trainer sees signals and its
         * collectives stay alive. */
        (void)wk_waits_hold(link, now_ns, link->conns[0].timeout_ms, until_ns);
    }
    pause_if_spent(link, now_ns, until_ns);
    return *until_ns >= 0;
}

static void go(struct wk_link *link, int64_t now_ns)
{
    wk_waits_on_go(link, now_ns);
    link->boundary.left_ns = now_ns;
}

static void mark_meta(struct wk_link *link)
{
    if (!link->boundary.meta_due || !link->boundary.joined) {
        return;
    }
    link->boundary.meta_due = false;
    for (uint32_t i = 0; i < link->shards; i++) {
        wk_conn_set_meta_due(link, i, true);
    }
}

static void next_step(struct wk_link *link, int64_t now_ns, struct wk_step *step)
{
    wk_waits_account(link, now_ns);
    if (link->ending.outcome.end != WK_END_NONE) {
        step->type = WK_STEP_DONE;
        return;
    }
    if (link->terms.layout == NULL) {
        if (wk_stop_reached(link, now_ns)) {
            step->type = WK_STEP_DONE;
        }
        return;
    }
    if (!link->boundary.prepared) {
        if (!wk_recover_goes_first(link, now_ns, step)) {
            step->type = WK_STEP_PREPARE;
        }
        return;
    }
    if (wk_push_next_encode(link, step) || wk_deferred_next(link, step) || wk_update_next_apply(link, step) ||
        wk_push_next_seed(link, step)) {
        return;
    }
    if (!wk_recover_is_over(link)) {
        if (wk_stop_reached(link, now_ns)) {
            step->type = WK_STEP_DONE;
            return;
        }
        step->type = wk_recover_step(link, now_ns, &step->until_ns) ? WK_STEP_FETCH : WK_STEP_WAIT;
        if (!wk_recover_is_over(link)) {
            return;
        }
    }
    mark_meta(link);
    if (wk_push_next_snapshot(link, step)) {
        return;
    }
    if (wk_stop_reached(link, now_ns)) {
        go(link, now_ns);
        step->type = WK_STEP_DONE;
    } else if (link->boundary.joined && wk_lease_awaited(link, now_ns, &step->until_ns)) {
        step->type = WK_STEP_WAIT;
    } else if (link->boundary.joined && !must_wait(link, now_ns, &step->until_ns)) {
        go(link, now_ns);
        step->type = WK_STEP_GO;
    } else if (!link->boundary.joined) {
        step->until_ns = INT64_MAX;
    } else {
        wk_waits_account(link, now_ns);
    }
}

/* A trainer may compile programs when a fragment first uses a codec, so only time that recurs is counted. */
static void time_next_exchange(struct wk_link *link, uint64_t *took_ns)
{
    link->boundary.exchange_ns =
        (15 * link->boundary.exchange_ns + DL_MIN(took_ns[0], DL_MIN(took_ns[1], took_ns[2]))) / 16;
    took_ns[2] = took_ns[1];
    took_ns[1] = took_ns[0];
    took_ns[0] = 0;
}

/* The trainer asks again as soon as it has done what it was asked to, which gives the duration. */
static void time_work(struct wk_link *link, int64_t now_ns)
{
    if (link->boundary.work == WK_STEP_SNAPSHOT || link->boundary.work == WK_STEP_ENCODE ||
        link->boundary.work == WK_STEP_APPLY) {
        uint64_t *took_ns = link->boundary.took_ns[link->boundary.work_fragment];
        if (link->boundary.work == WK_STEP_SNAPSHOT) {
            time_next_exchange(link, took_ns);
        }
        took_ns[0] += (uint64_t)DL_MAX(now_ns - link->boundary.work_ns, 0);
    }
    link->boundary.work_ns = now_ns;
}

void wk_link_next_step(struct wk_link *link, int64_t now_ns, struct wk_step *step)
{
    *step = (struct wk_step){.type = WK_STEP_WAIT, .until_ns = INT64_MAX};
    time_work(link, now_ns);
    next_step(link, now_ns, step);
    link->boundary.work = step->type;
    link->boundary.work_fragment = step->fragment;
    if (step->type == WK_STEP_WAIT) {
        step->until_ns = DL_MIN(step->until_ns, wk_stop_deadline(link, now_ns));
    }
    if (step->type == WK_STEP_DONE) {
        wk_push_abandon_copies(link);
    }
}
