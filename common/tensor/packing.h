/* dl_packing: where a fragment's blocks lie in a push or an update.
 *
 * Buffers are statistics and counters, which coarse quantization would corrupt. They come last in a fragment, so they
 * can travel as a tail in a finer codec than the weights:
 *
 *   | weights in `codec` | buffers in `tail_codec` | zeros up to a whole block of `codec` |
 *
 * With equal codecs, this is the plain encoding of the fragment. Pure; any thread; no allocation. */
#ifndef DL_COMMON_TENSOR_PACKING_H
#define DL_COMMON_TENSOR_PACKING_H

#include "common/tensor/codec.h"

struct dl_packing {
    enum dl_codec codec, tail_codec;
    uint64_t head, tail; /* Elements; multiples of DL_BLOCK. */
};

struct dl_packed {
    struct dl_packing packing;
    const uint8_t *bytes;
};

/* The codec for differences of buffers. */
static inline enum dl_codec dl_buffer_codec(enum dl_codec codec)
{
    return codec > DL_CODEC_INT8 ? DL_CODEC_INT8 : codec;
}

/* The elements that can travel as a tail. A fragment without weights has none. */
static inline uint64_t dl_fragment_tail(const struct dl_fragment *fragment)
{
    return fragment->padded_weights > 0 ? fragment->padded_elements - fragment->padded_weights : 0;
}

struct dl_packing dl_packing_of(const struct dl_fragment *fragment, enum dl_codec codec, enum dl_codec tail_codec);
struct dl_packing dl_packing_of_push(const struct dl_fragment *fragment, enum dl_codec codec, bool has_tail);
/* A delta of the update stream carries the buffers' exact values. */
struct dl_packing dl_packing_of_delta(const struct dl_fragment *fragment, enum dl_codec codec);

uint64_t dl_packing_bytes(struct dl_packing packing);
/* The codec and the byte offset of the block that begins at `element`. */
enum dl_codec dl_packing_codec(struct dl_packing packing, uint64_t element);
uint64_t dl_packing_offset(struct dl_packing packing, uint64_t element);
/* The element at which the range from `first` to `end` passes from the head to the tail. Either part may be empty. */
uint64_t dl_packing_split(struct dl_packing packing, uint64_t first, uint64_t end);
/* The number of complete blocks in the first `bytes`. */
uint64_t dl_packing_blocks_in(struct dl_packing packing, uint64_t bytes);
/* Writes the zeros behind the tail. */
void dl_packing_pad(struct dl_packing packing, uint8_t *bytes);

/* A float32 tail replaces the buffers, also where the weights come as a difference. */
static inline bool dl_packing_replaces_tail(struct dl_packing packing)
{
    return packing.tail_codec == DL_CODEC_NONE && packing.codec != DL_CODEC_NONE;
}

/* The blocks from `element` to the end of the head or the tail. */
struct dl_encoded dl_packed_at(struct dl_packed packed, uint64_t element);
/* Applies `count` elements of an update from `first` on, to the same elements of `copy`. */
void dl_packed_advance(struct dl_packed update, bool is_difference, uint64_t first, uint64_t count, float *copy);

#endif
