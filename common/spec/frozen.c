/* What of a job must stay as it was once it exists: immutable fields, and defaults that have since changed. */
#include <assert.h>
#include <string.h>

#include "common/mem.h"
#include "common/spec/internal.h"

/* Earlier defaults of mutable fields. Add a row when you change one; immutable fields need none. For a field that a
 * recorded job predates, the first row gives the behavior of that time. */
static const struct {
    const char *path, *value;
} former_defaults[] = {
    {"sync.grace.maxSeconds", "5"},
    {"sync.warmup.waitShare", "1"},
    {"syncer.checkpointSeconds", "0"},
};

static size_t size_of(const struct dl_field *field)
{
    switch (field->type) {
    case DL_FIELD_BOOL: return sizeof(bool);
    case DL_FIELD_U16: return sizeof(uint16_t);
    case DL_FIELD_U32: return sizeof(uint32_t);
    case DL_FIELD_U64: return sizeof(uint64_t);
    case DL_FIELD_I64: return sizeof(int64_t);
    case DL_FIELD_F64: return sizeof(double);
    case DL_FIELD_ENUM: return sizeof(int);
    case DL_FIELD_STRING: return field->size;
    case DL_FIELD_COUNT: return sizeof(struct dl_count_or_percent);
    case DL_FIELD_PATHS:
    case DL_FIELD_RAW: break; /* None of these is frozen: they point elsewhere. */
    }
    return 0;
}

static bool is_same(const struct dl_field *field, const void *a, const void *b)
{
    const char *left = (const char *)a + field->offset, *right = (const char *)b + field->offset;
    return field->type == DL_FIELD_STRING ? strcmp(left, right) == 0 : memcmp(left, right, size_of(field)) == 0;
}

/* `value` comes from one of our tables; NULL leaves the field as it is. */
static void set_value(const struct dl_field *field, void *base, const char *value)
{
    struct dl_err err;
    enum dl_rc rc = value == NULL ? DL_OK : dl_field_set(field, base, value, field->type == DL_FIELD_STRING, &err);
    assert(rc == DL_OK);
}

static bool has_value(const struct dl_field *field, const void *base, const char *value)
{
    struct dl_spec scratch; /* Also large enough for the fields of a pool. */
    memset(&scratch, 0, sizeof scratch);
    set_value(field, &scratch, value);
    return is_same(field, base, &scratch);
}

bool dl_field_is_default(const struct dl_field *field, const void *base)
{
    const void *place = (const char *)base + field->offset;
    if (field->type == DL_FIELD_RAW) {
        return *(char *const *)place == NULL;
    }
    if (field->type == DL_FIELD_PATHS) {
        return ((const struct dl_path_list *)place)->count == 0;
    }
    return has_value(field, base, field->preset);
}

bool dl_field_keep(const struct dl_field *field, const struct dl_spec_reading *how, struct dl_spec *spec)
{
    if (how->before != NULL && dl_field_is_tuned(field, how->before)) {
        return false;
    }
    if (how->before != NULL && ((field->flags & DL_FIELD_FROZEN) != 0 || dl_field_is_tunable(field))) {
        memcpy((char *)spec + field->offset, (const char *)how->before + field->offset, size_of(field));
        return true;
    }
    for (size_t i = 0; i < DL_COUNT_OF(former_defaults); i++) {
        const char *value = former_defaults[i].value;
        if (strcmp(former_defaults[i].path, field->path) == 0 &&
            (how->is_recorded || (how->before != NULL && has_value(field, how->before, value)))) {
            set_value(field, spec, value);
            return true;
        }
    }
    return false;
}

enum dl_rc dl_spec_check_frozen(const struct dl_spec *before, const struct dl_spec *after, struct dl_err *err)
{
    if (strcmp(before->name, after->name) != 0) {
        return dl_err_set(err, DL_EINVAL, "the job was %s, not %s: a run goes on with the job that it began with",
                          before->name, after->name);
    }
    for (size_t i = 0; i < dl_spec_field_count; i++) {
        const struct dl_field *field = &dl_spec_fields[i];
        if ((field->flags & DL_FIELD_FROZEN) != 0 && !is_same(field, before, after)) {
            return dl_err_set(
                err, DL_EINVAL,
                "spec.%s cannot change once the job exists (docs/job-reference.md marks what cannot): put "
                "it back, or start a new run",
                field->path);
        }
    }
    return DL_OK;
}
