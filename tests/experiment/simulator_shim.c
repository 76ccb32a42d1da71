/* Gives simulator.py and liars.py the product's model, orthogonalization and codecs on flat arrays. */
#include <math.h>
#include <string.h>

#include "common/mem.h"
#include "common/tensor/codec.h"
#include "worker/link/core/orthogonal.h"
#include "worker/model/model.h"

#define LENGTH 64
#define BATCH 8

struct wk_model *shim_model(uint64_t seed);
const struct dl_tensor *shim_tensor(struct wk_model *model, uint32_t index, uint64_t shape[2]);
void shim_initial(struct wk_model *model, float *flat);
double shim_loss(struct wk_model *model, float *flat, const uint8_t *text, const int64_t *starts, float *gradient);
int shim_orthogonalize(float *values, uint32_t rows, uint32_t columns);
void shim_quantize(uint32_t codec, float *values, uint32_t blocks);

/* The experiment's small model. NULL: no memory. */
struct wk_model *shim_model(uint64_t seed)
{
    const struct dl_model_spec spec = {.vocab_size = 256,
                                       .width = 48,
                                       .layers = 2,
                                       .heads = 3,
                                       .kv_heads = 3,
                                       .ffn_width = 128,
                                       .sequence_length = LENGTH,
                                       .tied_embeddings = true,
                                       .rope_theta = 1e4,
                                       .norm_epsilon = 1e-5,
                                       .init_std = 0.02};
    const struct wk_model_options options = {.batch_sequences = BATCH, .threads = 1, .seed = seed};
    struct wk_model *model = NULL;
    struct dl_err err;
    return wk_model_new(&spec, &options, &model, &err) == DL_OK ? model : NULL;
}

/* Writes a tensor's rows and columns. NULL: the model has fewer tensors. */
const struct dl_tensor *shim_tensor(struct wk_model *model, uint32_t index, uint64_t shape[2])
{
    if (index >= wk_model_tensor_count(model)) {
        return NULL;
    }
    const struct dl_tensor *tensor = &wk_model_tensors(model)[index];
    shape[1] = tensor->shape[tensor->rank - 1];
    shape[0] = dl_tensor_elements(tensor) / shape[1];
    return tensor;
}

static void copy(struct wk_model *model, float *const *arrays, float *flat, bool to_flat)
{
    for (uint32_t i = 0; i < wk_model_tensor_count(model); i++) {
        size_t count = dl_tensor_elements(&wk_model_tensors(model)[i]);
        memcpy(to_flat ? flat : arrays[i], to_flat ? arrays[i] : flat, count * sizeof(float));
        flat += count;
    }
}

void shim_initial(struct wk_model *model, float *flat)
{
    copy(model, wk_model_parameters(model), flat, true);
}

/* The loss of the BATCH sequences at `starts`, and its gradient unless that is NULL. */
double shim_loss(struct wk_model *model, float *flat, const uint8_t *text, const int64_t *starts, float *gradient)
{
    uint32_t inputs[BATCH * LENGTH], targets[BATCH * LENGTH];
    struct dl_err err;
    double loss;
    for (int i = 0; i < BATCH * LENGTH; i++) {
        inputs[i] = text[starts[i / LENGTH] + i % LENGTH];
        targets[i] = text[starts[i / LENGTH] + i % LENGTH + 1];
    }
    copy(model, wk_model_parameters(model), flat, false);
    if (gradient == NULL) {
        return wk_model_loss(model, inputs, targets, BATCH, &loss, &err) == DL_OK ? loss : (double)NAN;
    }
    enum dl_rc rc = wk_model_forward_backward(model, inputs, targets, &loss, &err);
    copy(model, wk_model_gradients(model), gradient, true);
    return rc == DL_OK ? loss : (double)NAN;
}

/* Returns 0, or -1 without memory. */
int shim_orthogonalize(float *values, uint32_t rows, uint32_t columns)
{
    const struct wk_matrices shape = {1, rows, columns};
    uint32_t side = wk_orthogonal_side(0);
    DL_AUTO_FREE float *scratch = malloc(wk_orthogonal_scratch(shape, side) * sizeof *scratch);
    if (scratch == NULL) {
        return -1;
    }
    wk_orthogonalize(values, shape, side, scratch);
    return 0;
}

/* Replaces the values by what a receiver decodes. */
void shim_quantize(uint32_t codec, float *values, uint32_t blocks)
{
    for (size_t block = 0; block < blocks; block++) {
        _Alignas(64) uint8_t encoded[DL_BLOCK * sizeof(float)];
        dl_codec_encode((enum dl_codec)codec, values + block * DL_BLOCK, 1, encoded);
        dl_codec_decode((enum dl_codec)codec, encoded, 1, values + block * DL_BLOCK);
    }
}
