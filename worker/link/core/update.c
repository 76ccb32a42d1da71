/* Takes a fragment's update from its announcement, through its chunks, to the boundary that applies it. */
#include "worker/link/core/update.h"

#include <assert.h>

#include "common/mem.h"
#include "common/tensor/codec.h"
#include "worker/link/core/adaptive.h"
#include "worker/link/core/conn.h"
#include "worker/link/core/deferred.h"
#include "worker/link/core/fragment.h"
#include "worker/link/core/push.h"
#include "worker/link/core/waits.h"

void wk_update_on_head(struct wk_link *link, uint32_t shard, const struct dl_wire_update *update)
{
    struct wk_fragment *fragment = &link->fragments[update->fragment];
    uint64_t held = wk_version_held(fragment);
    if (update->base_version != 0 && (update->base_version != held || held != fragment->version ||
                                      fragment->quantized != dl_wire_update_is_lossy(update))) {
        fragment->version = 0; /* The next HELLO asks for the whole fragment. */
        wk_close(link, shard,
                 "protocol error: update of fragment %u is a difference from version %llu, which is not held",
                 update->fragment, (unsigned long long)update->base_version);
        return;
    }
    if (update->version < held || (update->version == held && (update->flags & DL_UPDATE_RESET) == 0)) {
        return; /* Its chunks belong to no transfer that is known, and are skipped. */
    }
    struct wk_slot *into = NULL;
    static const enum wk_slot_state preference[] = {WK_SLOT_RECEIVING, WK_SLOT_FREE, WK_SLOT_COMPLETE};
    for (size_t k = 0; k < DL_COUNT_OF(preference) && into == NULL; k++) {
        for (uint32_t i = 0; i < WK_SLOTS && into == NULL; i++) {
            into = fragment->slots[i].state == preference[k] ? &fragment->slots[i] : NULL;
        }
    }
    assert(into != NULL);
    *into = (struct wk_slot){.state = WK_SLOT_RECEIVING, .update = *update};
}

void wk_update_on_chunk(struct wk_link *link, uint32_t p, uint32_t slot, uint32_t bytes)
{
    link->fragments[p].slots[slot].received += bytes;
}

void wk_update_on_received(struct wk_link *link, uint32_t p, uint32_t slot, bool intact)
{
    struct wk_slot *slots = link->fragments[p].slots;
    slots[slot].state = intact ? WK_SLOT_COMPLETE : WK_SLOT_FREE;
    if (intact && slots[1 - slot].state == WK_SLOT_COMPLETE) {
        slots[1 - slot].state = WK_SLOT_FREE; /* Superseded before its boundary came. */
    }
}

void wk_update_adopt(struct wk_link *link, uint32_t p, const struct wk_offer *offer)
{
    struct wk_fragment *fragment = &link->fragments[p];
    struct wk_slot *into = NULL;
    for (uint32_t i = 0; i < WK_SLOTS; i++) {
        struct wk_slot *slot = &fragment->slots[i];
        into = slot->state == WK_SLOT_FREE || slot->state == WK_SLOT_COMPLETE ? slot : into;
    }
    assert(into != NULL); /* At most one of the two receives, and none is being applied: that is this thread's. */
    uint64_t bytes = dl_codec_bytes(link->terms.broadcast, link->terms.layout->fragments[p].padded_elements);
    *into = (struct wk_slot){
        .state = WK_SLOT_APPLYING,
        .received = bytes,
        .update = {.fragment = p,
                   .version = offer->version,
                   .round = offer->round,
                   .codec = (uint8_t)link->terms.broadcast,
                   .bytes = bytes,
                   .content_hash = offer->content_hash},
    };
    fragment->rebases = fragment->keeps = false; /* Nothing is kept, also where the update before it was applied so. */
}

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

/* What was trained since the snapshot can be kept only when the update merges the very round that the snapshot was for.
 * A push that missed its round and went into a later one does not count: the tape names the snapshot by its first
 * round, and replay could not tell from which snapshot on progress was kept. */
static bool can_rebase(const struct wk_link *link, const struct wk_fragment *fragment,
                       const struct dl_wire_update *update)
{
    const struct wk_push *push = &fragment->push;
    return link->terms.apply == DL_APPLY_REBASE && push->kept && push->head.round == update->round &&
           push->snapshot_round == update->round && push->head.facts.base_version == fragment->version &&
           push->state == WK_PUSH_NONE;
}

bool wk_update_next_apply(struct wk_link *link, struct wk_step *step)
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
        if (slot->update.flags == 0 && wk_push_rescue(link, p, &slot->update, step)) {
            return true;
        }
        struct wk_push *push = &fragment->push;
        if (push->seed && push->state != WK_PUSH_NONE) {
            /* Its bytes are the base copy, which is about to change; the syncer has what it asked for, or asks again.
             */
            wk_push_drop(link, p);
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
        bool mixes = fragment->adopted && fragment->version > 0 && link->identity.role == DL_ROLE_LEARNER;
        step->alpha = mixes ? link->terms.alpha : 0.0f;
        /* Remembered: the push may become complete while the trainer is at it. */
        step->rebase = fragment->rebases = can_rebase(link, fragment, &slot->update);
        step->push_codec = (enum dl_codec)push->head.codec;
        step->push_has_tail = push->head.has_tail != 0;
        fragment->keeps = false;
        if (slot->update.flags != 0) {
            wk_adaptive_plan_apply(link, &slot->update, step);
        }
        step->later = wk_may_defer_update(link, p);
        return true;
    }
    return false;
}

void wk_update_on_applied(struct wk_link *link, uint32_t p)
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
        fragment->steps = (uint32_t)(link->boundary.step - fragment->push.head.facts.step);
        fragment->tokens -= fragment->push.head.facts.tokens;
    } else if (!fragment->keeps) {
        fragment->steps = 0;
        fragment->tokens = 0;
    }
    fragment->push.kept = false;
    fragment->push.snapshot_round = 0; /* A push that is still on its way is of what is now replaced. */
    fragment->version = slot->forgotten ? 0 : update->version;
    fragment->round = update->round;
    fragment->applied_step = link->boundary.step;
    fragment->adopted = true;
    fragment->seeded = fragment->reported = false;
    fragment->quantized = dl_wire_update_is_lossy(update);
    slot->state = WK_SLOT_FREE;
    slot->forgotten = false;
    if (update->round >= link->waits.updates[p].round) {
        wk_waits_end_update(link, p);
    }
    wk_push_seed(link, p);
}
