/* Writes, parses and combines structs by their tables of fields (see record.h). */
#include "common/text/record.h"

#include <math.h>
#include <stdio.h>
#include <string.h>

#include "common/mem.h"
#include "common/merged_share.h"

#define AT(type, record, offset) ((type *)((uintptr_t)(record) + (offset)))

int dl_name_index(const char *const *names, const char *name, int otherwise)
{
    for (int i = 0; name != NULL && names[i] != NULL; i++) {
        if (strcmp(name, names[i]) == 0) {
            return i;
        }
    }
    return otherwise;
}

bool dl_record_member(const struct dl_record_field *parent, size_t index, struct dl_record_field *out)
{
    if (parent->keys != NULL) {
        *out = *parent;
        out->name = parent->keys[index];
        out->keys = NULL;
        out->offset += index * parent->size;
        return out->name != NULL;
    }
    if (parent->type != DL_RECORD_OBJECT) {
        return false;
    }
    *out = parent->fields[index];
    out->offset += parent->offset;
    out->lost_offset += parent->offset;
    return out->size > 0;
}

static enum dl_record_type type_of(const struct dl_record_field *field)
{
    return field->keys != NULL ? DL_RECORD_OBJECT : field->type;
}

static uint64_t get_integer(const struct dl_record_field *field, const void *record)
{
    return field->size == sizeof(uint64_t) ? *AT(uint64_t, record, field->offset)
                                           : *AT(uint32_t, record, field->offset);
}

static void set_integer(const struct dl_record_field *field, void *record, uint64_t value)
{
    if (field->size == sizeof(uint64_t)) {
        *AT(uint64_t, record, field->offset) = value;
    } else {
        *AT(uint32_t, record, field->offset) = (uint32_t)value;
    }
}

double dl_record_number(const struct dl_record_field *field, const void *record)
{
    switch (type_of(field)) {
    case DL_RECORD_BOOL:
    case DL_RECORD_PRESENCE: return *AT(bool, record, field->offset);
    case DL_RECORD_INTEGER:
    case DL_RECORD_INDEX: return (double)get_integer(field, record);
    case DL_RECORD_TIME: return (double)*AT(int64_t, record, field->offset);
    case DL_RECORD_ENUM: return *AT(int, record, field->offset);
    case DL_RECORD_DOUBLE: return *AT(double, record, field->offset);
    case DL_RECORD_SHARE:
        return dl_merged_share(*AT(double, record, field->offset), *AT(double, record, field->lost_offset));
    case DL_RECORD_TEXT: return (double)strlen(AT(char, record, field->offset));
    case DL_RECORD_OBJECT: break;
    }
    return NAN;
}

static bool is_preset(const struct dl_record_field *field, const void *record)
{
    struct dl_record_field member;
    for (size_t i = 0; dl_record_member(field, i, &member); i++) {
        if (!is_preset(&member, record)) {
            return false;
        }
    }
    double value = dl_record_number(field, record);
    return isnan(value) || value == field->preset;
}

static void put_field(const struct dl_record_field *field, const void *record, enum dl_record_form form,
                      struct dl_json_out *out)
{
    const char *key = field->name;
    bool is_empty = field->optional != 0 && field->keys == NULL && is_preset(field, record);
    if ((field->only != 0 && field->only != form) || (is_empty && (field->optional & form) != 0)) {
        return;
    }
    switch (type_of(field)) {
    case DL_RECORD_BOOL: dl_json_put_bool(out, key, *AT(bool, record, field->offset)); break;
    case DL_RECORD_INTEGER: dl_json_put_u64(out, key, get_integer(field, record)); break;
    case DL_RECORD_TIME: dl_json_put_i64(out, key, *AT(int64_t, record, field->offset)); break;
    case DL_RECORD_INDEX: dl_json_put_u64(out, key, get_integer(field, record) - 1); break;
    case DL_RECORD_ENUM: dl_json_put_text(out, key, field->names[get_integer(field, record)]); break;
    case DL_RECORD_TEXT: dl_json_put_text(out, key, is_empty ? NULL : AT(char, record, field->offset)); break;
    case DL_RECORD_DOUBLE:
    case DL_RECORD_SHARE:
        (form == DL_FORM_SHARD ? dl_json_put_rounded : dl_json_put_double)(out, key, dl_record_number(field, record));
        break;
    case DL_RECORD_PRESENCE: break;
    case DL_RECORD_OBJECT: dl_record_put_object(field, key, record, form, out); break;
    }
}

void dl_record_put(const struct dl_record_field *table, const void *record, enum dl_record_form form,
                   struct dl_json_out *out)
{
    struct dl_record_field field;
    for (size_t i = 0; dl_record_member(table, i, &field); i++) {
        put_field(&field, record, form, out);
    }
}

void dl_record_put_object(const struct dl_record_field *table, const char *key, const void *record,
                          enum dl_record_form form, struct dl_json_out *out)
{
    dl_json_object_begin(out, key);
    dl_record_put(table, record, form, out);
    dl_json_object_end(out);
}

void dl_record_put_array(const struct dl_record_field *table, const char *key, const void *records, uint32_t count,
                         enum dl_record_form form, struct dl_json_out *out)
{
    dl_json_array_begin(out, key);
    for (uint32_t i = 0; i < count; i++) {
        put_field(table, AT(char, records, i * table->size), form, out);
    }
    dl_json_array_end(out);
}

static void parse_field(const struct dl_record_field *field, const cJSON *object, void *record)
{
    const char *key = field->name;
    switch (type_of(field)) {
    case DL_RECORD_BOOL: *AT(bool, record, field->offset) = dl_json_bool(object, key, false); break;
    case DL_RECORD_INTEGER:
        set_integer(field, record,
                    field->size == sizeof(uint64_t) ? dl_json_u64(object, key, (uint64_t)field->preset)
                                                    : dl_json_u32(object, key, (uint32_t)field->preset));
        break;
    case DL_RECORD_TIME: *AT(int64_t, record, field->offset) = dl_json_ns(object, key); break;
    case DL_RECORD_INDEX: set_integer(field, record, dl_json_u32(object, key, UINT32_MAX) + 1); break;
    case DL_RECORD_ENUM:
        *AT(int, record, field->offset) =
            dl_name_index(field->names, dl_json_text(object, key, NULL), (int)field->preset);
        break;
    case DL_RECORD_TEXT:
        snprintf(AT(char, record, field->offset), field->size, "%s", dl_json_text(object, key, ""));
        break;
    case DL_RECORD_DOUBLE: *AT(double, record, field->offset) = dl_json_double(object, key, field->preset); break;
    case DL_RECORD_SHARE: break;
    case DL_RECORD_PRESENCE: *AT(bool, record, field->offset) = object != NULL; break;
    case DL_RECORD_OBJECT: dl_record_parse(field, cJSON_GetObjectItemCaseSensitive(object, key), record); break;
    }
}

void dl_record_parse(const struct dl_record_field *table, const cJSON *object, void *record)
{
    struct dl_record_field field;
    for (size_t i = 0; dl_record_member(table, i, &field); i++) {
        parse_field(&field, object, record);
    }
}

uint32_t dl_record_parse_array(const struct dl_record_field *table, const cJSON *object, const char *key, void *records,
                               uint32_t capacity)
{
    const cJSON *array = cJSON_GetObjectItemCaseSensitive(object, key);
    uint32_t count = 0;
    for (const cJSON *item = cJSON_IsArray(array) ? array->child : NULL; item != NULL && count < capacity;
         item = item->next) {
        dl_record_parse(table, item, AT(char, records, count++ * table->size));
    }
    return count;
}

static double combine_doubles(enum dl_combine_rule rule, double all, double one, double weight)
{
    switch (rule) {
    case DL_KEEP: break;
    case DL_SUM: return all + one;
    case DL_LARGEST: return fmax(all, one);
    case DL_SMALLEST: return fmin(all, one);
    case DL_SLOWEST: return all > 0 && one > 0 ? fmin(all, one) : fmax(all, one);
    case DL_MEAN: return all + weight * (one - all);
    }
    return all;
}

void dl_record_combine(const struct dl_record_field *table, void *all, const void *one, double weight)
{
    struct dl_record_field field;
    for (size_t i = 0; dl_record_member(table, i, &field); i++) {
        if (type_of(&field) == DL_RECORD_OBJECT) {
            dl_record_combine(&field, all, one, weight);
        } else if (field.type == DL_RECORD_DOUBLE) {
            double *value = AT(double, all, field.offset);
            *value = combine_doubles(field.combine, *value, dl_record_number(&field, one), weight);
        } else if (field.type == DL_RECORD_BOOL && field.combine == DL_LARGEST) {
            *AT(bool, all, field.offset) |= *AT(bool, one, field.offset);
        } else if (field.combine != DL_KEEP) { /* Integers do not pass through double, which would round them. */
            uint64_t a = get_integer(&field, all), b = get_integer(&field, one);
            set_integer(&field, all,
                        field.combine == DL_SUM       ? a + b
                        : field.combine == DL_LARGEST ? DL_MAX(a, b)
                                                      : DL_MIN(a, b));
        }
    }
}
