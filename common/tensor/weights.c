/* Finds a model's tensors in one safetensors file or in those that an index names. */
#include "common/tensor/weights.h"

#include <cjson/cJSON.h>
#include <errno.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "common/array.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/text/json.h"

#define WEIGHTS_NAME "model.safetensors"
#define INDEX_NAME "model.safetensors.index.json"
#define INDEX_BYTES_MAX ((size_t)64 << 20) /* 47,000 experts take 5 MB. */

struct dl_weights {
    char path[PATH_MAX];
    uint32_t count, capacity;
    struct file {
        struct dl_safetensors *tensors;
        char *name; /* As the index has it. */
    } * files;
};

void dl_weights_close(struct dl_weights *weights)
{
    if (weights == NULL) {
        return;
    }
    for (uint32_t i = 0; i < weights->count; i++) {
        dl_safetensors_close(weights->files[i].tensors);
        free(weights->files[i].name);
    }
    free(weights->files);
    free(weights);
}

static enum dl_rc add_file(struct dl_weights *weights, const char *path, const char *name, struct dl_err *err)
{
    if (!dl_array_reserve(weights->files, weights->capacity, weights->count + 1)) {
        return dl_err_set(err, DL_ENOMEM, "open %s: no memory for its list of files", weights->path);
    }
    struct file file = {.name = strdup(name)};
    enum dl_rc rc = file.name != NULL ? dl_safetensors_open(path, &file.tensors, err)
                                      : dl_err_set(err, DL_ENOMEM, "open %s: no memory", path);
    if (rc != DL_OK) {
        free(file.name);
        return rc;
    }
    weights->files[weights->count++] = file;
    return DL_OK;
}

/* --- several files ------------------------------------------------------------------------------------------------ */

static enum dl_rc read_index(const char *path, cJSON **out, struct dl_err *err)
{
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    enum dl_rc rc = dl_file_read(path, INDEX_BYTES_MAX, &text, &size, err);
    if (rc != DL_OK) {
        return rc;
    }
    *out = cJSON_ParseWithLength(text, size);
    return *out != NULL ? DL_OK : dl_err_set(err, DL_EINVAL, "%s is not JSON", path);
}

static bool is_open(const struct dl_weights *weights, const char *name)
{
    for (uint32_t i = weights->count; i > 0; i--) { /* Neighbours in the index are mostly of one file. */
        if (strcmp(weights->files[i - 1].name, name) == 0) {
            return true;
        }
    }
    return false;
}

static enum dl_rc open_indexed(struct dl_weights *weights, const char *folder, const char *index, struct dl_err *err)
{
    DL_AUTO_JSON cJSON *json = NULL;
    enum dl_rc rc = read_index(index, &json, err);
    const cJSON *map = cJSON_GetObjectItemCaseSensitive(json, "weight_map");
    if (rc == DL_OK && (!cJSON_IsObject(map) || map->child == NULL)) {
        return dl_err_set(err, DL_EINVAL, "%s has no weight_map that names the file of each tensor", index);
    }
    for (const cJSON *item = rc == DL_OK ? map->child : NULL; rc == DL_OK && item != NULL; item = item->next) {
        const char *name = cJSON_IsString(item) ? item->valuestring : "";
        char path[PATH_MAX];
        if (is_open(weights, name)) {
            continue;
        }
        if (name[0] == 0 || name[0] == '.' || strchr(name, '/') != NULL || weights->count == DL_WEIGHTS_FILES_MAX ||
            snprintf(path, sizeof path, "%s/%s", folder, name) >= (int)sizeof path) {
            return dl_err_set(err, DL_EINVAL, "%s: \"%.64s\" is no name of a file in the same folder", index, name);
        }
        rc = add_file(weights, path, name, err);
    }
    return rc;
}

/* --- either ------------------------------------------------------------------------------------------------------- */

static enum dl_rc open_folder(struct dl_weights *weights, const char *folder, struct dl_err *err)
{
    char single[PATH_MAX], index[PATH_MAX];
    if (snprintf(single, sizeof single, "%s/%s", folder, WEIGHTS_NAME) >= (int)sizeof single ||
        snprintf(index, sizeof index, "%s/%s", folder, INDEX_NAME) >= (int)sizeof index) {
        return dl_err_set(err, DL_EINVAL, "the path of the weights is too long: %.200s", folder);
    }
    if (access(single, F_OK) == 0) {
        return add_file(weights, single, WEIGHTS_NAME, err);
    }
    if (access(index, F_OK) == 0) {
        return open_indexed(weights, folder, index, err);
    }
    return dl_err_set(err, DL_ENOTFOUND, "the folder %s has no weights: neither %s nor %s", folder, WEIGHTS_NAME,
                      INDEX_NAME);
}

enum dl_rc dl_weights_open(const char *path, struct dl_weights **out, struct dl_err *err)
{
    struct stat status;
    struct dl_weights *weights = calloc(1, sizeof *weights);
    if (weights == NULL) {
        return dl_err_set(err, DL_ENOMEM, "open %s: no memory", path);
    }
    snprintf(weights->path, sizeof weights->path, "%s", path);
    bool is_folder = stat(path, &status) == 0 && S_ISDIR(status.st_mode);
    enum dl_rc rc = is_folder ? open_folder(weights, path, err) : add_file(weights, path, path, err);
    if (rc != DL_OK) {
        dl_weights_close(weights);
        return rc;
    }
    *out = weights;
    return DL_OK;
}

uint32_t dl_weights_files(const struct dl_weights *weights)
{
    return weights->count;
}

static struct dl_safetensors *find(const struct dl_weights *weights, const char *name, uint32_t *index)
{
    for (uint32_t i = 0; i < weights->count; i++) {
        int64_t found = dl_safetensors_find(weights->files[i].tensors, name);
        if (found >= 0) {
            *index = (uint32_t)found;
            return weights->files[i].tensors;
        }
    }
    return NULL;
}

const struct dl_tensor *dl_weights_find(const struct dl_weights *weights, const char *name)
{
    uint32_t index = 0;
    const struct dl_safetensors *file = find(weights, name, &index);
    return file == NULL ? NULL : dl_safetensors_tensor(file, index);
}

static void print_shape(const struct dl_tensor *tensor, char *out, size_t size)
{
    size_t used = (size_t)snprintf(out, size, "[");
    for (uint32_t i = 0; i < tensor->rank && used < size; i++) {
        used += (size_t)snprintf(out + used, size - used, "%s%" PRIu64, i == 0 ? "" : ", ", tensor->shape[i]);
    }
    if (used < size) {
        snprintf(out + used, size - used, "]");
    }
}

enum dl_rc dl_weights_check(const struct dl_weights *weights, const struct dl_tensor *tensors, uint32_t tensor_count,
                            struct dl_err *err)
{
    for (uint32_t i = 0; i < tensor_count; i++) {
        const struct dl_tensor *ours = &tensors[i], *theirs = dl_weights_find(weights, ours->name);
        if (theirs == NULL) {
            return dl_err_set(err, DL_EINVAL, "%s has no tensor %s, which the model needs", weights->path, ours->name);
        }
        if (ours->rank != theirs->rank || memcmp(ours->shape, theirs->shape, ours->rank * sizeof ours->shape[0]) != 0) {
            char wanted[96], found[96];
            print_shape(ours, wanted, sizeof wanted);
            print_shape(theirs, found, sizeof found);
            return dl_err_set(err, DL_EINVAL, "%s: tensor %s has shape %s, the model's is %s", weights->path,
                              ours->name, found, wanted);
        }
    }
    return DL_OK;
}

enum dl_rc dl_weights_read(struct dl_weights *weights, const char *name, float *out, struct dl_err *err)
{
    uint32_t index = 0;
    struct dl_safetensors *file = find(weights, name, &index);
    return file != NULL ? dl_safetensors_read(file, index, out, err)
                        : dl_err_set(err, DL_EINVAL, "%s has no tensor %s", weights->path, name);
}
