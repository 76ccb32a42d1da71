/* Draws the elements of a push's sketch and scales them (see direction.h). */
#include "syncer/merge/direction.h"

#include <assert.h>
#include <math.h>
#include <string.h>

#include "common/hash/hash.h"
#include "common/tensor/layout.h"

#define UNIT 32.0f /* The elements' root mean square, once they are scaled. */

/* Decodes one element of an encoded push. */
static float element(enum dl_codec codec, const uint8_t *encoded, uint64_t index)
{
    const uint8_t *block = encoded + index / DL_BLOCK * dl_codec_block_bytes(codec);
    uint32_t i = (uint32_t)(index % DL_BLOCK);
    uint32_t bits;
    float value;
    switch (codec) {
    case DL_CODEC_NONE: memcpy(&value, block + 4 * (size_t)i, sizeof value); return value;
    case DL_CODEC_BF16:
        bits = (uint32_t)block[2 * i] << 16 | (uint32_t)block[2 * i + 1] << 24;
        memcpy(&value, &bits, sizeof value);
        return value;
    case DL_CODEC_INT8: memcpy(&value, block, sizeof value); return value * (float)(int)(int8_t)block[4 + i];
    case DL_CODEC_INT4: {
        memcpy(&value, block, sizeof value);
        uint32_t nibble = i < DL_BLOCK / 2 ? block[4 + i] & 15u : block[4 + i - DL_BLOCK / 2] >> 4;
        return value * (float)((int)(nibble ^ 8u) - 8);
    }
    case DL_CODEC_INT2:
        memcpy(&bits, block, sizeof bits);
        bits = dl_codec_int2_bits(bits, (uint32_t)block[4 + i % (DL_BLOCK / 4)] >> i / (DL_BLOCK / 4) * 2);
        memcpy(&value, &bits, sizeof value);
        return value;
    }
    assert(!"unknown codec");
    return 0;
}

/* The push is cut into SY_DIRECTION equal stretches, and one element is taken of each, so that every
 * tensor has its share. */
void sy_direction_take(enum dl_codec codec, const uint8_t *encoded, const struct dl_layout *layout, uint32_t fragment,
                       uint64_t seed, struct sy_direction *out)
{
    const struct dl_slice *slice = &layout->slices[layout->fragments[fragment].first_slice];
    const struct dl_slice *slices_end = slice + layout->fragments[fragment].slice_count;
    uint64_t padded_elements = layout->fragments[fragment].padded_elements;
    float values[SY_DIRECTION];
    double squares = 0;
    for (uint64_t k = 0; k < SY_DIRECTION; k++) {
        uint64_t first = k * padded_elements / SY_DIRECTION, end = (k + 1) * padded_elements / SY_DIRECTION;
        uint64_t at = end > first ? first + dl_hash64(&k, sizeof k, seed) % (end - first) : first;
        while (slice < slices_end && at >= slice->fragment_offset + slice->count) {
            slice++;
        }
        bool is_parameter =
            slice < slices_end && at >= slice->fragment_offset && !dl_tensor_is_buffer(&layout->tensors[slice->tensor]);
        values[k] = is_parameter ? element(codec, encoded, at) : 0;
        squares += (double)values[k] * (double)values[k];
    }
    /* For a smaller sum the factor would be too large for float32. */
    float scale = squares > 0x1p-200 ? (float)(UNIT / sqrt(squares / SY_DIRECTION)) : 0.0f;
    for (uint32_t k = 0; k < SY_DIRECTION; k++) {
        float value = values[k] * scale;
        out->values[k] = (int8_t)lrintf(fminf(fmaxf(value, -127.0f), 127.0f));
    }
}

void sy_direction_shorten(struct sy_direction *direction, double spread)
{
    for (uint32_t k = 0; spread > 1 && k < SY_DIRECTION; k++) {
        direction->values[k] = (int8_t)lrint(direction->values[k] / spread);
    }
}
