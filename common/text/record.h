/* dl_record: a struct that a table of fields describes. Writing it as JSON, parsing it, combining the records of
 * several shards and listing its metrics all follow from that table. A table names its struct in DL_RECORD:
 *
 *     #define DL_RECORD struct point
 *     const struct dl_record_field point_record = DL_TABLE(DL_VALUE("x", x, .combine = DL_SUM), DL_VALUE("y", y));
 *     #undef DL_RECORD
 *
 * Pure; any thread. */
#ifndef DL_COMMON_TEXT_RECORD_H
#define DL_COMMON_TEXT_RECORD_H

#include "common/text/json.h"

enum dl_record_type {
    DL_RECORD_BOOL,
    DL_RECORD_INTEGER, /* 32 or 64 bits, and not negative. */
    DL_RECORD_TIME,    /* An int64_t of nanoseconds. It is parsed by dl_json_ns. */
    DL_RECORD_DOUBLE,
    DL_RECORD_TEXT,
    DL_RECORD_ENUM,     /* An int that is written as one of `names`. */
    DL_RECORD_INDEX,    /* A uint32_t that holds the value plus 1, so that 0 means none. */
    DL_RECORD_SHARE,    /* The merged share of the doubles at `offset` and `lost_offset`. It is only written. */
    DL_RECORD_PRESENCE, /* A bool that says whether the JSON had the enclosing object. It is only parsed. */
    DL_RECORD_OBJECT,
};

enum dl_combine_rule {
    DL_KEEP, /* The first record's value, unless the caller has a rule of its own. */
    DL_SUM,
    DL_LARGEST, /* This and the next ignore NaN. */
    DL_SMALLEST,
    DL_SLOWEST, /* The smallest above 0, which means unmeasured. */
    DL_MEAN,
};

/* A syncer writes the shard form, which is polled often and therefore has six digits and fewer members. */
enum dl_record_form { DL_FORM_JOB = 1, DL_FORM_SHARD = 2, DL_FORM_BOTH = 3 };

struct dl_record_field {
    const char *name;
    enum dl_record_type type;
    size_t offset, size, lost_offset;
    const char *const *names;             /* An enum's values; ends with NULL. */
    const char *const *keys;              /* Set: an array that is written as an object with these members. */
    const struct dl_record_field *fields; /* An object's members; ends with a field of size 0. */
    double preset;                        /* The value of a member that the JSON lacks. */
    enum dl_combine_rule combine;
    enum dl_record_form only;     /* Set: only this form has the field. */
    enum dl_record_form optional; /* These forms omit the preset. The others write an optional empty text as null. */
    const char *metric, *help;    /* A name that ends with _total makes a counter, any other a gauge. */
    const char *label;            /* Set: the metric has a sample for each member, with its name in this label. */
};

/* clang-format off */
#define DL_MEMBER(member) (((DL_RECORD *)NULL)->member)
#define DL_PLACE(key, member) .name = key, .offset = offsetof(DL_RECORD, member), .size = sizeof DL_MEMBER(member)
#define DL_TYPE_OF(member) _Generic(DL_MEMBER(member), bool: DL_RECORD_BOOL, double: DL_RECORD_DOUBLE, \
    char *: DL_RECORD_TEXT, int32_t: DL_RECORD_INTEGER, uint32_t: DL_RECORD_INTEGER, uint64_t: DL_RECORD_INTEGER, \
    int64_t: DL_RECORD_TIME)
#define DL_FIELDS(...) (const struct dl_record_field[]){__VA_ARGS__, {0}}

#define DL_TABLE(...) {.type = DL_RECORD_OBJECT, .size = sizeof(DL_RECORD), .fields = DL_FIELDS(__VA_ARGS__)}
#define DL_VALUE(key, member, ...) {DL_PLACE(key, member), .type = DL_TYPE_OF(member), __VA_ARGS__}
#define DL_TYPED(key, member, kind, ...) {DL_PLACE(key, member), .type = DL_RECORD_##kind, __VA_ARGS__}
/* An object in the JSON whose members lie in the same struct. */
#define DL_GROUP(key, members, ...) {.name = key, .type = DL_RECORD_OBJECT, .size = 1, .fields = members, __VA_ARGS__}
/* clang-format on */

/* Gets member `index` of an object or keyed array, with its offset from the record's start. False: there is none. */
bool dl_record_member(const struct dl_record_field *parent, size_t index, struct dl_record_field *out);
double dl_record_number(const struct dl_record_field *field, const void *record);

/* Writes the members into an object that `out` has open. */
void dl_record_put(const struct dl_record_field *table, const void *record, enum dl_record_form form,
                   struct dl_json_out *out);
/* Writes them as an object of their own. `key` is NULL at the top and within arrays. */
void dl_record_put_object(const struct dl_record_field *table, const char *key, const void *record,
                          enum dl_record_form form, struct dl_json_out *out);
void dl_record_put_array(const struct dl_record_field *table, const char *key, const void *records, uint32_t count,
                         enum dl_record_form form, struct dl_json_out *out);

/* Sets every field; those that `object` (which may be NULL) lacks, or has with another type, get their preset. */
void dl_record_parse(const struct dl_record_field *table, const cJSON *object, void *record);
/* Parses the first `capacity` elements of the array `key`, and returns their number. */
uint32_t dl_record_parse_array(const struct dl_record_field *table, const cJSON *object, const char *key, void *records,
                               uint32_t capacity);

/* Folds `one` into `all`. `weight` is its share of a mean, from 0 to 1. */
void dl_record_combine(const struct dl_record_field *table, void *all, const void *one, double weight);

/* The index of `name` in a list that ends with NULL. `name` may be NULL. */
int dl_name_index(const char *const *names, const char *name, int otherwise);

#endif
