/* Takes a fragment's push from the pull that asks for it, through its snapshot, to its last chunk. */
#include "worker/link/core/push.h"

#include <assert.h>
#include <stdio.h>

#include "common/mem.h"
#include "common/spec/table.h"
#include "common/tensor/packing.h"
#include "worker/link/core/deferred.h"
#include "worker/link/core/ending.h"
#include "worker/link/core/flush.h"
#include "worker/link/core/fragment.h"
#include "worker/link/core/missed.h"
#include "worker/link/core/orthogonal.h"
#include "worker/link/core/waits.h"

void wk_push_on_pull(struct wk_link *link, const struct dl_wire_pull *pull)
{
    struct wk_fragment *fragment = &link->fragments[pull->fragment];
    struct wk_push *push = &fragment->push;
    bool waits = push->state != WK_PUSH_NONE && push->state != WK_PUSH_MISSED;
    if (waits && push->head.round == pull->round && !push->dropped) {
        return; /* Asked twice; the answer is on its way. */
    }
    fragment->pull = *pull;
    fragment->none_due = false;
    /* Who is asked for the first state stands at its first boundary all the same, like those who train with it. */
    if ((pull->flags & DL_PULL_SEED) == 0) {
        wk_waits_end_pull(link, wk_shard_of(link, pull->fragment));
    }
    /* The round of what is here is over, or there would be no new one. */
    fragment->pulled = !wk_missed_offer(link, pull->fragment, pull);
    if (!fragment->pulled) {
        return;
    }
    if (push->state == WK_PUSH_COPYING && push->head.facts.base_version == pull->version && wk_nobody_waits(pull)) {
        push->head.round = pull->round; /* What is being copied is as good for this round. */
        fragment->pulled = false;
        return;
    }
    wk_push_drop(link, pull->fragment);
    wk_push_seed(link, pull->fragment);
}

/* Few are on their way to a shard at a time, so that a first learner holds no second copy of the whole model. One whose
 * push was dropped does not count: the syncer may have it, and then sends no update before it has all. */
bool wk_push_next_seed(struct wk_link *link, struct wk_step *step)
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

static void describe_encoding(const struct wk_push *push, struct wk_step *step)
{
    step->fragment = push->head.fragment;
    step->codec = (enum dl_codec)push->head.codec;
    step->has_tail = push->head.has_tail != 0;
    step->tail_codec = dl_buffer_codec(step->codec);
    step->side = push->side;
    step->is_faithful = push->is_faithful;
}

static void begin_snapshot(struct wk_link *link, uint32_t p, uint64_t round, bool missed, struct wk_step *step)
{
    struct wk_fragment *fragment = &link->fragments[p];
    bool adaptive = !missed && (fragment->pull.flags & DL_PULL_ADAPTIVE) != 0;
    enum dl_codec codec = adaptive ? (enum dl_codec)fragment->pull.codec : link->terms.compression;
    bool has_tail = adaptive && (fragment->pull.flags & DL_PULL_TAIL) != 0;
    fragment->pulled = false;
    fragment->is_flushed = link->ending.leaving;
    fragment->push = (struct wk_push){
        .state = WK_PUSH_SNAPSHOT,
        .missed = missed,
        .adaptive = adaptive,
        .pending = adaptive,
        .side = adaptive && (fragment->pull.flags & DL_PULL_ORTHOGONAL) != 0 ? wk_orthogonal_side(fragment->tokens) : 0,
        .is_faithful = adaptive && fragment->pull.is_faithful != 0,
        .head = {.round = round,
                 .fragment = p,
                 .facts = wk_push_facts(link, p, fragment->version),
                 .codec = (uint8_t)codec,
                 .stage = link->job.stage,
                 .has_tail = has_tail,
                 .bytes = dl_packing_bytes(dl_packing_of_push(&link->terms.layout->fragments[p], codec, has_tail))},
    };
    step->type = WK_STEP_SNAPSHOT;
    describe_encoding(&fragment->push, step);
}

/* The copy under way is encoded at the next boundary; earlier when an update comes, for that changes the base copy. */
bool wk_push_next_encode(struct wk_link *link, struct wk_step *step)
{
    for (uint32_t p = 0; p < wk_fragment_count(link); p++) {
        struct wk_fragment *fragment = &link->fragments[p];
        bool overtaken = fragment->slots[0].state == WK_SLOT_COMPLETE || fragment->slots[1].state == WK_SLOT_COMPLETE;
        if (fragment->push.state == WK_PUSH_COPYING &&
            (link->boundary.copy_due || overtaken || link->ending.leaving || fragment->is_final)) {
            step->later = !overtaken && wk_may_defer_push(link, p);
            fragment->push.state = WK_PUSH_SNAPSHOT;
            step->type = WK_STEP_ENCODE;
            describe_encoding(&fragment->push, step);
            return true;
        }
    }
    return false;
}

/* What the update replaces, and no push has carried, is snapshot first: for the round that asks for it, or, where the
 * update says that this one is over, for the next. */
bool wk_push_rescue(struct wk_link *link, uint32_t p, const struct dl_wire_update *update, struct wk_step *step)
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

bool wk_link_push_is_over(const struct wk_link *link, uint32_t p)
{
    const struct wk_push *push = &link->fragments[p].push;
    bool is_needed =
        push->kept && !(link->identity.is_sharded && push->adaptive); /* Shards rebase on their own copies. */
    return push->state == WK_PUSH_NONE && !is_needed && !wk_push_is_being_read(link, p);
}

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
        wk_push_drop(link, p);
        if (push->state != WK_PUSH_NONE) {
            step->type = WK_STEP_YIELD;
            return true;
        }
    }
    step->later = wk_may_defer_push(link, p);
    begin_snapshot(link, p, pull->round, false, step);
    return true;
}

bool wk_push_next_snapshot(struct wk_link *link, struct wk_step *step)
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
    snprintf(form, sizeof form, "%s%s%s", dl_spec_enum_name("sync.compression", head->codec),
             push->side > 0 ? WK_TAPE_ORTHOGONAL : "", push->is_faithful ? WK_TAPE_FAITHFUL : "");
    wk_link_tape(link, "snapshot", p, head->facts.base_version, head->round, head->facts.steps,
                 push->adaptive ? form : NULL);
    push->snapshot_round = head->round;
    push->head.tape = link->tape.made;
}

bool wk_push_on_copying(struct wk_link *link, uint32_t p)
{
    struct wk_push *push = &link->fragments[p].push;
    assert(push->state == WK_PUSH_SNAPSHOT && !push->missed);
    if (push->dropped) {
        wk_push_dropped(link, p);
        return false;
    }
    note_snapshot(link, p);
    push->state = WK_PUSH_COPYING;
    return true;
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
    push->order = ++link->pushes.queued;
    const struct dl_wire_pull *pull = &fragment->pull;
    uint32_t shard = wk_shard_of(link, p);
    /* A pull that came meanwhile is the next one. */
    wk_waits_expect_pull(link, shard, is_pulled(link, shard) ? DL_UNBOUNDED : pull->pull_within_steps, pull->wait_ms);
    wk_waits_expect_update(link, pull, p, push->head.round);
}

void wk_link_on_failed(struct wk_link *link)
{
    wk_ending_set_flushes(link, false);
    for (uint32_t p = 0; p < wk_fragment_count(link); p++) {
        struct wk_push *push = &link->fragments[p].push;
        if (push->state == WK_PUSH_SNAPSHOT || push->state == WK_PUSH_COPYING) {
            *push = (struct wk_push){.state = WK_PUSH_NONE};
        }
    }
}

void wk_push_abandon_copies(struct wk_link *link)
{
    for (uint32_t p = 0; p < wk_fragment_count(link); p++) {
        struct wk_push *push = &link->fragments[p].push;
        push->state = push->state == WK_PUSH_COPYING ? WK_PUSH_NONE : push->state; /* Nobody asks for it any more. */
    }
}

/* --- sending ----------------------------------------------------------------------------------------------------- */

void wk_push_on_none_sent(struct wk_link *link, uint32_t p)
{
    link->fragments[p].none_due = false;
}

void wk_push_on_head_sent(struct wk_link *link, uint32_t p, uint64_t transfer)
{
    struct wk_push *push = &link->fragments[p].push;
    push->state = WK_PUSH_SENDING;
    push->offset = 0;
    push->head.transfer = transfer;
}

/* From its last chunk on, the syncer may merge the push. */
void wk_push_on_chunk(struct wk_link *link, uint32_t p, uint32_t bytes)
{
    struct wk_push *push = &link->fragments[p].push;
    push->kept = push->adaptive && push->offset + bytes == push->head.bytes;
}

/* Whether nobody needs the base copy of the first values any more; asked when their push has ended. */
static bool seed_is_over(struct wk_fragment *fragment)
{
    bool is_over = fragment->seeded && fragment->push.state == WK_PUSH_NONE;
    fragment->seeded = fragment->seeded && !is_over;
    return is_over;
}

int32_t wk_push_on_chunk_sent(struct wk_link *link, uint32_t p, uint32_t bytes)
{
    struct wk_fragment *fragment = &link->fragments[p];
    struct wk_push *push = &fragment->push;
    if (push->dropped) {
        wk_push_dropped(link, p);
        return seed_is_over(fragment) ? (int32_t)p : -1;
    }
    if (push->state != WK_PUSH_SENDING) {
        return -1; /* Its round is over; it begins anew in the next. */
    }
    push->offset += bytes;
    if (push->offset < push->head.bytes) {
        return -1;
    }
    push->state = WK_PUSH_NONE;
    push->kept = !push->seed;
    link->pushes.sent++;
    return seed_is_over(fragment) ? (int32_t)p : -1;
}
