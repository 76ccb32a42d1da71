/* A version in the form in which it is sent (see frames.h): where chunks lie, encoding into them, and sealing. */
#include "syncer/versions/frames.h"

#include <assert.h>
#include <libwebsockets.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "common/tensor/packing.h"
#include "common/wire/wire.h"

#define HEAD_BYTES (DL_WIRE_HEADER_BYTES + DL_WIRE_CHUNK_PREFIX_BYTES)
#define LINE_BYTES 64
#define PAGE_BYTES 4096 /* A disk takes data directly when they begin at a multiple of this. */

/* The content hash is made of leaves of DL_LEAF_BYTES. Chunks of the codecs for broadcasts (none, bf16) consist of
 * whole leaves, so that the hash can be made chunk by chunk. */
static_assert(DL_WIRE_CHUNK_DATA_MAX % DL_LEAF_BYTES == 0, "chunks are whole leaves");
static_assert(LWS_PRE + HEAD_BYTES <= LINE_BYTES, "a frame's head fits before its data");

static bool is_delta(const struct sy_frames *frames)
{
    return frames->codec >= DL_CODEC_INT8;
}

static struct dl_packing packing_of(const struct sy_frames *frames)
{
    return (struct dl_packing){frames->codec, DL_CODEC_NONE, frames->padded_elements - frames->tail, frames->tail};
}

static uint32_t data_of(const struct sy_frames *frames, uint32_t index)
{
    uint64_t offset = (uint64_t)index * frames->chunk_bytes;
    return (uint32_t)DL_MIN(frames->bytes - offset, frames->chunk_bytes);
}

static uint8_t *data_at(const struct sy_frames *frames, uint32_t index)
{
    return frames->data + (size_t)index * frames->stride;
}

uint8_t *sy_frames_chunk(const struct sy_frames *frames, uint32_t index, size_t *size)
{
    *size = HEAD_BYTES + data_of(frames, index);
    return data_at(frames, index) - HEAD_BYTES;
}

uint8_t *sy_frames_data(const struct sy_frames *frames, uint64_t offset, uint64_t *size)
{
    uint32_t index = (uint32_t)(offset / frames->chunk_bytes), within = (uint32_t)(offset % frames->chunk_bytes);
    *size = data_of(frames, index) - within;
    return data_at(frames, index) + within;
}

enum dl_rc sy_frames_new(const struct sy_frames_options *options, uint64_t padded_elements, struct sy_buffers *buffers,
                         struct sy_frames **out, struct dl_err *err)
{
    assert(padded_elements > 0 && padded_elements % DL_BLOCK == 0);
    uint64_t leaves = options->codec == DL_CODEC_NONE ? padded_elements * sizeof(float) / DL_LEAF_BYTES : 0;
    struct sy_frames *frames = dl_alloc_aligned(sizeof *frames + leaves * sizeof *frames->leaf_hashes);
    if (frames == NULL) {
        return dl_err_set(err, DL_ENOMEM, "a new version of fragment %u: no memory", options->fragment);
    }
    frames->fragment = options->fragment;
    frames->version = options->version;
    frames->round = options->round;
    frames->participants = options->participants;
    frames->codec = options->codec;
    frames->transfer = options->version * DL_SPEC_FRAGMENTS_MAX + options->fragment;
    frames->padded_elements = padded_elements;
    frames->tail = options->tail;
    frames->bytes = dl_packing_bytes(packing_of(frames));
    uint64_t chunk_bytes = is_delta(frames) ? DL_WIRE_QUANTIZED_BLOCKS * dl_codec_block_bytes(options->codec)
                                            : dl_wire_chunk_data_bytes(options->codec);
    frames->chunk_bytes = (uint32_t)DL_MIN(frames->bytes, chunk_bytes);
    frames->chunk_elements = frames->chunk_bytes / dl_codec_block_bytes(frames->codec) * DL_BLOCK;
    frames->chunk_count = (uint32_t)((frames->bytes + frames->chunk_bytes - 1) / frames->chunk_bytes);
    size_t unit = frames->codec == DL_CODEC_NONE && frames->chunk_count > 1 ? PAGE_BYTES : LINE_BYTES;
    frames->lead = unit;
    frames->stride = (frames->lead + (size_t)frames->chunk_bytes + unit - 1) / unit * unit;
    size_t last = (size_t)(frames->chunk_count - 1) * frames->stride + data_of(frames, frames->chunk_count - 1);
    frames->buffers = buffers;
    /* sy_buffers_take aligns to lines only; the addition leaves room to align to `unit`. */
    frames->memory = sy_buffers_take(buffers, unit - LINE_BYTES + frames->lead + last);
    if (frames->memory == NULL) {
        free(frames);
        return dl_err_set(err, DL_ENOMEM, "a new version of fragment %u: no memory", options->fragment);
    }
    frames->data = (uint8_t *)(((uintptr_t)frames->memory + unit - 1) / unit * unit) + frames->lead;
    uint64_t padding = frames->bytes - dl_packing_offset(packing_of(frames), padded_elements);
    memset(frames->data + last - padding, 0, padding);
    atomic_init(&frames->references, 1);
    dl_content_begin(&frames->content);
    *out = frames;
    return DL_OK;
}

float *sy_frames_values(const struct sy_frames *frames)
{
    return frames->codec == DL_CODEC_NONE ? (float *)(void *)frames->data : NULL;
}

uint64_t sy_frames_piece_elements(const struct sy_frames *frames)
{
    return frames->codec == DL_CODEC_NONE && frames->chunk_count > 1 ? frames->chunk_elements : 0;
}

uint64_t sy_frames_gap_elements(const struct sy_frames *frames)
{
    return sy_frames_piece_elements(frames) == 0 ? 0 : (frames->stride - frames->chunk_bytes) / sizeof(float);
}

void sy_frames_put(struct sy_frames *frames, uint64_t offset, const float *values, size_t blocks)
{
    while (blocks > 0) {
        uint64_t chunk = offset / frames->chunk_elements;
        uint64_t within = offset % frames->chunk_elements;
        size_t here = (size_t)DL_MIN(blocks, (frames->chunk_elements - within) / DL_BLOCK);
        dl_codec_encode(frames->codec, values, here,
                        data_at(frames, (uint32_t)chunk) + dl_codec_bytes(frames->codec, within));
        offset += here * DL_BLOCK;
        values += here * DL_BLOCK;
        blocks -= here;
    }
}

void sy_frames_put_encoded(struct sy_frames *frames, uint64_t offset, const uint8_t *encoded, size_t blocks)
{
    uint64_t first = dl_packing_offset(packing_of(frames), offset);
    uint64_t bytes = dl_packing_offset(packing_of(frames), offset + blocks * DL_BLOCK) - first;
    for (uint64_t done = 0, room = 0; done < bytes; done += room) {
        uint8_t *to = sy_frames_data(frames, first + done, &room);
        memcpy(to, encoded + done, DL_MIN(room, bytes - done));
    }
}

static void hash_chunk(const struct sy_frames *frames, uint32_t index, struct dl_leaves *leaves)
{
    uint32_t size = data_of(frames, index);
    dl_leaves_begin(leaves);
    for (uint32_t at = 0; at < size; at += DL_LEAF_BYTES) {
        uint32_t piece = DL_MIN(size - at, DL_LEAF_BYTES);
        uint64_t leaf = ((uint64_t)index * frames->chunk_bytes + at) / DL_LEAF_BYTES;
        if (frames->codec == DL_CODEC_NONE && piece == DL_LEAF_BYTES && frames->leaf_hashes[leaf] != 0) {
            dl_leaves_add_hashed(leaves, frames->leaf_hashes[leaf]);
        } else {
            dl_leaves_add(leaves, data_at(frames, index) + at, piece);
        }
    }
}

void sy_frames_seal(struct sy_frames *frames, uint64_t elements)
{
    struct dl_leaves leaves;
    bool all = elements == frames->padded_elements;
    uint32_t complete = all ? frames->chunk_count : (uint32_t)(elements / frames->chunk_elements);
    for (; frames->sealed_count < complete; frames->sealed_count++) {
        uint32_t size = data_of(frames, frames->sealed_count);
        uint8_t *data = data_at(frames, frames->sealed_count);
        dl_wire_chunk_begin(frames->transfer, (uint64_t)frames->sealed_count * frames->chunk_bytes, size,
                            data - HEAD_BYTES);
        hash_chunk(frames, frames->sealed_count, &leaves);
        dl_wire_chunk_end(&leaves, data - HEAD_BYTES);
        if (!is_delta(frames)) {
            dl_content_add_leaves(&frames->content, &leaves);
        }
    }
    if (all && !is_delta(frames)) {
        frames->content_hash = dl_content_result(&frames->content);
    }
}

/* --- filling all frames at once ----------------------------------------------------------------------------------- */

struct filling {
    struct sy_frames *frames;
    const float *values;
    uint64_t piece_elements, gap_elements;
};

/* The number of the first element behind this piece. */
static uint64_t end_of(const struct filling *filling, uint64_t piece)
{
    return DL_MIN((piece + 1) * filling->piece_elements, filling->frames->padded_elements);
}

static void fill_pieces(void *context, uint64_t begin, uint64_t end)
{
    const struct filling *filling = context;
    for (uint64_t piece = begin; piece < end; piece++) {
        uint64_t offset = piece * filling->piece_elements;
        sy_frames_put(filling->frames, offset, filling->values + offset + piece * filling->gap_elements,
                      (size_t)((end_of(filling, piece) - offset) / DL_BLOCK));
    }
}

static void seal_pieces(void *context, uint64_t end)
{
    const struct filling *filling = context;
    sy_frames_seal(filling->frames, end_of(filling, end - 1));
}

void sy_frames_fill(struct sy_frames *frames, const float *values, uint64_t piece_elements, uint64_t gap_elements,
                    struct sy_pool *pool)
{
    struct filling filling = {.frames = frames,
                              .values = values,
                              .piece_elements = piece_elements == 0 ? frames->chunk_elements : piece_elements,
                              .gap_elements = piece_elements == 0 ? 0 : gap_elements};
    uint64_t pieces = (frames->padded_elements + filling.piece_elements - 1) / filling.piece_elements;
    sy_pool_run(pool, fill_pieces, seal_pieces, &filling, pieces);
}

struct sy_frames *sy_frames_keep(struct sy_frames *frames)
{
    atomic_fetch_add_explicit(&frames->references, 1, memory_order_relaxed);
    return frames;
}

void sy_frames_drop(struct sy_frames *frames)
{
    /* Acquire and release: whoever drops the last reference sees all that others did with the frames. */
    if (frames != NULL && atomic_fetch_sub_explicit(&frames->references, 1, memory_order_acq_rel) == 1) {
        sy_buffers_give(frames->buffers, frames->memory);
        free(frames);
    }
}
