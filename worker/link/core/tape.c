/* wk_link, the tape: what asynchrony decided for this learner, on its way to every shard. */
#include "worker/link/core/tape.h"

#include <assert.h>
#include <stdio.h>
#include <string.h>

#include "common/mem.h"
#include "worker/link/core/notes.h"

static struct wk_record *record_at(const struct wk_link *link, uint64_t position)
{
    return &link->tape.records[position % WK_TAPE_MAX];
}

/* What every shard has durable is not needed any more. */
static void forget_durable(struct wk_link *link)
{
    uint64_t acked = UINT64_MAX;
    for (uint32_t i = 0; i < link->shards; i++) {
        acked = DL_MIN(acked, link->tape.acked[i]);
    }
    link->tape.first = DL_MAX(link->tape.first, DL_MIN(acked, link->tape.made) + 1);
}

static void add(struct wk_link *link, uint32_t owner, const struct dl_tape_entry *entry)
{
    struct wk_tape *tape = &link->tape;
    if (tape->made + 1 - tape->first == WK_TAPE_MAX) {
        if (tape->lost == 0) {
            wk_note(link, 2,
                    "some shard has been away for %d entries of the tape: the oldest are given up, and this run "
                    "cannot be replayed from step %llu on",
                    WK_TAPE_MAX, (unsigned long long)record_at(link, tape->first)->entry.step);
        }
        tape->first++;
        tape->lost++;
    }
    tape->made++;
    *record_at(link, tape->made) = (struct wk_record){.owner = owner, .entry = *entry};
}

void wk_link_tape(struct wk_link *link, const char *kind, uint32_t fragment, uint64_t a, uint64_t b, uint64_t c,
                  const char *text)
{
    size_t length = strlen(kind);
    assert(length >= 1 && length < DL_TAPE_KIND_MAX);
    if (link->identity.role != DL_ROLE_LEARNER) {
        return; /* Nothing depends on an observer. */
    }
    struct dl_tape_entry entry = {
        .seq = ++link->tape.seq, .step = link->boundary.step, .a = a, .b = b, .c = c, .fragment = fragment};
    memcpy(entry.kind, kind, length + 1);
    snprintf(entry.text, sizeof entry.text, "%s", text == NULL ? "" : text);
    add(link, 0, &entry);
}

bool wk_link_tape_newest(const struct wk_link *link, struct dl_tape_entry *out)
{
    if (link->tape.made == 0) {
        return false;
    }
    *out = record_at(link, link->tape.made)->entry;
    return true;
}

bool wk_link_tape_adopt(struct wk_link *link, const char *uid, uint64_t nonce, const struct dl_tape_entry *entries,
                        uint32_t count)
{
    struct wk_tape *tape = &link->tape;
    uint32_t owner = 0;
    while (owner < tape->owner_count &&
           !(tape->owners[owner].nonce == nonce && strcmp(tape->owners[owner].uid, uid) == 0)) {
        owner++;
    }
    if (owner == WK_TAPE_OWNERS_MAX || strlen(uid) >= DL_WIRE_UID_MAX) {
        return false;
    }
    if (owner == tape->owner_count) {
        tape->owners[owner].nonce = nonce;
        snprintf(tape->owners[owner].uid, sizeof tape->owners[owner].uid, "%s", uid);
        tape->owner_count++;
    }
    for (uint32_t i = 0; i < count; i++) {
        add(link, owner, &entries[i]);
    }
    return true;
}

/* One TAPE of what is kept from position `at` up to `last`; returns the position after it. */
static uint64_t fill(const struct wk_link *link, uint64_t at, uint64_t last, struct dl_wire_tape *out)
{
    const struct wk_owner *owner = &link->tape.owners[record_at(link, at)->owner];
    out->position = at;
    out->nonce = owner->nonce;
    memcpy(out->uid, owner->uid, sizeof out->uid);
    out->count = 0;
    uint32_t of = record_at(link, at)->owner;
    while (at <= last && out->count < DL_WIRE_TAPE_MAX && record_at(link, at)->owner == of &&
           (out->count == 0 || record_at(link, at)->entry.seq > out->entries[out->count - 1].seq)) {
        out->entries[out->count++] = record_at(link, at++)->entry;
    }
    return at;
}

bool wk_link_tape_next(const struct wk_link *link, uint64_t *position, struct dl_wire_tape *out)
{
    uint64_t at = DL_MAX(*position, link->tape.first);
    if (at > link->tape.made) {
        return false;
    }
    *position = fill(link, at, link->tape.made, out);
    return true;
}

bool wk_tape_send(struct wk_link *link, uint32_t shard, uint64_t position, struct dl_wire_message *out)
{
    uint64_t at = DL_MAX(link->tape.sent[shard] + 1, link->tape.first);
    if (at > position) {
        return false;
    }
    out->type = DL_WIRE_TAPE;
    link->tape.sent[shard] = fill(link, at, position, &out->as.tape) - 1;
    return true;
}

void wk_tape_acked(struct wk_link *link, uint32_t shard, uint64_t acked)
{
    link->tape.acked[shard] = DL_MAX(link->tape.acked[shard], DL_MIN(acked, link->tape.sent[shard]));
    forget_durable(link);
}

void wk_tape_welcomed(struct wk_link *link, uint32_t shard, uint64_t acked)
{
    link->tape.acked[shard] = link->tape.sent[shard] = DL_MIN(acked, link->tape.made);
    if (link->tape.acked[shard] + 1 < link->tape.first && link->tape.lost == 0) {
        /* A syncer whose tape was lost: what it had acknowledged is gone here as well. */
        link->tape.lost = link->tape.first - link->tape.acked[shard] - 1;
    }
    forget_durable(link);
}
