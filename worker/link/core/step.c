/* wk_link, the trainer's side: what happens at a step boundary, in this order: a copy that the last boundary began is
 * encoded, complete updates are applied, META is due, pulls are answered, and then, where the syncer asked for it, the
 * boundary waits. */
#include <assert.h>
#include <stddef.h>
#include <stdio.h>

#include "common/mem.h"
#include "common/spec/table.h"
#include "common/tensor/codec.h"
#include "worker/link/core/orthogonal.h"
#include "worker/link/core/state.h"

#define SILENT_HEARTBEATS 3 /* A frozen machine closes no connection. */
#define PAUSE_STEPS 50      /* A paused learner takes one step in the time of so many. */

void wk_link_on_step(struct wk_link *link, int64_t now_ns, uint64_t tokens, float loss)
{
    assert(link->joined);
    link->step++;
    link->tokens += tokens;
    link->loss = loss;
    if (link->left_ns >= 0 && now_ns > link->left_ns) {
        link->step_ns = (uint64_t)(now_ns - link->left_ns);
        link->busy_ns += link->step_ns;
    }
    for (uint32_t p = 0; p < wk_fragment_count(link); p++) {
        link->fragments[p].steps++;
        link->fragments[p].tokens += tokens;
    }
    wk_lease_boundary(link);
    link->boundary_due = link->copy_due = true;
    link->waiting_ns = -1;
}

void wk_link_on_poll(struct wk_link *link, int64_t now_ns)
{
    (void)now_ns;
    link->copy_due = true;
    link->waiting_ns = -1;
}

void wk_link_on_prepared(struct wk_link *link)
{
    link->prepared = true;
}

/* --- the first state --------------------------------------------------------------------------------------------- */

/* Few are on their way to a shard at a time, so that a first learner holds no second copy of the whole model. One whose
 * push was dropped does not count: the syncer may have it, and then sends no update before it has all. */
static bool next_seed(struct wk_link *link, struct wk_step *step)
{
    uint32_t waiting[DL_SPEC_SHARDS_MAX] = {0};
    for (uint32_t p = 0; p < wk_fragment_count(link); p++) {
        const struct wk_push *push = &link->fragments[p].push;
        waiting[wk_shard_of(link, p)] += push->seed && push->state != WK_PUSH_NONE;
    }
    for (uint32_t p = 0; p < wk_fragment_count(link); p++) {
        const struct wk_fragment *fragment = &link->fragments[p];
        bool is_asked = fragment->pulled && (fragment->pull.flags & DL_PULL_SEED) != 0;
        if (is_asked && !wk_has_base(link, fragment) && fragment->push.state != WK_PUSH_SNAPSHOT &&
            waiting[wk_shard_of(link, p)] < WK_SEEDS_MAX) {
            step->type = WK_STEP_SEED;
            step->fragment = p;
            return true;
        }
    }
    return false;
}

void wk_link_on_seed(struct wk_link *link, uint32_t p)
{
    link->fragments[p].seeded = true;
    wk_push_seed(link, p);
}

/* --- updates ----------------------------------------------------------------------------------------------------- */

/* The newest complete update; an older one beside it has nothing to add. */
static struct wk_slot *complete_slot(struct wk_fragment *fragment, uint32_t *index)
{
    struct wk_slot *best = NULL;
    for (uint32_t i = 0; i < WK_SLOTS; i++) {
        struct wk_slot *slot = &fragment->slots[i];
        if (slot->state == WK_SLOT_COMPLETE) {
            if (best != NULL && best->update.version > slot->update.version) {
                slot->state = WK_SLOT_FREE;
                continue;
            }
            if (best != NULL) {
                best->state = WK_SLOT_FREE;
            }
            best = slot;
            *index = i;
        }
    }
    return best;
}

static void begin_snapshot(struct wk_link *link, uint32_t p, uint64_t round, bool missed, struct wk_step *step)
{
    struct wk_fragment *fragment = &link->fragments[p];
    bool adaptive = !missed && (fragment->pull.flags & DL_PULL_ADAPTIVE) != 0;
    enum dl_codec codec = adaptive ? (enum dl_codec)fragment->pull.codec : link->compression;
    fragment->pulled = false;
    fragment->is_flushed = link->leaving;
    fragment->push = (struct wk_push){
        .state = WK_PUSH_SNAPSHOT,
        .missed = missed,
        .adaptive = adaptive,
        .pending = adaptive,
        .side = adaptive && (fragment->pull.flags & DL_PULL_ORTHOGONAL) != 0 ? wk_orthogonal_side(fragment->tokens) : 0,
        .head = {.round = round,
                 .fragment = p,
                 .facts = wk_push_facts(link, p, fragment->version),
                 .codec = (uint8_t)codec,
                 .step_scale = link->scale_applied,
                 .bytes = dl_codec_bytes(codec, link->layout->fragments[p].padded_elements)},
    };
    step->type = WK_STEP_SNAPSHOT;
    step->fragment = p;
    step->codec = codec;
    step->side = fragment->push.side;
}

/* The copy under way is encoded at the next boundary; earlier when an update comes, for that changes the base copy. */
static bool next_encode(struct wk_link *link, struct wk_step *step)
{
    for (uint32_t p = 0; p < wk_fragment_count(link); p++) {
        struct wk_fragment *fragment = &link->fragments[p];
        bool overtaken = fragment->slots[0].state == WK_SLOT_COMPLETE || fragment->slots[1].state == WK_SLOT_COMPLETE;
        if (fragment->push.state == WK_PUSH_COPYING &&
            (link->copy_due || overtaken || link->leaving || fragment->is_final)) {
            step->later = !overtaken && wk_may_defer_push(link, p);
            fragment->push.state = WK_PUSH_SNAPSHOT;
            step->type = WK_STEP_ENCODE;
            step->fragment = p;
            step->codec = (enum dl_codec)fragment->push.head.codec;
            step->side = fragment->push.side;
            return true;
        }
    }
    return false;
}

/* What the update replaces, and no push has carried, is snapshot first: for the round that asks for it, or, where the
 * update says that this one is over, for the next. */
static bool rescue(struct wk_link *link, uint32_t p, const struct dl_wire_update *update, struct wk_step *step)
{
    if (!wk_is_unheard(link, p)) {
        return false;
    }
    const struct wk_fragment *fragment = &link->fragments[p];
    bool open =
        fragment->pulled && fragment->pull.version >= update->version && (fragment->pull.flags & DL_PULL_MISSED) != 0;
    bool still_pulled = fragment->pulled && fragment->pull.version >= update->version && !open;
    begin_snapshot(link, p, fragment->pulled ? fragment->pull.round : update->round, !open, step);
    link->fragments[p].pulled = still_pulled;
    return true;
}

/* What was trained since the snapshot can be kept only when the update merges the very round that the snapshot was for.
 * A push that missed its round and went into a later one does not count: the tape names the snapshot by its first
 * round, and replay could not tell from which snapshot on progress was kept. */
static bool can_rebase(const struct wk_link *link, const struct wk_fragment *fragment,
                       const struct dl_wire_update *update)
{
    const struct wk_push *push = &fragment->push;
    return link->apply == DL_APPLY_REBASE && push->kept && push->head.round == update->round &&
           push->snapshot_round == update->round && push->head.facts.base_version == fragment->version &&
           push->state == WK_PUSH_NONE;
}

static bool next_apply(struct wk_link *link, struct wk_step *step)
{
    for (uint32_t p = 0; p < wk_fragment_count(link); p++) {
        struct wk_fragment *fragment = &link->fragments[p];
        struct wk_slot *slot = complete_slot(fragment, &step->slot);
        if (slot == NULL) {
            continue;
        }
        if (fragment->push.state == WK_PUSH_SNAPSHOT) {
            step->type = WK_STEP_YIELD; /* The background thread is reading the base copy. */
            return true;
        }
        if (slot->update.flags == 0 && rescue(link, p, &slot->update, step)) {
            return true;
        }
        struct wk_push *push = &fragment->push;
        if (push->seed && push->state != WK_PUSH_NONE) {
            /* Its bytes are the base copy, which is about to change; the syncer has what it asked for, or asks again.
             */
            wk_push_drop(push, &link->conns[wk_shard_of(link, p)], p);
            if (push->state != WK_PUSH_NONE) {
                step->type = WK_STEP_YIELD;
                return true;
            }
        }
        slot->state = WK_SLOT_APPLYING;
        step->type = WK_STEP_APPLY;
        step->fragment = p;
        step->codec = (enum dl_codec)slot->update.codec;
        /* An evaluator has nothing of its own to mix in: it measures and exports the ensemble's parameters. */
        bool mixes = fragment->adopted && fragment->version > 0 && link->role == DL_ROLE_LEARNER;
        step->alpha = mixes ? link->alpha : 0.0f;
        /* Remembered: the push may become complete while the trainer is at it. */
        step->rebase = fragment->rebases = can_rebase(link, fragment, &slot->update);
        step->push_codec = (enum dl_codec)push->head.codec;
        fragment->keeps = false;
        if (slot->update.flags != 0) {
            wk_adaptive_plan_apply(link, &slot->update, step);
        }
        step->later = wk_may_defer_update(link, p);
        return true;
    }
    return false;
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
    struct wk_fragment *fragment = &link->fragments[p];
    struct wk_slot *slot = NULL;
    for (uint32_t i = 0; i < WK_SLOTS; i++) {
        if (fragment->slots[i].state == WK_SLOT_APPLYING) {
            slot = &fragment->slots[i];
        }
    }
    assert(slot != NULL);
    const struct dl_wire_update *update = &slot->update;
    char text[DL_TAPE_TEXT_MAX] = "";
    if (update->flags != 0) {
        wk_adaptive_describe(fragment, update, text);
    }
    wk_link_tape(link, "apply", p, update->version, fragment->rebases ? fragment->push.head.round : 0, update->round,
                 text);
    if (fragment->rebases) {
        /* What was trained since the snapshot is still there and has not been merged: it stays counted. */
        fragment->steps = (uint32_t)(link->step - fragment->push.head.facts.step);
        fragment->tokens -= fragment->push.head.facts.tokens;
    } else if (!fragment->keeps) {
        fragment->steps = 0;
        fragment->tokens = 0;
    }
    fragment->push.kept = false;
    fragment->push.snapshot_round = 0; /* A push that is still on its way is of what is now replaced. */
    fragment->version = slot->forgotten ? 0 : update->version;
    fragment->round = update->round;
    fragment->applied_step = link->step;
    fragment->adopted = true;
    fragment->seeded = fragment->reported = false;
    fragment->quantized = dl_wire_update_is_lossy(update);
    slot->state = WK_SLOT_FREE;
    slot->forgotten = false;
    link->updates_applied++;
    link->last_round = DL_MAX(link->last_round, update->round);
    link->boundary_due = true;
    if (fragment->awaits_update && update->round >= fragment->update_round) {
        fragment->awaits_update = false;
    }
    link->joined = link->joined || all_adopted(link);
    wk_push_seed(link, p);
}

bool wk_link_push_is_over(const struct wk_link *link, uint32_t p)
{
    const struct wk_push *push = &link->fragments[p].push;
    const struct wk_conn *conn = &link->conns[wk_shard_of(link, p)];
    bool is_needed = push->kept && !(link->is_sharded && push->adaptive); /* Shards rebase on their own copies. */
    return push->state == WK_PUSH_NONE && !is_needed && !(conn->chunk_busy && conn->chunk_fragment == p);
}

/* --- pulls ------------------------------------------------------------------------------------------------------- */

static void answer_none(struct wk_fragment *fragment, uint32_t p, enum dl_verdict reason)
{
    fragment->pulled = fragment->is_final = false;
    fragment->none_due = true;
    fragment->none =
        (struct dl_wire_push_none){.round = fragment->pull.round, .fragment = p, .reason = (uint8_t)reason};
}

static bool newer_is_coming(const struct wk_fragment *fragment, uint64_t than)
{
    for (uint32_t i = 0; i < WK_SLOTS; i++) {
        if (fragment->slots[i].state != WK_SLOT_FREE && fragment->slots[i].update.version > than) {
            return true;
        }
    }
    return false;
}

/* Looks at one pending pull: true when `step` says what the trainer has to do for it. */
static bool answer_pull(struct wk_link *link, uint32_t p, struct wk_step *step)
{
    struct wk_fragment *fragment = &link->fragments[p];
    const struct dl_wire_pull *pull = &fragment->pull;
    if ((pull->flags & DL_PULL_SEED) != 0) {
        return false; /* Answered without a snapshot. */
    }
    bool adaptive = (pull->flags & DL_PULL_ADAPTIVE) != 0;
    if (!adaptive && pull->version < fragment->version) {
        answer_none(fragment, p, DL_VERDICT_LATE);
        return false;
    }
    bool stale_will_do = (pull->flags & DL_PULL_MISSED) != 0 && wk_is_unheard(link, p);
    uint64_t base = adaptive ? DL_MAX(pull->min_base, fragment->version) : pull->version;
    if (fragment->is_deferred || newer_is_coming(fragment, base) || (base > fragment->version && !stale_will_do)) {
        return false; /* The update on its way decides. */
    }
    if (fragment->steps == 0) {
        answer_none(fragment, p, DL_VERDICT_NOTHING);
        return false;
    }
    struct wk_push *push = &fragment->push;
    if (push->state != WK_PUSH_NONE) {
        wk_push_drop(push, &link->conns[wk_shard_of(link, p)], p);
        if (push->state != WK_PUSH_NONE) {
            step->type = WK_STEP_YIELD;
            return true;
        }
    }
    step->later = wk_may_defer_push(link, p);
    begin_snapshot(link, p, pull->round, false, step);
    return true;
}

static bool next_snapshot(struct wk_link *link, struct wk_step *step)
{
    uint32_t count = wk_fragment_count(link), first = wk_flush_first(link);
    for (uint32_t i = 0; i < count; i++) {
        uint32_t p = (first + i) % count;
        if (link->fragments[p].pulled && answer_pull(link, p, step)) {
            return true;
        }
    }
    return false;
}

static bool is_pulled(const struct wk_link *link, uint32_t shard)
{
    WK_FOR_SHARD(link, shard, p)
    {
        if (link->fragments[p].pulled) {
            return true;
        }
    }
    return false;
}

/* For the tape: a snapshot is of the boundary at which it began. */
static void note_snapshot(struct wk_link *link, uint32_t p)
{
    struct wk_push *push = &link->fragments[p].push;
    const struct dl_wire_push *head = &push->head;
    char form[DL_TAPE_TEXT_MAX];
    snprintf(form, sizeof form, "%s%s", dl_spec_enum_name("sync.compression", head->codec),
             push->side > 0 ? WK_TAPE_ORTHOGONAL : "");
    wk_link_tape(link, "snapshot", p, head->facts.base_version, head->round, head->facts.steps,
                 push->adaptive ? form : NULL);
    push->snapshot_round = head->round;
    push->head.tape = link->tape.made;
}

void wk_link_on_copying(struct wk_link *link, uint32_t p)
{
    struct wk_push *push = &link->fragments[p].push;
    assert(push->state == WK_PUSH_SNAPSHOT && !push->missed);
    if (push->dropped) {
        wk_push_dropped(link, p);
        return;
    }
    note_snapshot(link, p);
    push->state = WK_PUSH_COPYING;
    link->copy_due = false;
}

void wk_link_on_deferred(struct wk_link *link, const struct wk_step *step)
{
    assert(step->later);
    struct wk_fragment *fragment = &link->fragments[step->fragment];
    if (step->type == WK_STEP_APPLY) {
        fragment->is_deferred = true;
        fragment->deferred = *step;
    } else if (step->type == WK_STEP_SNAPSHOT && !fragment->push.dropped) {
        note_snapshot(link, step->fragment);
    }
}

void wk_link_on_snapshot(struct wk_link *link, uint32_t p)
{
    struct wk_fragment *fragment = &link->fragments[p];
    struct wk_push *push = &fragment->push;
    assert(push->state == WK_PUSH_SNAPSHOT);
    if (push->dropped) {
        wk_push_dropped(link, p);
        return;
    }
    if (push->head.tape == 0) {
        note_snapshot(link, p);
    }
    fragment->pushed_base = push->head.facts.base_version;
    if (push->missed) {
        push->state = WK_PUSH_MISSED;
        return;
    }
    push->state = WK_PUSH_READY;
    push->order = ++link->push_order;
    const struct dl_wire_pull *pull = &fragment->pull;
    struct wk_conn *conn = &link->conns[wk_shard_of(link, p)];
    /* A pull that came meanwhile is the next one. */
    conn->awaits_pull = pull->pull_within_steps != DL_UNBOUNDED && !is_pulled(link, wk_shard_of(link, p));
    conn->pull_by = link->step + pull->pull_within_steps;
    conn->pull_wait_ms = DL_MIN(pull->wait_ms, (uint32_t)WK_WAIT_MS_MAX);
    fragment->awaits_update = pull->update_within_steps != DL_UNBOUNDED;
    fragment->update_by = link->step + pull->update_within_steps;
    fragment->update_round = push->head.round;
    fragment->update_wait_ms = conn->pull_wait_ms;
}

void wk_link_on_failed(struct wk_link *link)
{
    link->flushes = false;
    for (uint32_t p = 0; p < wk_fragment_count(link); p++) {
        struct wk_push *push = &link->fragments[p].push;
        if (push->state == WK_PUSH_SNAPSHOT || push->state == WK_PUSH_COPYING) {
            *push = (struct wk_push){.state = WK_PUSH_NONE};
        }
    }
}

/* --- waiting ----------------------------------------------------------------------------------------------------- */

/* One reason to wait: true while its bound is not reached. A wait that reached its bound is not taken up again.
 * A learner that goes on makes the others wait until its next step ends, so it waits at least as long as the last one
 * took. The syncer's bound may be shorter: it is a guess before the first step, and never above sync.timeoutSeconds. */
static bool still_waits(struct wk_link *link, int64_t now_ns, uint32_t wait_ms, bool *awaits, int64_t *until_ns)
{
    int64_t since_ns = link->waiting_ns >= 0 ? link->waiting_ns : now_ns;
    int64_t step_ns = (int64_t)DL_MIN(link->step_ns, (uint64_t)WK_WAIT_MS_MAX * WK_NS_PER_MS);
    int64_t bound_ns = since_ns + DL_MAX((int64_t)wait_ms * WK_NS_PER_MS, step_ns);
    if (now_ns >= bound_ns) {
        *awaits = false;
        return false;
    }
    link->waiting_ns = since_ns;
    *until_ns = DL_MAX(*until_ns, bound_ns);
    return true;
}

static bool has_silent_shard(const struct wk_link *link, int64_t now_ns)
{
    for (uint32_t i = 0; i < link->shards; i++) {
        const struct wk_conn *conn = &link->conns[i];
        int64_t silence_ns = SILENT_HEARTBEATS * (int64_t)conn->heartbeat_ms * WK_NS_PER_MS;
        if (!conn->stopped && (conn->state != WK_CONN_READY || now_ns - conn->heard_ns > silence_ns)) {
            return true;
        }
    }
    return false;
}

/* During an outage, steps beyond the budget could not count. Like the pause at the end, this returns now and then. */
static void pause_if_spent(struct wk_link *link, int64_t now_ns, int64_t *until_ns)
{
    bool pauses = link->role == DL_ROLE_LEARNER && wk_budget_is_spent(link) && has_silent_shard(link, now_ns);
    if (pauses && !link->is_paused) {
        wk_note(link, 2, "training pauses until the syncers answer, since the job's %llu tokens must have been trained",
                (unsigned long long)link->token_budget);
    }
    link->is_paused = pauses;
    uint64_t wait_ms = DL_MAX(PAUSE_STEPS * link->step_ns / WK_NS_PER_MS, link->conns[0].timeout_ms);
    if (pauses) {
        (void)still_waits(link, now_ns, (uint32_t)DL_MIN(wait_ms, WK_WAIT_MS_MAX), &pauses, until_ns);
    }
}

/* Whether this boundary must wait, and until when at most. */
static bool must_wait(struct wk_link *link, int64_t now_ns, int64_t *until_ns)
{
    *until_ns = -1;
    if (link->leaving) {
        for (uint32_t i = 0; i < link->shards; i++) {
            *until_ns = wk_flush_is_pending(link, i) ? INT64_MAX : *until_ns;
        }
        return *until_ns >= 0;
    }
    for (uint32_t i = 0; i < link->shards; i++) {
        struct wk_conn *conn = &link->conns[i];
        if (conn->awaits_pull && link->step >= conn->pull_by &&
            !still_waits(link, now_ns, conn->pull_wait_ms, &conn->awaits_pull, until_ns)) {
            wk_note(link, 0, "waited in vain step=%llu shard=%u for=pull", (unsigned long long)link->step, i);
        }
    }
    for (uint32_t p = 0; p < wk_fragment_count(link); p++) {
        struct wk_fragment *fragment = &link->fragments[p];
        if (fragment->awaits_update && link->step >= fragment->update_by &&
            !still_waits(link, now_ns, fragment->update_wait_ms, &fragment->awaits_update, until_ns)) {
            wk_note(link, 0, "waited in vain step=%llu fragment=%u for=update", (unsigned long long)link->step, p);
        }
    }
    bool is_finished = wk_adaptive_is_finished(link) || wk_lease_is_stopped(link);
    if (is_finished) {
        /* Waits for STOP or for the end of a pass, but returns now and then, so that the trainer sees signals and its
         * collectives stay alive. */
        (void)still_waits(link, now_ns, link->conns[0].timeout_ms, &is_finished, until_ns);
    }
    pause_if_spent(link, now_ns, until_ns);
    return *until_ns >= 0;
}

bool wk_stands_for_pull(const struct wk_link *link)
{
    for (uint32_t i = 0; i < link->shards && link->waiting_ns >= 0; i++) {
        if (link->conns[i].awaits_pull && link->step >= link->conns[i].pull_by) {
            return true;
        }
    }
    return false;
}

/* Counts what the wait was for, and tells the syncers when it begins to be for a PULL: a round never waits for a
 * learner that waits for that round to open. */
static void look_what_for(struct wk_link *link, int64_t now_ns)
{
    if (link->stood_for_pull) {
        link->waited_pull_ns += (uint64_t)(now_ns - link->counted_ns);
    }
    bool stands = wk_stands_for_pull(link);
    for (uint32_t i = 0; i < link->shards && stands && !link->stood_for_pull; i++) {
        link->conns[i].meta_due = link->role == DL_ROLE_LEARNER;
    }
    link->stood_for_pull = stands;
    link->counted_ns = now_ns;
}

static void go(struct wk_link *link, int64_t now_ns)
{
    if (link->waiting_ns >= 0) {
        link->waited_ns += (uint64_t)(now_ns - link->waiting_ns);
        link->waiting_ns = -1;
    }
    link->left_ns = now_ns;
}

static void mark_meta(struct wk_link *link)
{
    if (!link->boundary_due || !link->joined) {
        return;
    }
    link->boundary_due = false;
    for (uint32_t i = 0; i < link->shards; i++) {
        link->conns[i].meta_due = link->role == DL_ROLE_LEARNER;
    }
}

static void next_step(struct wk_link *link, int64_t now_ns, struct wk_step *step)
{
    look_what_for(link, now_ns);
    if (link->outcome.end != WK_END_NONE) {
        step->type = WK_STEP_DONE;
        return;
    }
    if (link->layout == NULL) {
        if (wk_stop_reached(link, now_ns)) {
            step->type = WK_STEP_DONE;
        }
        return;
    }
    if (!link->prepared) {
        if (!wk_recover_goes_first(link, now_ns, step)) {
            step->type = WK_STEP_PREPARE;
        }
        return;
    }
    if (next_encode(link, step) || wk_deferred_next(link, step) || next_apply(link, step) || next_seed(link, step)) {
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
    if (next_snapshot(link, step)) {
        return;
    }
    if (wk_stop_reached(link, now_ns)) {
        go(link, now_ns);
        step->type = WK_STEP_DONE;
    } else if (link->joined && wk_lease_awaited(link, now_ns, &step->until_ns)) {
        step->type = WK_STEP_WAIT;
    } else if (link->joined && !must_wait(link, now_ns, &step->until_ns)) {
        go(link, now_ns);
        step->type = WK_STEP_GO;
    } else if (!link->joined) {
        step->until_ns = INT64_MAX;
    } else {
        look_what_for(link, now_ns);
    }
}

/* A trainer may compile programs when a fragment first uses a codec, so only time that recurs is counted. */
static void time_next_exchange(struct wk_link *link, uint64_t *took_ns)
{
    link->exchange_ns = (15 * link->exchange_ns + DL_MIN(took_ns[0], DL_MIN(took_ns[1], took_ns[2]))) / 16;
    took_ns[2] = took_ns[1];
    took_ns[1] = took_ns[0];
    took_ns[0] = 0;
}

/* The trainer asks again as soon as it has done what it was asked to, which gives the duration. */
static void time_work(struct wk_link *link, int64_t now_ns)
{
    if (link->work == WK_STEP_SNAPSHOT || link->work == WK_STEP_ENCODE || link->work == WK_STEP_APPLY) {
        uint64_t *took_ns = link->fragments[link->work_fragment].exchange_ns;
        if (link->work == WK_STEP_SNAPSHOT) {
            time_next_exchange(link, took_ns);
        }
        took_ns[0] += (uint64_t)DL_MAX(now_ns - link->work_ns, 0);
    }
    link->work_ns = now_ns;
}

void wk_link_next_step(struct wk_link *link, int64_t now_ns, struct wk_step *step)
{
    *step = (struct wk_step){.type = WK_STEP_WAIT, .until_ns = INT64_MAX};
    time_work(link, now_ns);
    next_step(link, now_ns, step);
    link->work = step->type;
    link->work_fragment = step->fragment;
    if (step->type == WK_STEP_WAIT) {
        step->until_ns = DL_MIN(step->until_ns, wk_stop_deadline(link, now_ns));
    }
    for (uint32_t p = 0; p < wk_fragment_count(link) && step->type == WK_STEP_DONE; p++) {
        struct wk_push *push = &link->fragments[p].push;
        push->state = push->state == WK_PUSH_COPYING ? WK_PUSH_NONE : push->state; /* Nobody asks for it any more. */
    }
}
