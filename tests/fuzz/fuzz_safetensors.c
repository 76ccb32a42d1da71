/* Headers of safetensors files: first the number of bytes that follow the header, then the header. Tensors of a file
 * that is accepted lie within it. */
#include "common/tensor/safetensors_internal.h"
#include "tests/fuzz/fuzz.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size)
{
    struct fuzz_bytes in = {data, size};
    uint64_t data_bytes = fuzz_number(&in, 3);
    struct dl_safetensors *file = NULL;
    struct dl_err err;
    if (dl_safetensors_parse((const char *)in.at, in.left, data_bytes, &file, &err) != DL_OK) {
        return 0;
    }
    uint64_t bytes = 0;
    for (uint32_t i = 0; i < file->count; i++) {
        const struct dl_tensor *tensor = dl_safetensors_tensor(file, i);
        bytes += dl_tensor_elements(tensor); /* The smallest type has one byte. */
        FUZZ_CHECK(tensor->name[0] == 0 || dl_safetensors_find(file, tensor->name) == (int64_t)i);
    }
    FUZZ_CHECK(bytes <= data_bytes);
    (void)dl_safetensors_metadata(file, "format");
    dl_safetensors_close(file);
    return 0;
}
