/* Locates the blocks of a fragment whose buffers have a codec of their own (packing.h). */
#include "common/tensor/packing.h"

#include <string.h>

#include "common/mem.h"
#include "common/tensor/mirror.h"

struct dl_packing dl_packing_of(const struct dl_fragment *fragment, enum dl_codec codec, enum dl_codec tail_codec)
{
    uint64_t tail = dl_fragment_tail(fragment);
    return (struct dl_packing){codec, tail_codec, fragment->padded_elements - tail, tail};
}

struct dl_packing dl_packing_of_push(const struct dl_fragment *fragment, enum dl_codec codec, bool has_tail)
{
    return dl_packing_of(fragment, codec, has_tail ? dl_buffer_codec(codec) : codec);
}

struct dl_packing dl_packing_of_delta(const struct dl_fragment *fragment, enum dl_codec codec)
{
    return dl_packing_of(fragment, codec, DL_CODEC_NONE);
}

uint64_t dl_packing_bytes(struct dl_packing packing)
{
    uint64_t used = dl_packing_offset(packing, packing.head + packing.tail), unit = dl_codec_block_bytes(packing.codec);
    return (used + unit - 1) / unit * unit;
}

enum dl_codec dl_packing_codec(struct dl_packing packing, uint64_t element)
{
    return element < packing.head ? packing.codec : packing.tail_codec;
}

uint64_t dl_packing_offset(struct dl_packing packing, uint64_t element)
{
    uint64_t head = DL_MIN(element, packing.head);
    return dl_codec_bytes(packing.codec, head) + dl_codec_bytes(packing.tail_codec, element - head);
}

uint64_t dl_packing_split(struct dl_packing packing, uint64_t first, uint64_t end)
{
    return DL_MIN(DL_MAX(packing.head, first), end);
}

uint64_t dl_packing_blocks_in(struct dl_packing packing, uint64_t bytes)
{
    uint64_t head = DL_MIN(bytes, dl_codec_bytes(packing.codec, packing.head));
    return head / dl_codec_block_bytes(packing.codec) + (bytes - head) / dl_codec_block_bytes(packing.tail_codec);
}

void dl_packing_pad(struct dl_packing packing, uint8_t *bytes)
{
    uint64_t used = dl_packing_offset(packing, packing.head + packing.tail);
    memset(bytes + used, 0, dl_packing_bytes(packing) - used);
}

struct dl_encoded dl_packed_at(struct dl_packed packed, uint64_t element)
{
    return (struct dl_encoded){dl_packing_codec(packed.packing, element),
                               packed.bytes + dl_packing_offset(packed.packing, element)};
}

void dl_packed_advance(struct dl_packed update, bool is_difference, uint64_t first, uint64_t count, float *copy)
{
    uint64_t end = first + count, middle = dl_packing_split(update.packing, first, end);
    dl_mirror_advance(dl_packed_at(update, first), is_difference, (middle - first) / DL_BLOCK, copy + first);
    if (middle < end) {
        dl_mirror_advance(dl_packed_at(update, middle), is_difference && !dl_packing_replaces_tail(update.packing),
                          (end - middle) / DL_BLOCK, copy + middle);
    }
}
