/* Compares two descriptions of data word by word, so that a refusal can say what differs instead of
 * that something does. */
#include "common/data_identity.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* The value of `key` (of `length` characters) in `words`, and how long it is; NULL: there is no such word. */
static const char *value_of(const char *words, const char *key, size_t length, size_t *value_length)
{
    for (const char *word = words; *word != 0;) {
        word += strspn(word, " ");
        size_t size = strcspn(word, " ");
        if (size > length && strncmp(word, key, length) == 0 && word[length] == '=') {
            *value_length = size - length - 1;
            return word + length + 1;
        }
        word += size;
    }
    *value_length = 0;
    return NULL;
}

struct list { /* The differences; what does not fit is left out. */
    char *text;
    size_t size, used;
    bool is_for_programs;
    bool has_layout, has_others; /* Which words differ, whether or not they fit. */
};

static bool is_key(const char *key, size_t length, const char *name)
{
    return length == strlen(name) && memcmp(key, name, length) == 0;
}

static void add(struct list *list, const char *key, size_t key_length, const char *kept, size_t kept_length,
                const char *theirs, size_t theirs_length)
{
    if (!list->is_for_programs && is_key(key, key_length, "near")) { /* It differs together with the content. */
        return;
    }
    char item[256];
    const char *mark = list->used > 0 ? "; " : "";
    /* Its values are hashes, which tell a reader nothing. */
    bool is_hash = is_key(key, key_length, "content");
    int length = is_hash ? snprintf(item, sizeof item, "%sother content, or files in another order", mark)
                         : snprintf(item, sizeof item, "%s%.*s %.*s, here %.*s", mark, (int)key_length, key,
                                    kept == NULL ? 4 : (int)kept_length, kept == NULL ? "none" : kept,
                                    theirs == NULL ? 4 : (int)theirs_length, theirs == NULL ? "none" : theirs);
    if (list->is_for_programs) {
        length = snprintf(item, sizeof item, " %.*s=%.*s", (int)key_length, key, kept == NULL ? 4 : (int)kept_length,
                          kept == NULL ? "none" : kept);
    }
    if (length > 0 && (size_t)length < sizeof item && list->used + (size_t)length < list->size) {
        memcpy(list->text + list->used, item, (size_t)length + 1);
        list->used += (size_t)length;
    }
}

/* Adds the words of `words` whose value in `others` is another; where `only_missing`, those that
 * are not in `others`. */
static bool compare(const char *words, const char *others, bool only_missing, struct list *list)
{
    bool differs = false;
    for (const char *word = words; *word != 0;) {
        word += strspn(word, " ");
        size_t size = strcspn(word, " "), key = strcspn(word, "= "), there_length = 0;
        const char *there = value_of(others, word, key, &there_length);
        const char *here = word[key] == '=' ? word + key + 1 : word + key;
        size_t here_length = size - (size_t)(here - word);
        bool is_same = there != NULL && there_length == here_length && memcmp(there, here, here_length) == 0;
        /* A learner whose items are augmented at random cannot tell their content, and older ones give no
         * approximation of it. */
        bool is_unknown = there == NULL && (is_key(word, key, "content") || is_key(word, key, "near"));
        if (size > 0 && !is_same && !is_unknown && (there == NULL || !only_missing)) {
            differs = true;
            bool is_layout = there != NULL && is_key(word, key, "layout");
            list->has_layout = list->has_layout || is_layout;
            list->has_others = list->has_others || !(is_layout || is_key(word, key, "span"));
            if (only_missing) {
                add(list, word, key, NULL, 0, here, here_length);
            } else {
                add(list, word, key, here, here_length, there, there_length);
            }
        }
        word += size;
    }
    return differs;
}

bool dl_data_identity_differs(const char *kept, const char *theirs, char *out, size_t size)
{
    struct list list = {.text = out, .size = size};
    out[0] = 0;
    if (strcmp(kept, theirs) == 0) {
        return false;
    }
    bool differs = compare(kept, theirs, false, &list);
    return compare(theirs, kept, true, &list) || differs;
}

void dl_data_identity_append_fields(const char *kept, const char *theirs, char *out, size_t size)
{
    struct list list = {.text = out, .size = size, .used = strlen(out), .is_for_programs = true};
    (void)compare(kept, theirs, false, &list);
    (void)compare(theirs, kept, true, &list);
}

static bool counts_blocks(const char *identity)
{
    return dl_data_identity_number(identity, "layout", 10) > 0;
}

static bool counts_batches(const char *identity)
{
    return dl_data_identity_number(identity, "num_workers", 10) > 0;
}

bool dl_data_identity_differs_in_layout(const char *kept, const char *theirs)
{
    if (counts_batches(kept) && counts_blocks(theirs)) {
        return true;
    }
    char unused[1];
    struct list list = {.text = unused, .size = sizeof unused};
    (void)compare(kept, theirs, false, &list);
    (void)compare(theirs, kept, true, &list);
    return list.has_layout && !list.has_others;
}

uint64_t dl_data_identity_number(const char *identity, const char *key, int base)
{
    size_t length = 0;
    const char *value = value_of(identity, key, strlen(key), &length);
    return value == NULL ? 0 : strtoull(value, NULL, base);
}
