/* Renames a described model's tensors to those of its PEFT adapter, and writes them (see adapter.h). */
#include "syncer/export/adapter.h"

#include <string.h>
#include <zlib.h>

#include "common/log.h"
#include "common/mem.h"
#include "common/os/folder.h"
#include "common/tensor/safetensors_internal.h"
#include "syncer/export/files.h"

static int by_name(const void *a, const void *b)
{
    return strcmp(((const struct dl_safetensors_item *)a)->name, ((const struct dl_safetensors_item *)b)->name);
}

static enum dl_rc parse_names(const struct dl_described_file *file, cJSON **out, struct dl_err *err)
{
    uLongf size = file->size;
    DL_AUTO_FREE char *text = calloc(size + 1, 1);
    if (text == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the names of the adapter's tensors");
    }
    if (uncompress((uint8_t *)text, &size, file->compressed.bytes, file->compressed.size) != Z_OK) {
        return dl_err_set(err, DL_EINVAL, "the names of its tensors are missing or damaged");
    }
    return dl_json_parse(text, size, out, err);
}

static enum dl_rc select_tensors(const struct dl_description *model, struct sy_adapter *adapter, struct dl_err *err)
{
    const cJSON *maps[] = {cJSON_GetObjectItemCaseSensitive(adapter->names, "required"),
                           cJSON_GetObjectItemCaseSensitive(adapter->names, "optional")};
    size_t count = (size_t)cJSON_GetArraySize(maps[0]) + (size_t)cJSON_GetArraySize(maps[1]);
    if (!cJSON_IsObject(maps[0]) || !cJSON_IsObject(maps[1]) || maps[0]->child == NULL || model->tensor_count == 0 ||
        count > 2 * ((size_t)model->tensor_count + model->missing_tensors)) { /* PEFT saves a few under two names. */
        return dl_err_set(err, DL_EINVAL, "the names of its tensors are malformed");
    }
    DL_AUTO_FREE struct dl_safetensors_item *sorted = calloc(model->tensor_count, sizeof *sorted);
    adapter->tensors = calloc(count, sizeof *adapter->tensors);
    if (sorted == NULL || adapter->tensors == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the adapter's %zu tensors", count);
    }
    memcpy(sorted, model->tensors, model->tensor_count * sizeof *sorted);
    qsort(sorted, model->tensor_count, sizeof *sorted, by_name);
    for (size_t i = 0; i < DL_COUNT_OF(maps); i++) {
        for (const cJSON *entry = maps[i]->child; entry != NULL; entry = entry->next) {
            const struct dl_safetensors_item key = {.name = cJSON_IsString(entry) ? entry->valuestring : ""};
            const struct dl_safetensors_item *found = bsearch(&key, sorted, model->tensor_count, sizeof key, by_name);
            if (found != NULL) {
                adapter->tensors[adapter->tensor_count] = *found;
                adapter->tensors[adapter->tensor_count++].name = entry->string;
            } else if (i == 0) {
                return dl_err_set(err, DL_EINVAL, "the syncers never had its tensor %.128s", entry->string);
            }
        }
    }
    return DL_OK;
}

static void filter_files(struct dl_described_files *files, bool has_adapter)
{
    bool is_complete = true;
    for (uint32_t i = 0; i < files->count; i++) {
        is_complete = is_complete && files->items[i].compressed.size > 0;
    }
    uint32_t kept = 0;
    for (uint32_t i = 0; i < files->count; i++) {
        struct dl_described_file file = files->items[i];
        /* AutoPeftModel loads the tokenizer if it finds this file, and would fail without the vocabulary. */
        if (has_adapter && !is_complete && strcmp(file.name, "tokenizer_config.json") == 0) {
            file.compressed.size = 0;
        }
        if (strcmp(file.name, SY_ADAPTER_NAMES) != 0 && (has_adapter || strcmp(file.name, SY_ADAPTER_CONFIG) != 0)) {
            files->items[kept++] = file;
        }
    }
    files->count = kept;
}

enum dl_rc sy_adapter_init(const struct dl_description *model, struct dl_described_files *files, struct sy_adapter *out,
                           struct dl_err *err)
{
    *out = (struct sy_adapter){0};
    const struct dl_described_file *names = dl_described_files_find(files, SY_ADAPTER_NAMES);
    if (names == NULL) {
        return DL_OK;
    }
    enum dl_rc rc = parse_names(names, &out->names, err);
    rc = rc == DL_OK ? select_tensors(model, out, err) : rc;
    if (rc == DL_EINVAL) {
        dl_warn("the adapter is not exported in PEFT's format: %s. Call save_pretrained in the training script",
                err->text);
        out->tensor_count = 0;
        rc = DL_OK;
    }
    filter_files(files, out->tensor_count > 0);
    return rc;
}

enum dl_rc sy_adapter_write(const struct sy_adapter *adapter, const char *folder,
                            const struct dl_safetensors_pair *metadata, uint32_t metadata_count, struct dl_err *err)
{
    char path[PATH_MAX];
    if (adapter->tensor_count == 0) {
        return DL_OK;
    }
    enum dl_rc rc = sy_export_spare_foreign_adapter(folder, err);
    return rc == DL_OK ? dl_safetensors_write_file(dl_path_join(folder, SY_ADAPTER_WEIGHTS, path), adapter->tensors,
                                                   adapter->tensor_count, metadata, metadata_count, err)
                       : rc;
}

void sy_adapter_release(struct sy_adapter *adapter)
{
    free(adapter->tensors);
    cJSON_Delete(adapter->names);
    *adapter = (struct sy_adapter){0};
}
