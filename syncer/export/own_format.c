/* Writes the files of weights that a model's own library reads (see own_format.h). */
#include "syncer/export/own_format.h"

#include <string.h>

#include "common/log.h"
#include "common/mem.h"
#include "common/os/folder.h"
#include "common/status/warnings.h"
#include "common/tensor/safetensors_internal.h"
#include "syncer/export/files.h"
#include "syncer/export/renaming.h"

#define FILES_MAX 32

struct target {
    const char *folder;
    const struct dl_safetensors_pair *metadata;
    uint32_t metadata_count;
};

static enum dl_rc write_file(const struct dl_description *model, const cJSON *names, const struct target *target,
                             struct dl_err *err)
{
    char path[PATH_MAX];
    DL_AUTO_FREE struct dl_safetensors_item *tensors = NULL;
    uint32_t count = 0;
    if (!dl_export_is_saved_weights(names->string)) {
        return dl_err_set(err, DL_EINVAL, "an export cannot have the file %.128s", names->string);
    }
    enum dl_rc rc = sy_renaming_apply(model, names, &tensors, &count, err);
    rc = rc == DL_OK ? sy_export_claim_saved_weights(target->folder, names->string, err) : rc;
    return rc == DL_OK ? dl_safetensors_write_file(dl_path_join(target->folder, names->string, path), tensors, count,
                                                   target->metadata, target->metadata_count, err)
                       : rc;
}

/* Each file has other tensors, so together they cannot be much larger than the model. */
static bool is_plausible(const struct dl_description *model, const cJSON *files)
{
    size_t tensors = 0;
    for (const cJSON *names = cJSON_IsObject(files) ? files->child : NULL; names != NULL; names = names->next) {
        tensors += (size_t)cJSON_GetArraySize(cJSON_GetObjectItemCaseSensitive(names, "required")) +
                   (size_t)cJSON_GetArraySize(cJSON_GetObjectItemCaseSensitive(names, "optional"));
    }
    return cJSON_IsObject(files) && cJSON_GetArraySize(files) <= FILES_MAX &&
           tensors <= 2 * ((size_t)model->tensor_count + model->missing_tensors);
}

static enum dl_rc write_files(const struct dl_description *model, const cJSON *root, const struct target *target,
                              struct dl_err *err)
{
    const cJSON *files = cJSON_GetObjectItemCaseSensitive(root, "files");
    if (!is_plausible(model, files)) {
        return dl_err_set(err, DL_EINVAL, "%.240s",
                          dl_json_text(root, "problem", "the names of its tensors are malformed"));
    }
    enum dl_rc rc = DL_OK;
    for (const cJSON *names = files->child; rc == DL_OK && names != NULL; names = names->next) {
        rc = write_file(model, names, target, err);
    }
    return rc;
}

void sy_own_format_write(const struct dl_description *model, struct dl_described_files *files, const char *folder,
                         const struct dl_safetensors_pair *metadata, uint32_t metadata_count)
{
    const struct dl_described_file *file = dl_described_files_find(files, SY_OWN_FORMAT);
    if (file == NULL) {
        return;
    }
    const struct target target = {.folder = folder, .metadata = metadata, .metadata_count = metadata_count};
    struct dl_err err;
    cJSON *root = NULL;
    if (sy_renaming_parse(file, &root, &err) != DL_OK || write_files(model, root, &target, &err) != DL_OK) {
        dl_text_make_plain(err.text, false); /* The text may be a learner's. */
        dl_warn("the model's own library cannot open this export: %s. Load model.safetensors as its state dict, or "
                "call save_pretrained in the training script",
                err.text);
    }
    cJSON_Delete(root);
    uint32_t at = (uint32_t)(file - files->items);
    memmove(&files->items[at], &files->items[at + 1], (--files->count - at) * sizeof *file);
}
