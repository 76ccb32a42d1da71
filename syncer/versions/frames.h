/* sy_frames: one version of a fragment, encoded once and cut into ready-made CHUNK messages that all connections share.
 *
 * Every learner gets the same bytes. So the merge thread prepares header, prefix, data and checksum of each chunk
 * once (a transfer's number is made of fragment and version, so that it is the same for all), and the network
 * thread sends the frames to every connection from where they lie. Before each frame there are LWS_PRE bytes of
 * room for the WebSocket header:
 *
 *   | room | header, prefix | data of chunk 0 | room | header, prefix | data of chunk 1 | ...
 *
 * With float32 broadcasts the data are the parameters themselves. A merge writes its result right into the frames,
 * where it stays as long as the next merge or a connection needs it: nothing is encoded or copied. The values then lie
 * in pieces of `piece_elements` with gaps of `gap_elements` between them. A gap is a whole page, so that a disk can
 * take the data directly. With other codecs sy_frames_put encodes values into the frames.
 *
 * Frames with an integer codec hold the delta that made the version (syncer/merge/stream.h), and no content hash.
 *
 * A version that is not durable yet is marked `is_held`: all but its last chunk may be sent. So nobody can use it, or
 * know all of it, while it can still be lost.
 *
 * The merge thread and its pool fill the frames, and sy_frames_seal completes them in order with headers and the
 * content hash. After that they are only read, except for the room, which the network thread writes. References are
 * counted and may be dropped by any thread. */
#ifndef DL_SYNCER_VERSIONS_FRAMES_H
#define DL_SYNCER_VERSIONS_FRAMES_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "common/err.h"
#include "common/hash/content.h"
#include "common/spec/spec.h"
#include "syncer/merge/pool.h"
#include "syncer/versions/buffers.h"

struct sy_frames {
    struct dl_content content; /* Hash state while the frames are being sealed. */
    atomic_uint references;
    uint32_t fragment;
    uint64_t version, round;
    uint32_t participants;
    enum dl_codec codec;
    uint64_t transfer;
    uint64_t padded_elements, tail;
    uint64_t bytes;          /* Size of all encoded data. */
    uint64_t content_hash;   /* dl_content_hash of the encoded data; valid once all chunks are sealed. */
    uint32_t chunk_bytes;    /* Data bytes of every chunk but the last, which may be shorter. */
    uint64_t chunk_elements; /* Parameters in `chunk_bytes`. */
    uint32_t chunk_count, sealed_count;
    bool is_held;  /* The version is not durable yet: its last chunk must not be sent. */
    size_t lead;   /* Bytes before a chunk's data: room, header and prefix. */
    size_t stride; /* Bytes from the beginning of one chunk's data to that of the next. */
    uint8_t *data; /* Data of the first chunk. */
    void *memory;  /* What `buffers` lent. */
    struct sy_buffers *buffers;
    /* For float32 frames: hashes that the merge has computed in its cache, which saves reading those leaves from memory
     * again. An entry of 0 is not known. */
    uint64_t leaf_hashes[];
};

struct sy_frames_options {
    uint32_t fragment;
    uint64_t version, round;
    uint32_t participants;
    enum dl_codec codec;
    uint64_t tail; /* The elements in a delta's tail (common/tensor/packing.h). */
};

/* Makes empty frames for `padded_elements` values; the memory is taken from `buffers`. The caller has
 * the one reference. */
DL_MUST_CHECK enum dl_rc sy_frames_new(const struct sy_frames_options *options, uint64_t padded_elements,
                                       struct sy_buffers *buffers, struct sy_frames **out, struct dl_err *err);

/* With float32 frames: the parameters and how they lie (piece and gap are 0 when they are in one piece). With other
 * codecs sy_frames_values is NULL. */
float *sy_frames_values(const struct sy_frames *frames);
uint64_t sy_frames_piece_elements(const struct sy_frames *frames);
uint64_t sy_frames_gap_elements(const struct sy_frames *frames);

/* Encodes `blocks` blocks of values as elements `offset` and following. Threads may encode different
 * blocks at the same time. */
void sy_frames_put(struct sy_frames *frames, uint64_t offset, const float *values, size_t blocks);
void sy_frames_put_encoded(struct sy_frames *frames, uint64_t offset, const uint8_t *encoded, size_t blocks);

/* Tells that the first `elements` values are in place. Completes the chunks that are full: headers, checksums, content
 * hash (final with the last chunk). One call at a time, with growing `elements`. */
void sy_frames_seal(struct sy_frames *frames, uint64_t elements);

/* Encodes and seals all values at once, on the threads of `pool`. They lie in pieces like a float32 version's, or in
 * one piece (`piece_elements` 0). */
void sy_frames_fill(struct sy_frames *frames, const float *values, uint64_t piece_elements, uint64_t gap_elements,
                    struct sy_pool *pool);

/* Adds a reference; sy_frames_drop takes one away, and the last one frees the memory. */
struct sy_frames *sy_frames_keep(struct sy_frames *frames);
void sy_frames_drop(struct sy_frames *frames); /* NULL is fine. */

/* Returns the encoded data from byte `offset` on; `*size` bytes of them lie in one piece. */
uint8_t *sy_frames_data(const struct sy_frames *frames, uint64_t offset, uint64_t *size);
/* Returns the frame of chunk `index`, `*size` bytes long, with LWS_PRE bytes of room before it. */
uint8_t *sy_frames_chunk(const struct sy_frames *frames, uint32_t index, size_t *size);

#endif
