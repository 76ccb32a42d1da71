/* Model descriptions: how they travel with the tensor table, what they yield, whose is stored, how their files reach
 * an export's folder, and that bad ones are rejected. */
#include <math.h>
#include <sys/stat.h>
#include <zlib.h>

#include "common/le.h"
#include "common/mem.h"
#include "common/os/atomic_file.h"
#include "common/os/file.h"
#include "common/os/folder.h"
#include "common/tensor/description.h"
#include "syncer/core/members/admission_describers.h"
#include "syncer/export/adapter.h"
#include "syncer/export/files.h"
#include "syncer/export/own_format.h"
#include "tests/unit/unit.h"

static const struct dl_tensor tensor = {.name = "w", .rank = 1, .shape = {2}};
static const float values[2] = {-2.75f, 300};
static uint8_t bytes[1024];
static size_t size;

static void put(uint64_t value, size_t count)
{
    dl_le_put(bytes + size, value, count);
    size += count;
}

static void put_bytes(const void *data, size_t count)
{
    memcpy(bytes + size, data, count);
    size += count;
}

/* Appends a record of two elements. */
static void add(enum dl_described_kind kind, const char *name, const char *dtype, uint32_t source, uint64_t checksum,
                const void *data, size_t data_bytes)
{
    put(kind, 1);
    put_bytes(name, strlen(name) + 1);
    put_bytes(dtype, strlen(dtype) + 1);
    put(1, 1);
    put(2, 8);
    put(source, 4);
    put(checksum, 4);
    put(data_bytes, 8);
    put_bytes(data, data_bytes);
}

static void begin(void)
{
    size = 0;
    add(DL_DESCRIBED_TENSOR, "w", "F32", 0, 0, "", 0);
}

static enum dl_rc apply(size_t count, struct dl_description *out)
{
    return dl_description_apply((struct dl_bytes_view){bytes, count}, &tensor, (const float *const[]){values}, 1, out,
                                NULL);
}

static void test_conversions(void)
{
    begin();
    add(DL_DESCRIBED_SQUARED, "variance", "BF16", 0, 0, "", 0);
    add(DL_DESCRIBED_TENSOR, "changed", "I8", 0, 1, "ab", 2);
    add(DL_DESCRIBED_TENSOR, "unchanged", "I8", 0, crc32(0, (const uint8_t *)values, sizeof values), "ab", 2);
    add(DL_DESCRIBED_TENSOR, "absent", "F32", DL_DESCRIBED_NO_SOURCE, 0, "", 0);
    struct dl_description model;
    CU_ASSERT_FATAL(apply(size, &model) == DL_OK && model.tensor_count == 4);
    CU_ASSERT_PTR_EQUAL(model.tensors[0].data, values);
    CU_ASSERT_STRING_EQUAL(model.tensors[1].dtype, "F32");
    CU_ASSERT(unit_same_bits(model.tensors[1].data, (const float[]){7.5625f, 90000}, 8));
    CU_ASSERT(unit_same_bits(model.tensors[2].data, (const int8_t[]){-3, 127}, 2));
    CU_ASSERT(unit_same_bits(model.tensors[3].data, "ab", 2));
    CU_ASSERT(model.missing_tensors == 1 && strcmp(model.first_missing, "absent") == 0);
    dl_description_release(&model);
}

static void test_bounds(void)
{
    struct dl_description model;
    begin();
    add(DL_DESCRIBED_TENSOR, "tied", "F32", 0, 0, "", 0);
    add(DL_DESCRIBED_BOUNDS, "w", "F32", 0, 0, (const float[]){0.01f, INFINITY}, 8);
    add(DL_DESCRIBED_BOUNDS, "none", "F32", 1, 0, (const float[]){0, 0}, 8);
    CU_ASSERT_FATAL(apply(size, &model) == DL_OK && model.tensor_count == 2);
    CU_ASSERT_EQUAL(
        dl_description_clamp((struct dl_bytes_view){bytes, size}, (const float *const[]){values}, 1, &model, NULL),
        DL_OK);
    for (uint32_t i = 0; i < model.tensor_count; i++) {
        CU_ASSERT(unit_same_bits(model.tensors[i].data, (const float[]){0.01f, 300}, 8));
    }
    dl_description_release(&model);
}

static void test_malformed(void)
{
    struct dl_description model;
    begin();
    for (size_t count = 0; count < size; count++) {
        CU_ASSERT_EQUAL(apply(count, &model), DL_EPROTO);
    }
    for (size_t at = 0; at < size; at++) {
        bool is_free = at == 1 || (at >= size - 12 && at < size - 8); /* The name and the checksum. */
        bytes[at] ^= 0x40;
        CU_ASSERT_EQUAL(apply(size, &model), is_free ? DL_OK : DL_EPROTO);
        dl_description_release(&model);
        bytes[at] ^= 0x40;
    }
}

/* Adds a file of two characters. */
static void add_file(const char *name, const char *content)
{
    uint8_t packed[32];
    uLongf packed_bytes = sizeof packed;
    CU_ASSERT_EQUAL(compress(packed, &packed_bytes, (const uint8_t *)content, 2), Z_OK);
    add(DL_DESCRIBED_FILE, name, "U8", DL_DESCRIBED_NO_SOURCE, crc32(0, (const uint8_t *)content, 2), packed,
        packed_bytes);
}

/* Describes a model with these two files; NULL: it lacks one. */
static void describe(const char *config, const char *vocabulary)
{
    begin();
    if (config != NULL) {
        add_file("config.json", config);
    }
    if (vocabulary != NULL) {
        add_file("vocab.txt", vocabulary);
    }
}

static char folder[PATH_MAX];

static void export_files(bool had_export)
{
    struct dl_described_files files;
    dl_description_files((struct dl_bytes_view){bytes, size}, &files);
    CU_ASSERT_EQUAL(sy_export_files(&files, folder, had_export, NULL), DL_OK);
}

/* "" for a file that does not exist. */
static bool holds(const char *name, const char *content)
{
    char path[PATH_MAX], found[16];
    return strcmp(dl_file_peek(AT_FDCWD, dl_path_join(folder, name, path), found, sizeof found), content) == 0;
}

static void edit(const char *name, const char *content)
{
    char path[PATH_MAX];
    CU_ASSERT_EQUAL(dl_atomic_file_put(dl_path_join(folder, name, path), content, strlen(content), NULL), DL_OK);
}

static void test_only_data_files_are_written(void)
{
    static const char *const names[] = {
        "config.json", "a/b.json",  "code.py",   ".json",    "model.safetensors.index.json",
        "a/../c.json", "a/.d.json", "a//e.json", "a.json/f", "artifacts/g.json",
        "run-1/h.json"};
    CU_ASSERT_EQUAL_FATAL(dl_folder_temporary("/tmp", folder, NULL), DL_OK);
    begin();
    for (size_t i = 0; i < DL_COUNT_OF(names); i++) {
        add_file(names[i], "{}");
    }
    export_files(false);
    for (size_t i = 0; i < DL_COUNT_OF(names); i++) {
        CU_ASSERT(holds(names[i], i < 2 ? "{}" : ""));
    }
    dl_folder_remove(folder);
}

static void test_files_follow_the_weights_and_edits_are_kept(void)
{
    CU_ASSERT_EQUAL_FATAL(dl_folder_temporary("/tmp", folder, NULL), DL_OK);
    edit("vocab.txt", "script");
    describe("c1", "v1");
    export_files(false);
    CU_ASSERT(holds("config.json", "c1") && holds("vocab.txt", "script"));
    describe("c2", "v1");
    export_files(true);
    CU_ASSERT(holds("config.json", "c2") && holds("config.json.edited", "") && holds("vocab.txt", "script"));
    edit("config.json", "mine");
    export_files(true);
    CU_ASSERT(holds("config.json", "mine"));
    describe("c3", NULL);
    export_files(true);
    CU_ASSERT(holds("config.json", "c3") && holds("config.json.edited", "mine"));
    CU_ASSERT(holds("vocab.txt", "") && holds("vocab.txt.edited", "script"));
    describe(NULL, NULL);
    export_files(true);
    CU_ASSERT(holds("config.json", "") && holds("config.json.edited-2", ""));
    edit("config.json", "unlisted"); /* As an earlier version has left it. */
    describe("c4", NULL);
    export_files(true);
    CU_ASSERT(holds("config.json", "c4") && holds("config.json.edited-2", "unlisted"));
    CU_ASSERT(holds("config.json.edited", "mine"));
    dl_folder_remove(folder);
}

static void test_outdated_adapters_are_renamed(void)
{
    char path[PATH_MAX];
    const struct timespec long_ago[2] = {{.tv_sec = 1}, {.tv_sec = 1}};
    CU_ASSERT_EQUAL_FATAL(dl_folder_temporary("/tmp", folder, NULL), DL_OK);
    edit("lineage.json", "label");
    CU_ASSERT_EQUAL(sy_export_retire_saved_weights(folder, NULL), DL_OK);
    edit(DL_EXPORT_SAVED_WEIGHTS_LIST, "old.bin\nnew.bin\ngone.bin\n");
    static const char *const names[] = {"old.bin", "unlisted.bin", "new.bin"};
    for (size_t i = 0; i < DL_COUNT_OF(names); i++) {
        edit(names[i], "weights");
        CU_ASSERT(i == 2 || utimensat(AT_FDCWD, dl_path_join(folder, names[i], path), long_ago, 0) == 0);
    }
    CU_ASSERT_EQUAL(sy_export_retire_saved_weights(folder, NULL), DL_OK);
    CU_ASSERT(holds("old.bin", "") && holds("old.bin.outdated", "weights"));
    CU_ASSERT(holds("new.bin", "weights") && holds("unlisted.bin", "weights"));
    dl_folder_remove(folder);
}

static void test_a_bad_adapter_loses_its_configuration(void)
{
    static const char *const maps[] = {"{\"required\":{\"a\":\"w\"},\"optional\":{\"b\":\"gone\"}}",
                                       "{\"required\":{\"a\":\"w\",\"b\":\"gone\"},\"optional\":{}}",
                                       "{\"required\":{\"a\":1},\"optional\":{}}",
                                       "{\"required\":[\"w\"],\"optional\":{}}",
                                       "{\"required\":{},\"optional\":{}}",
                                       "[]",
                                       "{"};
    for (size_t i = 0; i < DL_COUNT_OF(maps); i++) {
        uint8_t packed[128];
        uLongf packed_size = sizeof packed;
        CU_ASSERT_EQUAL_FATAL(compress(packed, &packed_size, (const uint8_t *)maps[i], strlen(maps[i])), Z_OK);
        struct dl_described_files files = {
            .count = 2,
            .items = {{.name = SY_ADAPTER_NAMES, .size = strlen(maps[i]), .compressed = {packed, packed_size}},
                      {.name = SY_ADAPTER_CONFIG}}};
        struct dl_description model;
        struct sy_adapter adapter;
        struct dl_err err;
        begin();
        CU_ASSERT_EQUAL_FATAL(apply(size, &model), DL_OK);
        CU_ASSERT_EQUAL(sy_adapter_init(&model, &files, &adapter, &err), DL_OK);
        CU_ASSERT(adapter.tensor_count == (i == 0) && files.count == (i == 0));
        CU_ASSERT(i > 0 || (strcmp(adapter.tensors[0].name, "a") == 0 && adapter.tensors[0].data == values));
        sy_adapter_release(&adapter);
        dl_description_release(&model);
    }
}

static void write_own_format(const char *text)
{
    uint8_t packed[256];
    uLongf packed_size = sizeof packed;
    CU_ASSERT_EQUAL_FATAL(compress(packed, &packed_size, (const uint8_t *)text, strlen(text)), Z_OK);
    struct dl_described_files files = {
        .count = 2,
        .items = {{.name = SY_OWN_FORMAT, .size = strlen(text), .compressed = {packed, packed_size}},
                  {.name = "a.txt"}}};
    struct dl_description model;
    begin();
    CU_ASSERT_EQUAL_FATAL(apply(size, &model), DL_OK);
    sy_own_format_write(&model, &files, folder, NULL, 0);
    CU_ASSERT(files.count == 1 && strcmp(files.items[0].name, "a.txt") == 0);
    dl_description_release(&model);
}

static bool has(const char *name)
{
    char path[PATH_MAX];
    return access(dl_path_join(folder, name, path), F_OK) == 0;
}

#define OWN_FILE(name, source) "{\"files\":{\"" name "\":{\"required\":{\"a\":\"" source "\"},\"optional\":{}}}}"

static void test_weights_in_a_librarys_format_stay_with_their_run(void)
{
    static const char *const bad[] = {OWN_FILE("model.safetensors", "w"),
                                      OWN_FILE("a/../b.safetensors", "w"),
                                      OWN_FILE("b.py", "w"),
                                      OWN_FILE("b.safetensors", "gone"),
                                      "{\"files\":[{}]}",
                                      "{\"problem\":\"why\"}",
                                      "{"};
    char out[PATH_MAX];
    CU_ASSERT_EQUAL_FATAL(dl_folder_temporary("/tmp", folder, NULL), DL_OK);
    for (size_t i = 0; i < DL_COUNT_OF(bad); i++) {
        write_own_format(bad[i]);
    }
    CU_ASSERT(!has("model.safetensors") && !has("b.safetensors") && !has("b.py") && !has(DL_EXPORT_SAVED_WEIGHTS_LIST));
    edit("b.safetensors", "mine");
    for (int i = 0; i < 2; i++) {
        write_own_format(OWN_FILE("b.safetensors", "w"));
        write_own_format(OWN_FILE("a/model.safetensors", "w"));
    }
    CU_ASSERT(holds("b.safetensors.edited", "mine") && has("b.safetensors") && !has("b.safetensors.edited-2"));
    CU_ASSERT_EQUAL(dl_export_label_write(folder, &(struct dl_export_label){.run = 1, .tokens = 1}, NULL), DL_OK);
    CU_ASSERT_EQUAL(dl_export_folder_claim(folder, &(struct dl_export_label){.run = 2}, DL_EXPORT_OWNED, out, NULL),
                    DL_OK);
    CU_ASSERT(has("run-1/a/model.safetensors") && !has("a/model.safetensors"));
    dl_folder_remove(folder);
}

static void test_a_download_keeps_edits(void)
{
    static char listed[] = "config.json\0lineage.json";
    const struct dl_buf names = {.data = listed, .size = sizeof listed};
    char from[PATH_MAX];
    CU_ASSERT_EQUAL_FATAL(dl_folder_temporary("/tmp", folder, NULL), DL_OK);
    edit("config.json", "new");
    edit("lineage.json", "label");
    memcpy(from, folder, sizeof from);
    CU_ASSERT_EQUAL_FATAL(dl_folder_temporary("/tmp", folder, NULL), DL_OK);
    edit("config.json", "mine");
    CU_ASSERT_EQUAL(sy_export_files_copy(from, &names, folder, true, NULL), DL_OK);
    CU_ASSERT(holds("config.json", "new") && holds("config.json.edited", "mine") && holds("lineage.json", ""));
    dl_folder_remove(from);
    dl_folder_remove(folder);
}

struct job {
    struct sy_describers describers;
    bool connected[DL_SPEC_LEARNERS_MAX];
    uint8_t stored[2048];
    size_t stored_bytes;
    bool was_contradicted;
};

/* Returns whether the proposal has become the stored table. */
static bool review(struct job *job)
{
    bool is_decided = sy_describers_is_decided(&job->describers, job->connected);
    if (is_decided) {
        job->stored_bytes = job->describers.proposal_bytes;
        memcpy(job->stored, job->describers.proposal, job->stored_bytes);
        sy_describers_adopted(&job->describers);
    }
    return is_decided;
}

/* A learner joins with the last description that was made. */
static bool join(struct job *job, uint32_t learner, bool is_owners)
{
    DL_AUTO_FREE uint8_t *table = NULL;
    size_t table_bytes = 0;
    CU_ASSERT_EQUAL_FATAL(dl_tensors_encode(&tensor, 1, &table, &table_bytes, NULL), DL_OK);
    CU_ASSERT_EQUAL_FATAL(dl_tensors_describe(&table, &table_bytes, (struct dl_bytes_view){bytes, size}, NULL), DL_OK);
    const struct sy_describer who = {.learner = learner, .is_owners = is_owners, .table = {table, table_bytes}};
    job->connected[learner] = true;
    job->was_contradicted =
        sy_describers_join(&job->describers, &who, (struct dl_bytes_view){job->stored, job->stored_bytes}) != NULL;
    return review(job);
}

static void test_the_owners_majority_describes_the_model(void)
{
    struct job job = {0};
    describe("c1", NULL);
    CU_ASSERT(join(&job, 0, true) && !join(&job, 1, true) && !job.was_contradicted);
    describe("c1", "v1");
    CU_ASSERT(!join(&job, 500, false) && join(&job, 2, true) && !job.was_contradicted);
    describe("c1", NULL);
    CU_ASSERT(!join(&job, 0, true) && !job.was_contradicted);
    size = 0;
    CU_ASSERT(!join(&job, 3, true) && !job.was_contradicted);
    describe("c2", "v1");
    CU_ASSERT(!join(&job, 0, true) && job.was_contradicted);
    job.connected[1] = false;
    CU_ASSERT(!review(&job));
    job.connected[2] = false;
    CU_ASSERT(review(&job) && !join(&job, 1, true) && !job.was_contradicted);
    memset(job.connected, 0, sizeof job.connected);
    describe("c3", "v1");
    CU_ASSERT(!join(&job, 500, false) && !join(&job, 501, false) && job.was_contradicted);
    CU_ASSERT(join(&job, 0, true));
    sy_describers_release(&job.describers);
}

static void test_table(void)
{
    DL_AUTO_FREE uint8_t *table = NULL;
    DL_AUTO_FREE struct dl_tensor *decoded = NULL;
    size_t table_bytes = 0;
    uint32_t count = 0;
    begin();
    CU_ASSERT_EQUAL_FATAL(dl_tensors_encode(&tensor, 1, &table, &table_bytes, NULL), DL_OK);
    CU_ASSERT_EQUAL(dl_tensors_description(table, table_bytes).size, 0);
    CU_ASSERT_EQUAL_FATAL(dl_tensors_describe(&table, &table_bytes, (struct dl_bytes_view){bytes, size}, NULL), DL_OK);
    struct dl_bytes_view found = dl_tensors_description(table, table_bytes);
    CU_ASSERT(found.size == size && unit_same_bits(found.bytes, bytes, size));
    for (size_t cut = 0; cut <= table_bytes; cut++) {
        CU_ASSERT_EQUAL(dl_tensors_decode(table, cut, &decoded, &count, NULL), cut == table_bytes ? DL_OK : DL_EPROTO);
    }
    CU_ASSERT_EQUAL(count, 1);
}

UNIT_MAIN("description", {"conversions", test_conversions}, {"bounds", test_bounds}, {"malformed", test_malformed},
          {"only data files are written", test_only_data_files_are_written},
          {"files follow the weights, and edits are kept", test_files_follow_the_weights_and_edits_are_kept},
          {"a bad adapter loses its configuration", test_a_bad_adapter_loses_its_configuration},
          {"weights in a library's format stay with their run", test_weights_in_a_librarys_format_stay_with_their_run},
          {"a download keeps edits", test_a_download_keeps_edits},
          {"outdated adapters are renamed", test_outdated_adapters_are_renamed},
          {"the owner's majority describes the model", test_the_owners_majority_describes_the_model},
          {"table", test_table})
