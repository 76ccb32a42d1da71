/* Writes and applies a job's settings, by the table of fields. */
#include "common/spec/settings.h"

#include <assert.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/hash/hash.h"
#include "common/spec/internal.h"

#define WORD_BYTES 128
#define REQUIRED "required"
#define PLACE(type) ((const type *)(const void *)((const char *)spec + field->offset))

static bool begins_with(const char *text, const char *prefix)
{
    return strncmp(text, prefix, strlen(prefix)) == 0;
}

/* 0: the path is not that of a setting. */
static unsigned group_of(const char *path)
{
    if (begins_with(path, "training.model.") || strcmp(path, "training.batchSequences") == 0 ||
        strcmp(path, "training.innerOptimizer.type") == 0) {
        return DL_SETTINGS_SHAPE;
    }
    if (begins_with(path, "training.innerOptimizer.")) {
        return DL_SETTINGS_OPTIMIZER;
    }
    bool is_shared = begins_with(path, "training.") || begins_with(path, "sync.");
    /* Only the syncers act on the stage, and older learners would refuse a job that requires it of them. */
    return is_shared && strcmp(path, "training.threads") != 0 && strcmp(path, "training.stage") != 0 ? DL_SETTINGS_OTHER
                                                                                                     : 0;
}

/* Writes PATH=VALUE. Returns false for a field that is not a setting of `groups`. */
static bool write_word(const struct dl_field *field, const struct dl_spec *spec, unsigned groups, char out[WORD_BYTES])
{
    char value[32] = "";
    switch (field->type) {
    case DL_FIELD_BOOL: snprintf(value, sizeof value, "%s", *PLACE(bool) ? "true" : "false"); break;
    case DL_FIELD_U16: snprintf(value, sizeof value, "%u", *PLACE(uint16_t)); break;
    case DL_FIELD_U32: snprintf(value, sizeof value, "%u", *PLACE(uint32_t)); break;
    case DL_FIELD_U64: snprintf(value, sizeof value, "%" PRIu64, *PLACE(uint64_t)); break;
    case DL_FIELD_I64: snprintf(value, sizeof value, "%" PRId64, *PLACE(int64_t)); break;
    case DL_FIELD_ENUM: snprintf(value, sizeof value, "%s", field->names[*PLACE(int)]); break;
    case DL_FIELD_F64:
        snprintf(value, sizeof value, "%.15g", *PLACE(double)); /* As people wrote it, unless that loses bits. */
        if (strtod(value, NULL) != *PLACE(double)) {
            snprintf(value, sizeof value, "%.17g", *PLACE(double));
        }
        break;
    case DL_FIELD_COUNT: {
        const struct dl_count_or_percent *count = PLACE(struct dl_count_or_percent);
        snprintf(value, sizeof value, "%u%s", count->value, count->is_percent ? "%" : "");
        break;
    }
    case DL_FIELD_STRING:
    case DL_FIELD_PATHS:
    case DL_FIELD_RAW: break;
    }
    snprintf(out, WORD_BYTES, "%s=%s", field->path, value);
    return value[0] != 0 && (group_of(field->path) & groups) != 0;
}

static bool is_added(const struct dl_field *field)
{
    return (field->flags & DL_FIELD_ADDED) != 0;
}

void dl_settings_write(const struct dl_spec *spec, char out[DL_SETTINGS_BYTES])
{
    size_t used = 0;
    for (size_t i = 0; i < dl_spec_field_count; i++) {
        const struct dl_field *field = &dl_spec_fields[i];
        char word[WORD_BYTES];
        if (write_word(field, spec, DL_SETTINGS_ALL, word)) {
            bool is_required = is_added(field) && !dl_field_is_default(field, spec);
            used += (size_t)snprintf(out + used, DL_SETTINGS_BYTES - used, "%s%s%s%s", used > 0 ? " " : "", word,
                                     is_required ? " " REQUIRED "=" : "", is_required ? field->path : "");
            assert(used < DL_SETTINGS_BYTES);
        }
    }
}

static const struct dl_field *find_field(const char *path)
{
    for (size_t i = 0; i < dl_spec_field_count; i++) {
        if (strcmp(dl_spec_fields[i].path, path) == 0) {
            return &dl_spec_fields[i];
        }
    }
    return NULL;
}

/* Returns whether this version can follow the word. */
static bool apply_word(const char *key, const char *value, unsigned groups, struct dl_spec *spec)
{
    if (strcmp(key, REQUIRED) == 0) {
        return (group_of(value) & groups) == 0 || find_field(value) != NULL;
    }
    char own[WORD_BYTES];
    struct dl_err err;
    const struct dl_field *field = find_field(key);
    return field == NULL || !write_word(field, spec, groups, own) ||
           dl_field_set(field, spec, value, false, &err) == DL_OK;
}

enum dl_rc dl_settings_apply(const char *text, unsigned groups, struct dl_spec *spec, struct dl_err *err)
{
    enum dl_rc rc = DL_OK;
    while (*text != 0) {
        char word[WORD_BYTES];
        size_t length = strcspn(text, " \n");
        snprintf(word, sizeof word, "%.*s", (int)length, text);
        text += length + strspn(text + length, " \n");
        char *value = strchr(word, '=');
        if (value == NULL) {
            continue;
        }
        *value++ = 0;
        if (length >= sizeof word || !apply_word(word, value, groups, spec)) {
            rc = dl_err_set(err, DL_EUNSUPPORTED,
                            "the job has a setting that this version cannot follow (%s=%s): ask its owner which "
                            "version of diloco to install",
                            word, value);
        }
    }
    return rc;
}

uint64_t dl_settings_digest(const struct dl_spec *spec, unsigned groups)
{
    uint64_t digest = 0;
    for (size_t i = 0; i < dl_spec_field_count; i++) {
        const struct dl_field *field = &dl_spec_fields[i];
        char word[WORD_BYTES];
        if (write_word(field, spec, groups, word) && !(is_added(field) && dl_field_is_default(field, spec))) {
            digest += dl_hash64(word, strlen(word), 0);
        }
    }
    return digest;
}
