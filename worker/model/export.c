/* Writes the weights as a folder that `transformers` opens: config.json and safetensors. */
#include "worker/model/export.h"

#include <assert.h>
#include <cjson/cJSON.h>
#include <errno.h>
#include <inttypes.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "common/export_folder.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/spec/model_config.h"
#include "common/tensor/weights.h"
#include "common/text/json.h"
#include "worker/model/model_internal.h"

#define CONFIG_BYTES_MAX ((size_t)1 << 20)

static void cleanup_weights(struct dl_weights **weights)
{
    dl_weights_close(*weights);
}
#define AUTO_WEIGHTS __attribute__((cleanup(cleanup_weights)))

static enum dl_rc join(const char *directory, const char *name, char out[PATH_MAX], struct dl_err *err)
{
    int length = snprintf(out, PATH_MAX, "%s/%s", directory, name);
    return length < PATH_MAX ? DL_OK : dl_err_set(err, DL_EINVAL, "the path of %s is too long", name);
}

enum dl_rc wk_model_export(struct wk_model *model, const char *directory, struct dl_err *err)
{
    char config[PATH_MAX];
    uint32_t files;
    enum dl_rc rc = join(directory, "config.json", config, err);
    if (rc == DL_OK && mkdir(directory, 0755) != 0 && errno != EEXIST) {
        rc = dl_err_errno(err, errno == ENOENT ? DL_ENOTFOUND : DL_EIO, errno, "create folder %s", directory);
    }
    if (rc != DL_OK) {
        return rc;
    }
    static char format[] = "format", pt[] = "pt"; /* Without it transformers refuses the file. */
    const struct dl_safetensors_pair metadata[] = {{.key = format, .value = pt}};
    rc = dl_safetensors_write_folder(directory, DL_SAFETENSORS_FILE_BYTES_MAX, model->tensors,
                                     (const float *const *)model->parameters, model->tensor_count, metadata, 1, &files,
                                     err);
    return rc == DL_OK && !dl_export_folder_has_config(directory) ? dl_model_config_write(&model->spec, config, err)
                                                                  : rc;
}

/* A tied model has one matrix for both ends: a file with a different second one would lose it silently. */
static enum dl_rc check_tied_head(struct wk_model *model, struct dl_weights *weights, const char *path,
                                  struct dl_err *err)
{
    const struct dl_tensor *embed = &model->tensors[0], *head = dl_weights_find(weights, "lm_head.weight");
    if (!model->dims.tied || head == NULL) {
        return DL_OK;
    }
    uint64_t elements = dl_tensor_elements(embed);
    if (head->rank != embed->rank || memcmp(head->shape, embed->shape, embed->rank * sizeof embed->shape[0]) != 0) {
        return dl_err_set(err, DL_EINVAL, "%s: lm_head.weight has another shape than %s, and the model ties them", path,
                          embed->name);
    }
    DL_AUTO_FREE float *a = dl_alloc_aligned(elements * sizeof *a);
    DL_AUTO_FREE float *b = dl_alloc_aligned(elements * sizeof *b);
    if (a == NULL || b == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory to compare lm_head.weight with %s", embed->name);
    }
    enum dl_rc rc = dl_weights_read(weights, head->name, a, err);
    if (rc == DL_OK) {
        rc = dl_weights_read(weights, embed->name, b, err);
    }
    if (rc == DL_OK && memcmp(a, b, elements * sizeof *a) != 0) {
        rc = dl_err_set(err, DL_EINVAL,
                        "%s: lm_head.weight differs from %s, but the model ties them: set "
                        "tiedEmbeddings to false",
                        path, embed->name);
    }
    return rc;
}

enum dl_rc wk_model_import(struct wk_model *model, const char *path, struct dl_err *err)
{
    AUTO_WEIGHTS struct dl_weights *weights = NULL;
    enum dl_rc rc = dl_weights_open(path, &weights, err);
    if (rc == DL_OK) {
        rc = dl_weights_check(weights, model->tensors, model->tensor_count, err);
    }
    if (rc == DL_OK) {
        rc = check_tied_head(model, weights, path, err);
    }
    for (uint32_t i = 0; rc == DL_OK && i < model->tensor_count; i++) {
        rc = dl_weights_read(weights, model->tensors[i].name, model->parameters[i], err);
    }
    return rc;
}

static enum dl_rc read_config(const char *path, cJSON **out, struct dl_err *err)
{
    DL_AUTO_FREE char *text = NULL;
    size_t size = 0;
    enum dl_rc rc = dl_file_read(path, CONFIG_BYTES_MAX, &text, &size, err);
    if (rc != DL_OK) {
        return rc;
    }
    *out = cJSON_ParseWithLength(text, size);
    return *out != NULL ? DL_OK : dl_err_set(err, DL_EINVAL, "%s is not JSON", path);
}

/* A whole number of the config; `fallback` 0 makes it required. */
static enum dl_rc take_size(const cJSON *json, const char *path, const char *key, uint32_t fallback, uint32_t *out,
                            struct dl_err *err)
{
    const cJSON *item = cJSON_GetObjectItemCaseSensitive(json, key);
    if (item == NULL && fallback != 0) {
        *out = fallback;
        return DL_OK;
    }
    if (item == NULL || !cJSON_IsNumber(item) || item->valuedouble < 1 || item->valuedouble > INT32_MAX ||
        item->valuedouble != (double)item->valueint) {
        return dl_err_set(err, DL_EINVAL, "%s: %s must be a whole number of at least 1", path, key);
    }
    *out = (uint32_t)item->valueint;
    return DL_OK;
}

static double take_double(const cJSON *json, const char *key, double fallback)
{
    const cJSON *item = cJSON_GetObjectItemCaseSensitive(json, key);
    return cJSON_IsNumber(item) ? item->valuedouble : fallback;
}

/* Features of LlamaConfig that this trainer does not have: opening such a model anyway would compute something else. */
static enum dl_rc refuse_foreign(const cJSON *json, const char *path, const struct dl_model_spec *spec,
                                 struct dl_err *err)
{
    const cJSON *type = cJSON_GetObjectItemCaseSensitive(json, "model_type");
    if (!cJSON_IsString(type) || strcmp(type->valuestring, "llama") != 0) {
        return dl_err_set(err, DL_EUNSUPPORTED, "%s: model_type is not llama", path);
    }
    static const char *const biases[] = {"attention_bias", "mlp_bias"};
    for (size_t i = 0; i < DL_COUNT_OF(biases); i++) {
        if (cJSON_IsTrue(cJSON_GetObjectItemCaseSensitive(json, biases[i]))) {
            return dl_err_set(err, DL_EUNSUPPORTED, "%s: %s is not supported", path, biases[i]);
        }
    }
    assert(spec->heads > 0);
    const uint32_t head_width = spec->width / spec->heads;
    if (take_double(json, "head_dim", head_width) != head_width) {
        return dl_err_set(err, DL_EUNSUPPORTED, "%s: head_dim other than hidden_size / num_attention_heads", path);
    }
    return DL_OK;
}

/* Versions of transformers differ in where they say it, and in how the kind is called. */
static enum dl_rc take_rotary(const cJSON *json, const char *path, struct dl_model_spec *spec, struct dl_err *err)
{
    const cJSON *rope = cJSON_GetObjectItemCaseSensitive(json, "rope_parameters");
    const cJSON *scaling = cJSON_GetObjectItemCaseSensitive(json, "rope_scaling");
    const cJSON *said = cJSON_IsObject(scaling) ? scaling : rope;
    const cJSON *type = cJSON_GetObjectItemCaseSensitive(said, "rope_type");
    type = type != NULL ? type : cJSON_GetObjectItemCaseSensitive(said, "type");
    const char *kind = cJSON_IsString(type) ? type->valuestring : "default";
    spec->rope_theta = take_double(rope, "rope_theta", take_double(json, "rope_theta", 10000));
    spec->rope_scaling.factor = 1;
    if (strcmp(kind, "default") == 0) {
        return DL_OK;
    }
    double original = take_double(said, "original_max_position_embeddings", 0);
    if (strcmp(kind, "llama3") != 0 || !(original >= 1 && original <= INT32_MAX)) {
        return dl_err_set(err, DL_EUNSUPPORTED,
                          "%s: rotary positions scaled as \"%.32s\" are not supported; Llama 3's (llama3) are", path,
                          kind);
    }
    spec->rope_scaling.factor = take_double(said, "factor", 1);
    spec->rope_scaling.low_frequency = take_double(said, "low_freq_factor", 1);
    spec->rope_scaling.high_frequency = take_double(said, "high_freq_factor", 4);
    spec->rope_scaling.original_length = (uint32_t)original;
    return DL_OK;
}

enum dl_rc wk_model_import_spec(const char *directory, struct dl_model_spec *spec, struct dl_err *err)
{
    char path[PATH_MAX];
    DL_AUTO_JSON cJSON *json = NULL;
    enum dl_rc rc = join(directory, "config.json", path, err);
    if (rc == DL_OK) {
        rc = read_config(path, &json, err);
    }
    if (rc != DL_OK) {
        return rc;
    }
    struct dl_model_spec found = {0};
    if ((rc = take_size(json, path, "vocab_size", 0, &found.vocab_size, err)) != DL_OK ||
        (rc = take_size(json, path, "hidden_size", 0, &found.width, err)) != DL_OK ||
        (rc = take_size(json, path, "intermediate_size", 0, &found.ffn_width, err)) != DL_OK ||
        (rc = take_size(json, path, "num_hidden_layers", 0, &found.layers, err)) != DL_OK ||
        (rc = take_size(json, path, "num_attention_heads", 0, &found.heads, err)) != DL_OK ||
        (rc = take_size(json, path, "num_key_value_heads", found.heads, &found.kv_heads, err)) != DL_OK ||
        (rc = take_size(json, path, "max_position_embeddings", 0, &found.sequence_length, err)) != DL_OK ||
        (rc = refuse_foreign(json, path, &found, err)) != DL_OK ||
        (rc = take_rotary(json, path, &found, err)) != DL_OK) {
        return rc;
    }
    found.norm_epsilon = take_double(json, "rms_norm_eps", 1e-6);
    found.init_std = take_double(json, "initializer_range", 0.02);
    found.tied_embeddings = cJSON_IsTrue(cJSON_GetObjectItemCaseSensitive(json, "tie_word_embeddings"));
    *spec = found;
    return DL_OK;
}

/* Weights that a model of other settings has learnt fit in shape, and compute nonsense. */
static enum dl_rc compare_configs(const struct dl_model_spec *ours, const struct dl_model_spec *theirs,
                                  const char *path, struct dl_err *err)
{
    bool is_scaled = theirs->rope_scaling.factor > 1; /* Else the rest of it says nothing. */
    const struct {
        const char *field;
        double ours, theirs;
        bool is_unused;
    } settings[] = {
        {"vocabSize", ours->vocab_size, theirs->vocab_size, false},
        {"width", ours->width, theirs->width, false},
        {"layers", ours->layers, theirs->layers, false},
        {"heads", ours->heads, theirs->heads, false},
        {"kvHeads", ours->kv_heads, theirs->kv_heads, false},
        {"ffnWidth", ours->ffn_width, theirs->ffn_width, false},
        {"tiedEmbeddings", ours->tied_embeddings, theirs->tied_embeddings, false},
        {"ropeTheta", ours->rope_theta, theirs->rope_theta, false},
        {"normEpsilon", ours->norm_epsilon, theirs->norm_epsilon, false},
        {"ropeScaling.factor", DL_MAX(ours->rope_scaling.factor, 1.0), theirs->rope_scaling.factor, false},
        {"ropeScaling.lowFrequencyFactor", ours->rope_scaling.low_frequency, theirs->rope_scaling.low_frequency,
         !is_scaled},
        {"ropeScaling.highFrequencyFactor", ours->rope_scaling.high_frequency, theirs->rope_scaling.high_frequency,
         !is_scaled},
        {"ropeScaling.originalLength", ours->rope_scaling.original_length, theirs->rope_scaling.original_length,
         !is_scaled},
    };
    char text[DL_ERR_TEXT_MAX / 2] = "";
    size_t used = 0;
    for (size_t i = 0; i < DL_COUNT_OF(settings) && used < sizeof text; i++) {
        if (!settings[i].is_unused && settings[i].ours != settings[i].theirs) {
            used += (size_t)snprintf(text + used, sizeof text - used, "%s%s: %.10g (now %.10g)", used == 0 ? "" : ", ",
                                     settings[i].field, settings[i].theirs, settings[i].ours);
        }
    }
    return used == 0 ? DL_OK
                     : dl_err_set(err, DL_EINVAL,
                                  "the weights in %s are another model's: set spec.training.model to %s", path, text);
}

enum dl_rc wk_model_check_weights(const struct dl_model_spec *spec, const char *path, uint32_t *files,
                                  struct dl_err *err)
{
    char config[PATH_MAX];
    AUTO_WEIGHTS struct dl_weights *weights = NULL;
    enum dl_rc rc = join(path, "config.json", config, err);
    if (rc == DL_OK &&
        access(config, F_OK) == 0) { /* A file alone has none, nor do folders of people who cut it off. */
        struct dl_model_spec theirs;
        rc = wk_model_import_spec(path, &theirs, err);
        rc = rc == DL_OK ? compare_configs(spec, &theirs, path, err) : rc;
    }
    uint32_t count = dl_model_tensor_count(spec);
    DL_AUTO_FREE struct dl_tensor *tensors = calloc(count, sizeof *tensors);
    if (rc == DL_OK && tensors == NULL) {
        rc = dl_err_set(err, DL_ENOMEM, "no memory to look at the weights in %s", path);
    }
    if (rc == DL_OK) {
        dl_model_tensors(spec, tensors);
        rc = dl_weights_open(path, &weights, err);
    }
    rc = rc == DL_OK ? dl_weights_check(weights, tensors, count, err) : rc;
    *files = rc == DL_OK ? dl_weights_files(weights) : 0;
    return rc;
}
