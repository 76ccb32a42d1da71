/* Inside of dl_safetensors, shared by its two source files. */
#ifndef DL_COMMON_TENSOR_SAFETENSORS_INTERNAL_H
#define DL_COMMON_TENSOR_SAFETENSORS_INTERNAL_H

#include "common/tensor/safetensors.h"

struct dl_safetensors {
    int fd; /* -1: only a header. */
    char *path;
    uint64_t data_start; /* Byte in the file where data begins. */
    uint32_t count;
    struct dl_tensor *tensors;
    struct dl_safetensors_entry {
        uint64_t begin, end; /* Bytes from data_start. */
        enum dl_dtype dtype;
        uint32_t value_bytes;
        const char *dtype_name; /* As the format names it. */
    } * entries;
    uint32_t *by_name; /* Indices in the order of names. */
    uint32_t metadata_count;
    struct dl_safetensors_pair metadata[DL_SAFETENSORS_METADATA_MAX];
};

/* Float32 tensors as items, which the caller frees. NULL: no memory. */
struct dl_safetensors_item *dl_safetensors_items(const struct dl_tensor *tensors, const float *const *data,
                                                 uint32_t tensor_count);
/* As dl_safetensors_write, for tensors of any dtype. */
DL_MUST_CHECK enum dl_rc dl_safetensors_write_file(const char *path, const struct dl_safetensors_item *tensors,
                                                   uint32_t tensor_count, const struct dl_safetensors_pair *metadata,
                                                   uint32_t metadata_count, struct dl_err *err);

#endif
