/* dl_description: turns the float32 tensors that a job exchanges into the model as its trainer saves it.
 *
 * A state dict has more than the exchanged tensors: tied weights under several names, integer buffers, scalars, frozen
 * weights, and configuration files beside it. The trainer describes these (diloco_describe_model), so that an export
 * needs no learner. A description is a sequence of little-endian records:
 *
 *     kind u8, name and safetensors dtype (each ends with a zero byte), rank u8, extents u64[rank],
 *     source u32, checksum u32, size u64, data u8[size]
 *
 * A tensor is converted from the exchanged tensor with index `source`. `data` holds its exact bytes instead if there is
 * no source, or if the source's CRC-32 is still `checksum`: a constant that float32 cannot represent stays exact.
 * A file has dtype U8, its length as the only extent, and zlib-compressed data. Its `checksum` is the CRC-32 of the
 * content that it had when the learner joined; older learners give 0. A record with neither source nor data stands for
 * something that was too large to include. Bounds are two F32, the lowest and the highest value of their source.
 *
 * Descriptions are untrusted input. Pure; any thread. */
#ifndef DL_COMMON_TENSOR_DESCRIPTION_H
#define DL_COMMON_TENSOR_DESCRIPTION_H

#include "common/tensor/safetensors.h"

#define DL_DESCRIBED_NO_SOURCE UINT32_MAX
#define DL_DESCRIBED_FILE_BYTES_MAX (UINT64_C(256) << 20)
#define DL_DESCRIBED_FILES_MAX 128

enum dl_described_kind {
    DL_DESCRIBED_TENSOR,
    DL_DESCRIBED_SQUARED, /* The source holds square roots: a variance, which must not become negative. */
    DL_DESCRIBED_FILE,
    DL_DESCRIBED_BOUNDS,
};

struct dl_description {
    struct dl_safetensors_item *tensors; /* Ready to be written. */
    uint32_t tensor_count, missing_tensors;
    const char *first_missing; /* NULL: no tensor is missing. */
    void **converted;          /* For each of `tensors` the memory that it owns, or NULL. */
};

struct dl_described_file { /* Borrows from the description. */
    const char *name;
    uint64_t size;
    uint32_t checksum;
    struct dl_bytes_view compressed; /* Empty: the file was too large to include. */
};

struct dl_described_files {
    uint32_t count;
    struct dl_described_file items[DL_DESCRIBED_FILES_MAX];
};

/* Applies a description to the exchanged `tensors` and their `values`. The result borrows from `bytes` and `values`;
 * release it whatever this returns. DL_EPROTO: the description is malformed, or belongs to other tensors. */
DL_MUST_CHECK enum dl_rc dl_description_apply(struct dl_bytes_view bytes, const struct dl_tensor *tensors,
                                              const float *const *values, uint32_t tensor_count,
                                              struct dl_description *out, struct dl_err *err);
/* Clamps the tensors of `model`, which was made of the same `values`, to the bounds in the description `bytes`. */
DL_MUST_CHECK enum dl_rc dl_description_clamp(struct dl_bytes_view bytes, const float *const *values,
                                              uint32_t tensor_count, struct dl_description *model, struct dl_err *err);
void dl_description_release(struct dl_description *description);

/* Lists a description's files, as far as it is well-formed. */
void dl_description_files(struct dl_bytes_view bytes, struct dl_described_files *out);
/* NULL: there is no such file. */
const struct dl_described_file *dl_described_files_find(const struct dl_described_files *files, const char *name);
/* Whether two learners joined with the same content in this file. */
bool dl_described_file_equals(const struct dl_described_file *a, const struct dl_described_file *b);

#endif
