/* Parses a model description, converts exchanged tensors to their own dtypes, and lists the described files. */
#include "common/tensor/description.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>
#include <zlib.h>

#include "common/mem.h"
#include "common/tensor/reader.h"

#define RECORDS_MAX (8 * DL_TENSORS_MAX)

struct dtype {
    const char *name;
    size_t bytes;
    double low, high; /* The range of an integer type; both 0 for the others. */
};

static const struct dtype dtypes[] = {
    {"F32", 4, 0, 0},
    {"F64", 8, 0, 0},
    {"F16", 2, 0, 0},
    {"BF16", 2, 0, 0},
    {"F8_E4M3", 1, 0, 0},
    {"F8_E5M2", 1, 0, 0},
    {"C64", 8, 0, 0},
    {"BOOL", 1, 0, 1},
    {"U8", 1, 0, UINT8_MAX},
    {"I8", 1, INT8_MIN, INT8_MAX},
    {"I16", 2, INT16_MIN, INT16_MAX},
    {"I32", 4, INT32_MIN, INT32_MAX},
    {"I64", 8, -0x1p62, 0x1p62},
};

struct record {
    uint8_t kind;
    struct dl_safetensors_item item;
    const struct dtype *dtype;
    uint64_t elements;
    uint32_t source, checksum;
};

/* --- parsing ------------------------------------------------------------------------------------------------------ */

static const char *read_text(struct dl_reader *reader)
{
    const uint8_t *text = dl_reader_bytes(reader, strnlen((const char *)reader->at, reader->left) + 1);
    return text == NULL ? "" : (const char *)text;
}

static bool read_record(struct dl_reader *reader, struct record *record)
{
    struct dl_safetensors_item *item = &record->item;
    *record = (struct record){.kind = (uint8_t)dl_reader_number(reader, 1), .elements = 1};
    item->name = read_text(reader);
    item->dtype = read_text(reader);
    item->rank = (uint32_t)dl_reader_number(reader, 1);
    for (size_t i = 0; i < DL_COUNT_OF(dtypes); i++) {
        record->dtype = strcmp(dtypes[i].name, item->dtype) == 0 ? &dtypes[i] : record->dtype;
    }
    if (record->kind > DL_DESCRIBED_BOUNDS || item->name[0] == 0 || record->dtype == NULL ||
        item->rank > DL_SAFETENSORS_RANK_MAX) {
        return false;
    }
    for (uint32_t d = 0; d < item->rank; d++) {
        item->shape[d] = dl_reader_number(reader, 8);
        if (item->shape[d] > DL_TENSOR_ELEMENTS_MAX / DL_MAX(record->elements, UINT64_C(1))) {
            return false;
        }
        record->elements *= item->shape[d];
    }
    record->source = (uint32_t)dl_reader_number(reader, 4);
    record->checksum = (uint32_t)dl_reader_number(reader, 4);
    item->bytes = dl_reader_number(reader, 8);
    item->data = dl_reader_bytes(reader, item->bytes);
    if (record->kind == DL_DESCRIBED_FILE) {
        return !reader->overran && item->rank == 1 && record->elements <= DL_DESCRIBED_FILE_BYTES_MAX &&
               record->source == DL_DESCRIBED_NO_SOURCE;
    }
    if (record->kind == DL_DESCRIBED_BOUNDS) {
        return !reader->overran && item->bytes == 2 * sizeof(float);
    }
    return !reader->overran && (item->bytes == 0 || item->bytes == record->elements * record->dtype->bytes);
}

/* Checks all records, and that no exchanged tensor would be dropped. */
static enum dl_rc count_records(struct dl_bytes_view bytes, const struct dl_tensor *tensors, uint32_t tensor_count,
                                uint32_t *count, struct dl_err *err)
{
    DL_AUTO_FREE bool *used = calloc(tensor_count, sizeof *used);
    if (used == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory to check the model description");
    }
    struct dl_reader reader = {.at = bytes.bytes, .left = bytes.size};
    uint32_t files = 0;
    for (*count = 0; reader.left > 0; ++*count) {
        struct record record;
        if (*count == RECORDS_MAX || !read_record(&reader, &record)) {
            return dl_err_set(err, DL_EPROTO, "record %u of the model description is malformed", *count);
        }
        if (record.kind == DL_DESCRIBED_FILE && ++files > DL_DESCRIBED_FILES_MAX) {
            return dl_err_set(err, DL_EPROTO, "the model description has more than %d files", DL_DESCRIBED_FILES_MAX);
        }
        if (record.source == DL_DESCRIBED_NO_SOURCE || record.kind == DL_DESCRIBED_BOUNDS) {
            continue;
        }
        if (record.source >= tensor_count || dl_tensor_elements(&tensors[record.source]) != record.elements) {
            return dl_err_set(err, DL_EPROTO, "record %u of the model description fits no tensor of the job", *count);
        }
        used[record.source] = true;
    }
    for (uint32_t i = 0; i < tensor_count; i++) {
        if (!used[i] && !dl_tensor_is_buffer(&tensors[i])) {
            return dl_err_set(err, DL_EPROTO, "the model description lacks tensor %s", tensors[i].name);
        }
    }
    return DL_OK;
}

/* --- tensors ------------------------------------------------------------------------------------------------------ */

/* Points the record's item at its source's values, converted into `*owned` where needed. Every floating-point type is
 * written as F32, the precision of the merge. False: no memory. */
static bool convert(struct record *record, const float *values, void **owned)
{
    const struct dtype *dtype = record->dtype;
    bool is_integer = dtype->high > 0;
    record->item.dtype = is_integer ? dtype->name : "F32";
    record->item.bytes = record->elements * (is_integer ? dtype->bytes : sizeof(float));
    record->item.data = values;
    if (!is_integer && record->kind != DL_DESCRIBED_SQUARED) {
        return true;
    }
    record->item.data = *owned = malloc(record->item.bytes);
    for (uint64_t i = 0; *owned != NULL && i < record->elements; i++) {
        if (is_integer) {
            int64_t value = llrint(fmin(fmax((double)values[i], dtype->low), dtype->high));
            dl_le_put((uint8_t *)*owned + i * dtype->bytes, (uint64_t)value, dtype->bytes);
        } else {
            ((float *)*owned)[i] = values[i] * values[i];
        }
    }
    return *owned != NULL;
}

static bool has_exact_data(const struct record *record, const float *values)
{
    return record->item.bytes > 0 &&
           crc32_z(0, (const uint8_t *)values, record->elements * sizeof *values) == record->checksum;
}

enum dl_rc dl_description_apply(struct dl_bytes_view bytes, const struct dl_tensor *tensors, const float *const *values,
                                uint32_t tensor_count, struct dl_description *out, struct dl_err *err)
{
    *out = (struct dl_description){0};
    uint32_t count = 0;
    enum dl_rc rc = count_records(bytes, tensors, tensor_count, &count, err);
    if (rc != DL_OK) {
        return rc;
    }
    out->tensors = calloc(count + 1, sizeof *out->tensors);
    out->converted = calloc(count + 1, sizeof *out->converted);
    bool has_memory = out->tensors != NULL && out->converted != NULL;
    struct dl_reader reader = {.at = bytes.bytes, .left = bytes.size};
    struct record record;
    while (has_memory && reader.left > 0 && read_record(&reader, &record)) {
        bool has_source = record.source != DL_DESCRIBED_NO_SOURCE;
        if (record.kind == DL_DESCRIBED_FILE || record.kind == DL_DESCRIBED_BOUNDS) {
            continue;
        }
        if (!has_source && record.item.bytes == 0 && record.elements > 0) {
            out->missing_tensors++;
            out->first_missing = out->first_missing == NULL ? record.item.name : out->first_missing;
        } else {
            if (has_source && !has_exact_data(&record, values[record.source])) {
                has_memory = convert(&record, values[record.source], &out->converted[out->tensor_count]);
            }
            out->tensors[out->tensor_count++] = record.item;
        }
    }
    return has_memory ? DL_OK : dl_err_set(err, DL_ENOMEM, "no memory to apply the model description");
}

/* Gives the item a clamped copy of its float32 values. False: no memory. */
static bool clamp(struct dl_safetensors_item *item, const void *bounds, void **owned)
{
    float low_high[2], *clamped = *owned = malloc(item->bytes);
    const float *values = item->data;
    memcpy(low_high, bounds, sizeof low_high);
    for (uint64_t i = 0; clamped != NULL && i < item->bytes / sizeof(float); i++) {
        clamped[i] = values[i] < low_high[0] ? low_high[0] : values[i] > low_high[1] ? low_high[1] : values[i];
    }
    item->data = clamped;
    return clamped != NULL;
}

enum dl_rc dl_description_clamp(struct dl_bytes_view bytes, const float *const *values, uint32_t tensor_count,
                                struct dl_description *model, struct dl_err *err)
{
    struct dl_reader reader = {.at = bytes.bytes, .left = bytes.size};
    struct record record;
    while (reader.left > 0 && read_record(&reader, &record)) {
        bool is_bounds = record.kind == DL_DESCRIBED_BOUNDS && record.source < tensor_count;
        for (uint32_t i = 0; is_bounds && i < model->tensor_count; i++) { /* A tied weight has several names. */
            if (model->tensors[i].data == values[record.source] &&
                !clamp(&model->tensors[i], record.item.data, &model->converted[i])) {
                return dl_err_set(err, DL_ENOMEM, "no memory to clamp %.128s", model->tensors[i].name);
            }
        }
    }
    return DL_OK;
}

void dl_description_release(struct dl_description *description)
{
    for (uint32_t i = 0; i < description->tensor_count; i++) {
        free(description->converted[i]);
    }
    free(description->converted);
    free(description->tensors);
    *description = (struct dl_description){0};
}

/* --- files -------------------------------------------------------------------------------------------------------- */

void dl_description_files(struct dl_bytes_view bytes, struct dl_described_files *out)
{
    struct dl_reader reader = {.at = bytes.bytes, .left = bytes.size};
    struct record record;
    out->count = 0;
    while (out->count < DL_DESCRIBED_FILES_MAX && reader.left > 0 && read_record(&reader, &record)) {
        if (record.kind == DL_DESCRIBED_FILE) {
            out->items[out->count++] = (struct dl_described_file){.name = record.item.name,
                                                                  .size = record.elements,
                                                                  .checksum = record.checksum,
                                                                  .compressed = {record.item.data, record.item.bytes}};
        }
    }
}

const struct dl_described_file *dl_described_files_find(const struct dl_described_files *files, const char *name)
{
    for (uint32_t i = 0; i < files->count; i++) {
        if (strcmp(files->items[i].name, name) == 0) {
            return &files->items[i];
        }
    }
    return NULL;
}

bool dl_described_file_equals(const struct dl_described_file *a, const struct dl_described_file *b)
{
    if (a->checksum != 0 && b->checksum != 0) {
        return a->checksum == b->checksum;
    }
    const struct dl_bytes_view x = a->compressed, y = b->compressed;
    return a->size == b->size &&
           (x.size == 0 || y.size == 0 || (x.size == y.size && memcmp(x.bytes, y.bytes, x.size) == 0));
}
