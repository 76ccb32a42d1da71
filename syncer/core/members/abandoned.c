/* Keeps the list of code whose work a rollback has discarded (abandoned.h). */
#include "syncer/core/members/abandoned.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/data_identity.h"
#include "common/mem.h"

static const char *const keys[] = {
    [SY_CODE_ALLOWED] = "running=", [SY_CODE_IN_DOUBT] = "doubted=", [SY_CODE_ABANDONED] = "abandoned="};

uint64_t sy_code_digest(const char *trainer)
{
    return dl_data_identity_number(trainer, "code", 16);
}

static uint32_t find(const struct sy_abandoned *list, uint64_t digest)
{
    uint32_t i = 0;
    while (i < list->count && list->codes[i].digest != digest) {
        i++;
    }
    return i;
}

static void drop(struct sy_abandoned *list, uint32_t i)
{
    list->count--;
    memmove(list->codes + i, list->codes + i + 1, (list->count - i) * sizeof *list->codes);
}

static void put(struct sy_abandoned *list, uint64_t digest, enum sy_code_state state)
{
    uint32_t known = find(list, digest);
    if (known < list->count || list->count == SY_ABANDONED_MAX) {
        drop(list, known < list->count ? known : 0);
    }
    list->codes[list->count++] = (struct sy_listed_code){digest, state};
}

void sy_abandoned_add(struct sy_abandoned *list, uint64_t digest, uint64_t tokens)
{
    if (digest != 0) {
        put(list, digest, SY_CODE_IN_DOUBT);
        list->tokens = DL_MAX(list->tokens, tokens);
        list->accepted_count = 0;
    }
}

bool sy_abandoned_review(struct sy_abandoned *list, const uint64_t *own, uint32_t own_count, uint64_t tokens)
{
    bool has_changed = false;
    for (uint32_t i = list->count; own_count > 0 && i-- > 0;) {
        uint32_t running = 0;
        for (uint32_t k = 0; k < own_count; k++) {
            running += own[k] == list->codes[i].digest;
        }
        enum sy_code_state state = running > 0 ? SY_CODE_ALLOWED : SY_CODE_ABANDONED;
        bool is_kept_on = running == own_count && tokens > list->tokens;
        has_changed = has_changed || state != list->codes[i].state || is_kept_on;
        list->codes[i].state = state;
        if (is_kept_on) {
            drop(list, i);
        }
    }
    return has_changed;
}

static bool is_accepted(const struct sy_abandoned *list, uint64_t invitation)
{
    for (uint32_t i = 0; i < list->accepted_count; i++) {
        if (list->accepted[i] == invitation) {
            return true;
        }
    }
    return false;
}

void sy_abandoned_accept(struct sy_abandoned *list, uint64_t invitation)
{
    if (is_accepted(list, invitation)) {
        return;
    }
    if (list->accepted_count == DL_COUNT_OF(list->accepted)) {
        memmove(list->accepted, list->accepted + 1, --list->accepted_count * sizeof *list->accepted);
    }
    list->accepted[list->accepted_count++] = invitation;
}

enum sy_code_state sy_abandoned_state(const struct sy_abandoned *list, uint64_t digest, uint64_t invitation)
{
    uint32_t i = find(list, digest);
    return i < list->count && !is_accepted(list, invitation) ? list->codes[i].state : SY_CODE_ALLOWED;
}

static size_t write_word(char *out, size_t at, const char *key, uint64_t value)
{
    return at + (size_t)snprintf(out + at, SY_ABANDONED_TEXT_BYTES - at, "%s%s%" PRIx64, at > 0 ? " " : "", key, value);
}

void sy_abandoned_write(const struct sy_abandoned *list, char out[SY_ABANDONED_TEXT_BYTES])
{
    size_t at = write_word(out, 0, "tokens=", list->tokens);
    for (uint32_t i = 0; i < list->count; i++) {
        at = write_word(out, at, keys[list->codes[i].state], list->codes[i].digest);
    }
    for (uint32_t i = 0; i < list->accepted_count; i++) {
        at = write_word(out, at, "accepted=", list->accepted[i]);
    }
}

/* 0 if the word has another key. */
static uint64_t read_word(const char *word, const char *key)
{
    return strncmp(word, key, strlen(key)) == 0 ? strtoull(word + strlen(key), NULL, 16) : 0;
}

void sy_abandoned_read(const char *text, struct sy_abandoned *out)
{
    *out = (struct sy_abandoned){.tokens = dl_data_identity_number(text, "tokens", 16)};
    for (const char *word = text; *word != 0; word += strspn(word, " ")) {
        for (enum sy_code_state state = SY_CODE_ALLOWED; state <= SY_CODE_ABANDONED; state++) {
            if (read_word(word, keys[state]) != 0) {
                put(out, read_word(word, keys[state]), state);
            }
        }
        if (read_word(word, "accepted=") != 0) {
            sy_abandoned_accept(out, read_word(word, "accepted="));
        }
        word += strcspn(word, " ");
    }
}
