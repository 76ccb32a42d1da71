/* The transitions that a fragment's pushes and updates share: counting steps, dropping a push, forgetting versions. */
#include "worker/link/core/fragment.h"

#include "common/tensor/codec.h"

void wk_fragments_on_step(struct wk_link *link, uint64_t tokens)
{
    for (uint32_t p = 0; p < wk_fragment_count(link); p++) {
        link->fragments[p].steps++;
        link->fragments[p].tokens += tokens;
    }
}

/* A push whose bytes the trainer is writing or the shell is reading stays until they say so, and is dropped then. */
void wk_push_drop(struct wk_link *link, uint32_t p)
{
    struct wk_push *push = &link->fragments[p].push;
    push->pending = false;
    bool busy = push->state == WK_PUSH_SNAPSHOT || wk_push_is_being_read(link, p);
    if (push->state != WK_PUSH_NONE && busy) {
        push->dropped = true;
    } else {
        push->state = WK_PUSH_NONE;
    }
}

static bool is_being_applied(const struct wk_fragment *fragment)
{
    for (uint32_t i = 0; i < WK_SLOTS; i++) {
        if (fragment->slots[i].state == WK_SLOT_APPLYING) {
            return true;
        }
    }
    return false;
}

void wk_push_seed(struct wk_link *link, uint32_t p)
{
    struct wk_fragment *fragment = &link->fragments[p];
    struct wk_push *push = &fragment->push;
    bool is_asked = fragment->pulled && (fragment->pull.flags & DL_PULL_SEED) != 0;
    if (!is_asked || !wk_has_base(link, fragment) || push->state != WK_PUSH_NONE || is_being_applied(fragment)) {
        return;
    }
    fragment->pulled = false;
    *push = (struct wk_push){
        .state = WK_PUSH_READY,
        .seed = true,
        .order = ++link->pushes.queued,
        .head = {.round = fragment->pull.round,
                 .fragment = p,
                 .facts = wk_push_facts(link, p, fragment->pull.version),
                 .tape = link->tape.made,
                 .codec = DL_CODEC_NONE,
                 .bytes = dl_codec_bytes(DL_CODEC_NONE, link->terms.layout->fragments[p].padded_elements)},
    };
}

struct dl_push_facts wk_push_facts(const struct wk_link *link, uint32_t p, uint64_t base_version)
{
    const struct wk_fragment *fragment = &link->fragments[p];
    return (struct dl_push_facts){.base_version = base_version,
                                  .step = link->boundary.step,
                                  .steps = fragment->steps,
                                  .tokens = fragment->tokens,
                                  .lease = link->data.lease,
                                  .cursor = link->data.cursor};
}

void wk_push_dropped(struct wk_link *link, uint32_t p)
{
    struct wk_fragment *fragment = &link->fragments[p];
    /* The head stays: an update that is being applied may still rebase on it. */
    fragment->push = (struct wk_push){.state = WK_PUSH_NONE, .head = fragment->push.head};
    wk_push_seed(link, p);
}

uint64_t wk_version_held(const struct wk_fragment *fragment)
{
    uint64_t held = fragment->version;
    for (uint32_t i = 0; i < WK_SLOTS; i++) {
        const struct wk_slot *slot = &fragment->slots[i];
        bool there = slot->state == WK_SLOT_COMPLETE || slot->state == WK_SLOT_APPLYING;
        if (there && !slot->forgotten && slot->update.version > held) {
            held = slot->update.version;
        }
    }
    return held;
}

void wk_fragment_wire(const struct wk_link *link, uint32_t p, struct dl_wire_fragment *out)
{
    const struct wk_fragment *fragment = &link->fragments[p];
    *out = (struct dl_wire_fragment){
        .fragment = p,
        .version = fragment->version,
        .applied_step = fragment->applied_step,
        .steps = fragment->steps,
        .tokens = fragment->tokens,
    };
}

void wk_fragment_on_reported(struct wk_link *link, uint32_t p)
{
    link->fragments[p].reported = wk_is_adaptive(&link->conns[wk_shard_of(link, p)]);
}

/* What a dropped push held is still counted in the fragment, so the next pull covers it. */
void wk_fragments_on_lost(struct wk_link *link, uint32_t shard)
{
    WK_FOR_SHARD(link, shard, p)
    {
        struct wk_fragment *fragment = &link->fragments[p];
        fragment->pulled = fragment->none_due = false;
        fragment->reported = fragment->is_final = false;
        for (uint32_t i = 0; i < WK_SLOTS; i++) {
            if (fragment->slots[i].state == WK_SLOT_RECEIVING) {
                fragment->slots[i].state = WK_SLOT_FREE;
            }
        }
        if (fragment->push.state != WK_PUSH_MISSED) {
            wk_push_drop(link, p);
        }
    }
}

static void forget_missed(struct wk_link *link, uint32_t p)
{
    struct wk_fragment *fragment = &link->fragments[p];
    fragment->pushed_base = 0;
    if (fragment->push.state == WK_PUSH_MISSED) {
        wk_push_drop(link, p);
    }
}

/* A syncer that came back with less than it had told us (its volume was lost) has the last word: what is newer than its
 * own counts as not held, so that the update that it sends (its version differs from the one we said we hold), or the
 * seed that it asks for, is taken. True when there was any such fragment. */
bool wk_fragments_forget_newer(struct wk_link *link, const struct dl_wire_welcome *welcome)
{
    bool any = false;
    for (uint32_t i = 0; i < welcome->fragment_count; i++) {
        struct wk_fragment *fragment = &link->fragments[welcome->fragments[i].fragment];
        uint64_t theirs = welcome->fragments[i].version;
        for (uint32_t k = 0; k < WK_SLOTS; k++) {
            struct wk_slot *slot = &fragment->slots[k];
            if (slot->state != WK_SLOT_FREE && slot->update.version > theirs && !slot->forgotten) {
                any = true;
                slot->forgotten = slot->state == WK_SLOT_APPLYING;
                slot->state = slot->forgotten ? WK_SLOT_APPLYING : WK_SLOT_FREE;
            }
        }
        if (fragment->version > theirs) {
            fragment->version = 0;
            any = true;
            forget_missed(link, welcome->fragments[i].fragment);
        }
    }
    return any;
}

void wk_fragments_forget_all(struct wk_link *link)
{
    for (uint32_t p = 0; p < wk_fragment_count(link); p++) {
        struct wk_fragment *fragment = &link->fragments[p];
        fragment->version = 0;
        fragment->push.kept = false;
        forget_missed(link, p);
        for (uint32_t i = 0; i < WK_SLOTS; i++) {
            /* One that is being applied is a state of the ensemble, but what it was mixed with is not. */
            struct wk_slot *slot = &fragment->slots[i];
            slot->forgotten = slot->forgotten || slot->state == WK_SLOT_APPLYING;
            slot->state = slot->state == WK_SLOT_APPLYING ? slot->state : WK_SLOT_FREE;
        }
    }
}
