/* dl_json: reading and writing JSON such that 64-bit integers stay exact (cJSON alone keeps numbers as double).
 *
 * Reading: integer tokens are kept as text within the parsed tree and are converted by the getters below, which
 * therefore are the only way to read numbers from a tree made here. Writing: a growing text.
 *
 * Pure; any thread; layer operator/reconcile. */
#ifndef DL_COMMON_JSON_H
#define DL_COMMON_JSON_H

#include <cjson/cJSON.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "common/buf.h"
#include "common/err.h"

#define DL_JSON_BYTES_MAX (16u * 1024 * 1024) /* A text larger than this is refused before it is parsed. */
#define DL_JSON_DEPTH_MAX 32                  /* Writer: objects and arrays within one another. */

/* Parses `size` bytes. DL_EINVAL: not JSON (the text says where), too large. `*out` is the caller's: cJSON_Delete. */
DL_MUST_CHECK enum dl_rc dl_json_parse(const char *text, size_t size, cJSON **out, struct dl_err *err);

static inline void dl_cleanup_json(cJSON **tree)
{
    cJSON_Delete(*tree);
}
#define DL_AUTO_JSON __attribute__((cleanup(dl_cleanup_json)))

/* NULL: `object` has no such member, or is no object. */
const cJSON *dl_json_member(const cJSON *object, const char *key);

/* Value of `key` in `object`, or `otherwise` when it is missing, null, of another kind or out of range. `object` may be
 * NULL. Text is borrowed from the tree. */
uint64_t dl_json_u64(const cJSON *object, const char *key, uint64_t otherwise);
uint32_t dl_json_u32(const cJSON *object, const char *key, uint32_t otherwise);
int64_t dl_json_ns(const cJSON *object, const char *key); /* 0 for an implausible time, so that sums cannot overflow. */
double dl_json_double(const cJSON *object, const char *key, double otherwise);
bool dl_json_bool(const cJSON *object, const char *key, bool otherwise);
const char *dl_json_text(const cJSON *object, const char *key, const char *otherwise);
/* The same for an element of an array. */
double dl_json_number(const cJSON *item, double otherwise);
/* Whether `key` has this text. A missing member counts as empty. */
bool dl_json_is(const cJSON *object, const char *key, const char *text);

/* A text being written. Errors (no memory) stick: check once, with dl_json_finish. */
struct dl_json_out {
    struct dl_buf text;
    uint32_t depth;
    bool filled[DL_JSON_DEPTH_MAX]; /* Whether a comma is due at this depth. */
};

void dl_json_out_init(struct dl_json_out *out);
/* `key` is NULL at the top and within arrays. */
void dl_json_object_begin(struct dl_json_out *out, const char *key);
void dl_json_object_end(struct dl_json_out *out);
void dl_json_array_begin(struct dl_json_out *out, const char *key);
void dl_json_array_end(struct dl_json_out *out);
/* NULL is written as null. A byte that belongs to no UTF-8 character, as in text that was cut, becomes U+FFFD. */
void dl_json_put_text(struct dl_json_out *out, const char *key, const char *value);
/* Keeps such bytes, for paths and arguments that dl_json_parse must return exactly. Other parsers may refuse them. */
void dl_json_put_bytes(struct dl_json_out *out, const char *key, const char *value);
void dl_json_put_u64(struct dl_json_out *out, const char *key, uint64_t value);
void dl_json_put_i64(struct dl_json_out *out, const char *key, int64_t value);
void dl_json_put_double(struct dl_json_out *out, const char *key, double value); /* Not finite: null. */
/* For series: whole numbers up to 2^53 as they are, others with six digits. */
void dl_json_put_rounded(struct dl_json_out *out, const char *key, double value);
void dl_json_put_time(struct dl_json_out *out, const char *key, double seconds); /* To a hundredth of a second. */
void dl_json_put_bool(struct dl_json_out *out, const char *key, bool value);

/* The text (zero-terminated), the caller's to free; NULL when there was no memory. Ends the use of `out`. */
char *dl_json_finish(struct dl_json_out *out);

#endif
