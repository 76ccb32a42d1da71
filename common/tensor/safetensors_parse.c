/* Reads and checks the JSON header, which may be 100 MB from a stranger. */
#include <errno.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "common/tensor/safetensors_internal.h"
#include "common/text/json.h"

#define TEXT_MAX 4096 /* Bytes of a metadata value that are kept; some put whole training logs there. */
#define VALUES_MAX (16u * DL_TENSORS_MAX)
#define EXACT_MAX 9007199254740991.0 /* cJSON reads numbers as double. No file has that many bytes. */

static enum dl_rc fail(struct dl_err *err, const char *what)
{
    (void)dl_err_set(err, DL_EINVAL, "safetensors header: %s", what);
    return DL_EINVAL;
}

/* Limits the tree's memory, and marks what cJSON would cut or round: a zero in a string becomes U+0001, and a number
 * that is not whole becomes -1. Both are legal in the parts of a header that nothing reads. `text` ends with a zero. */
static enum dl_rc prepare_text(char *text, size_t size, struct dl_err *err)
{
    bool in_string = false;
    uint32_t values = 0;
    for (char *at = text; at < text + size; at++) {
        if ((unsigned char)*at < ' ' && (in_string || *at == 0)) {
            return fail(err, "it holds a control character");
        }
        if (in_string && strncmp(at, "\\u0000", 6) == 0) {
            at[5] = '1';
        }
        size_t number = !in_string && strchr("-0123456789", *at) != NULL ? strspn(at, "-+.eE0123456789") : 0;
        if (number > 1 && strspn(at, "0123456789") < number) {
            memset(at, ' ', number);
            at[0] = '-';
            at[1] = '1';
        }
        if (!in_string && strchr("{[,", *at) != NULL && ++values > VALUES_MAX) {
            return fail(err, "it has too many values");
        }
        in_string ^= *at == '"';
        at += number > 0 ? number - 1 : *at == '\\' && at[1] != 0;
    }
    return in_string ? fail(err, "a string does not end") : DL_OK;
}

static enum dl_rc take_integer(const cJSON *item, uint64_t *value, struct dl_err *err)
{
    if (!cJSON_IsNumber(item) || item->valuedouble < 0 || item->valuedouble > EXACT_MAX) {
        return fail(err, "a whole number is missing or too large");
    }
    *value = (uint64_t)item->valuedouble;
    return DL_OK;
}

static enum dl_rc dtype_of(const char *name, const char *text, struct dl_safetensors_entry *entry, struct dl_err *err)
{
    static const struct {
        const char *name;
        enum dl_dtype dtype;
        uint32_t bytes;
    } types[] = {{"F32", DL_DTYPE_F32, 4},      {"BF16", DL_DTYPE_BF16, 2},     {"F16", DL_DTYPE_F16, 2},
                 {"F64", DL_DTYPE_OTHER, 8},    {"I64", DL_DTYPE_OTHER, 8},     {"U64", DL_DTYPE_OTHER, 8},
                 {"I32", DL_DTYPE_OTHER, 4},    {"U32", DL_DTYPE_OTHER, 4},     {"I16", DL_DTYPE_OTHER, 2},
                 {"U16", DL_DTYPE_OTHER, 2},    {"I8", DL_DTYPE_OTHER, 1},      {"U8", DL_DTYPE_OTHER, 1},
                 {"BOOL", DL_DTYPE_OTHER, 1},   {"F8_E4M3", DL_DTYPE_OTHER, 1}, {"F8_E5M2", DL_DTYPE_OTHER, 1},
                 {"F8_E8M0", DL_DTYPE_OTHER, 1}};
    for (size_t i = 0; i < DL_COUNT_OF(types); i++) {
        if (strcmp(text, types[i].name) == 0) {
            entry->dtype = types[i].dtype;
            entry->value_bytes = types[i].bytes;
            entry->dtype_name = types[i].name;
            return DL_OK;
        }
    }
    return dl_err_set(err, DL_EUNSUPPORTED, "safetensors: tensor %s has dtype %.16s, which this version does not know",
                      name, text);
}

/* No model has a name that is too long or unprintable. Such a tensor stays without one, and is never read. */
static void take_name(const char *name, struct dl_tensor *tensor)
{
    size_t length = 0;
    while ((unsigned char)name[length] >= ' ' && name[length] != 0x7f) {
        length++;
    }
    if (length < sizeof tensor->name && name[length] == 0) {
        memcpy(tensor->name, name, length + 1);
    }
}

/* Saturates above DL_TENSOR_ELEMENTS_MAX, so that a later zero still makes a tensor empty. */
static uint64_t times(uint64_t a, uint64_t b)
{
    return a != 0 && b > DL_TENSOR_ELEMENTS_MAX / a ? DL_TENSOR_ELEMENTS_MAX + 1 : a * b;
}

/* Shape times dtype must be what the offsets span; products are checked before they can overflow. */
static enum dl_rc check_size(const struct dl_tensor *tensor, const struct dl_safetensors_entry *entry,
                             uint64_t data_bytes, struct dl_err *err)
{
    uint64_t elements = 1;
    for (uint32_t i = 0; i < tensor->rank; i++) {
        elements = times(elements, tensor->shape[i]);
    }
    if (elements > DL_TENSOR_ELEMENTS_MAX) {
        return dl_err_set(err, DL_EINVAL, "safetensors: tensor %s has too large a shape", tensor->name);
    }
    uint64_t bytes = elements * entry->value_bytes;
    if (entry->end < entry->begin || entry->end > data_bytes || entry->end - entry->begin != bytes) {
        return dl_err_set(err, DL_EINVAL,
                          "safetensors: tensor %s needs %llu bytes, its offsets are %llu to %llu of %llu in the file",
                          tensor->name, (unsigned long long)bytes, (unsigned long long)entry->begin,
                          (unsigned long long)entry->end, (unsigned long long)data_bytes);
    }
    return DL_OK;
}

/* Nothing here reads tensors of more dimensions than four: the last ones count as one. */
static enum dl_rc take_shape(const cJSON *list, struct dl_tensor *tensor, struct dl_err *err)
{
    for (const cJSON *item = list->child; item != NULL; item = item->next) {
        uint64_t size = 0, *last = &tensor->shape[DL_TENSOR_RANK_MAX - 1];
        if (take_integer(item, &size, err) != DL_OK) {
            return DL_EINVAL;
        }
        if (tensor->rank < DL_TENSOR_RANK_MAX) {
            tensor->shape[tensor->rank++] = size;
        } else {
            *last = times(*last, size);
        }
    }
    return DL_OK;
}

/* NULL if the key is missing or repeated. */
static const cJSON *only_member(const cJSON *object, const char *key)
{
    const cJSON *found = dl_json_member(object, key);
    for (const cJSON *other = found != NULL ? found->next : NULL; other != NULL; other = other->next) {
        if (strcmp(other->string, key) == 0) {
            return NULL;
        }
    }
    return found;
}

/* {"dtype": "F32", "shape": [..], "data_offsets": [begin, end]}, in any order, each once. Other keys are ignored. */
static enum dl_rc take_tensor(const cJSON *item, struct dl_tensor *tensor, struct dl_safetensors_entry *entry,
                              uint64_t data_bytes, struct dl_err *err)
{
    const char *dtype = cJSON_GetStringValue(only_member(item, "dtype"));
    const cJSON *shape = only_member(item, "shape"), *range = only_member(item, "data_offsets");
    take_name(item->string, tensor);
    if (dtype == NULL || shape == NULL || range == NULL || !cJSON_IsArray(shape) || !cJSON_IsArray(range) ||
        cJSON_GetArraySize(range) != 2) {
        return dl_err_set(err, DL_EINVAL, "safetensors: tensor %s is not complete, or has a repeated key",
                          tensor->name);
    }
    if (take_shape(shape, tensor, err) != DL_OK || take_integer(range->child, &entry->begin, err) != DL_OK ||
        take_integer(range->child->next, &entry->end, err) != DL_OK) {
        return dl_err_wrap(err, "tensor %s", tensor->name);
    }
    if (tensor->rank == 0) { /* A scalar. */
        tensor->rank = 1;
        tensor->shape[0] = 1;
    }
    enum dl_rc rc = dtype_of(tensor->name, dtype, entry, err);
    return rc == DL_OK ? check_size(tensor, entry, data_bytes, err) : rc;
}

static enum dl_rc take_metadata(const cJSON *object, struct dl_safetensors *file, struct dl_err *err)
{
    if (!cJSON_IsObject(object) && !cJSON_IsNull(object)) {
        return fail(err, "__metadata__ is not an object");
    }
    for (const cJSON *item = object->child; item != NULL; item = item->next) {
        if (!cJSON_IsString(item)) {
            return fail(err, "a value of __metadata__ is no string");
        }
        if (file->metadata_count == DL_SAFETENSORS_METADATA_MAX) {
            continue;
        }
        struct dl_safetensors_pair *pair = &file->metadata[file->metadata_count++];
        pair->key = strndup(item->string, DL_TENSOR_NAME_MAX - 1);
        pair->value = strndup(item->valuestring, TEXT_MAX - 1);
        if (pair->key == NULL || pair->value == NULL) {
            return dl_err_set(err, DL_ENOMEM, "no memory for safetensors metadata");
        }
    }
    return DL_OK;
}

static int compare_names(const void *a, const void *b, void *context)
{
    const struct dl_tensor *tensors = context;
    return strcmp(tensors[*(const uint32_t *)a].name, tensors[*(const uint32_t *)b].name);
}

static int compare_offsets(const void *a, const void *b, void *context)
{
    const struct dl_safetensors_entry *entries = context;
    const struct dl_safetensors_entry *one = &entries[*(const uint32_t *)a], *other = &entries[*(const uint32_t *)b];
    bool is_tie = one->begin == other->begin; /* An empty tensor comes before the one that begins at its place. */
    uint64_t left = is_tie ? one->end : one->begin, right = is_tie ? other->end : other->begin;
    return left < right ? -1 : left > right;
}

/* Names are unique, and data covers the file exactly: no overlap, no hole in which something could hide. */
static enum dl_rc check_whole(struct dl_safetensors *file, uint64_t data_bytes, struct dl_err *err)
{
    file->by_name = malloc((file->count + 1) * sizeof *file->by_name);
    if (file->by_name == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for %u tensors' names", file->count);
    }
    uint32_t *order = file->by_name;
    for (uint32_t i = 0; i < file->count; i++) {
        order[i] = i;
    }
    uint64_t covered = 0;
    if (file->count > 0) {
        qsort_r(order, file->count, sizeof *order, compare_offsets, file->entries);
    }
    for (uint32_t i = 0; i < file->count; i++) {
        if (file->entries[order[i]].begin != covered) {
            return dl_err_set(err, DL_EINVAL, "safetensors: tensor %s starts at byte %llu, where %llu was expected",
                              file->tensors[order[i]].name, (unsigned long long)file->entries[order[i]].begin,
                              (unsigned long long)covered);
        }
        covered = file->entries[order[i]].end;
    }
    if (covered != data_bytes) {
        return dl_err_set(err, DL_EINVAL, "safetensors: tensors cover %llu bytes of data, the file has %llu",
                          (unsigned long long)covered, (unsigned long long)data_bytes);
    }
    if (file->count > 0) {
        qsort_r(order, file->count, sizeof *order, compare_names, file->tensors);
    }
    for (uint32_t i = 1; i < file->count; i++) {
        if (file->tensors[order[i]].name[0] != 0 &&
            strcmp(file->tensors[order[i - 1]].name, file->tensors[order[i]].name) == 0) {
            return dl_err_set(err, DL_EINVAL, "safetensors: tensor %s is there twice", file->tensors[order[i]].name);
        }
    }
    return DL_OK;
}

static enum dl_rc take_header(const char *text, size_t size, struct dl_safetensors *file, uint64_t data_bytes,
                              struct dl_err *err)
{
    const char *end = text;
    errno = 0; /* cJSON does not say why it has failed. */
    DL_AUTO_JSON cJSON *tree = cJSON_ParseWithLengthOpts(text, size, &end, false);
    if (tree == NULL && errno == ENOMEM) {
        return dl_err_set(err, DL_ENOMEM, "no memory for a safetensors header of %zu bytes", size);
    }
    while (end < text + size && (unsigned char)*end <= ' ') {
        end++;
    }
    if (tree == NULL || !cJSON_IsObject(tree) || end != text + size) {
        return dl_err_set(err, DL_EINVAL, "safetensors header: %s at byte %td",
                          cJSON_IsObject(tree) ? "text after the object" : "no JSON object", end - text);
    }
    size_t room = DL_MIN((size_t)cJSON_GetArraySize(tree) + 1, (size_t)DL_TENSORS_MAX);
    file->tensors = calloc(room, sizeof *file->tensors);
    file->entries = calloc(room, sizeof *file->entries);
    if (file->tensors == NULL || file->entries == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for %zu tensors' descriptions", room);
    }
    enum dl_rc rc = DL_OK;
    for (const cJSON *item = tree->child; item != NULL && rc == DL_OK; item = item->next) {
        if (strcmp(item->string, "__metadata__") == 0) {
            rc = take_metadata(item, file, err);
        } else if (file->count == room) {
            rc = dl_err_set(err, DL_EINVAL, "safetensors: more than %d tensors", DL_TENSORS_MAX);
        } else {
            rc = take_tensor(item, &file->tensors[file->count], &file->entries[file->count], data_bytes, err);
            file->count++;
        }
    }
    return rc == DL_OK ? check_whole(file, data_bytes, err) : rc;
}

enum dl_rc dl_safetensors_parse(const char *header, uint64_t header_bytes, uint64_t data_bytes,
                                struct dl_safetensors **out, struct dl_err *err)
{
    struct dl_safetensors *file = calloc(1, sizeof *file);
    DL_AUTO_FREE char *text = calloc(header_bytes + 1, 1);
    if (file == NULL || text == NULL) {
        free(file);
        return dl_err_set(err, DL_ENOMEM, "no memory for a safetensors header");
    }
    file->fd = -1;
    memcpy(text, header, header_bytes);
    enum dl_rc rc = prepare_text(text, header_bytes, err);
    rc = rc == DL_OK ? take_header(text, header_bytes, file, data_bytes, err) : rc;
    if (rc != DL_OK) {
        dl_safetensors_close(file);
        return rc;
    }
    *out = file;
    return DL_OK;
}
