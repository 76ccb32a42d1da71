/* Admits processes that register no buffers, and cuts their updates short (see weights_only.h). */
#include "syncer/server/weights_only.h"

#include <string.h>

#include "common/mem.h"
#include "common/tensor/codec.h"
#include "syncer/server/fragments.h"

#define HEAD_BYTES (DL_WIRE_HEADER_BYTES + DL_WIRE_CHUNK_PREFIX_BYTES)

enum dl_rc sy_weights_only_admits(const struct sy_server *server, const struct dl_wire_hello *hello,
                                  const struct dl_layout *theirs)
{
    const struct dl_layout *ours = server->fragments->layout;
    /* A process that negotiates features knows buffers. If it brings none, it has another model. */
    if (hello->features != 0 || ours == NULL || theirs->hash == ours->hash || theirs->hash != ours->weights_hash) {
        return DL_ENOTFOUND;
    }
    bool is_seeded = true, has_learner = false;
    for (uint32_t i = 0; i < server->fragments->count; i++) {
        is_seeded = is_seeded && server->fragments->held[i].frames != NULL;
    }
    for (const struct sy_conn *conn = server->conns->first; conn != NULL; conn = conn->next) {
        has_learner = has_learner || (conn->member != SY_NO_MEMBER && conn->role == DL_ROLE_LEARNER);
    }
    return is_seeded ? DL_OK : has_learner ? DL_AGAIN : DL_ENOTFOUND;
}

uint64_t sy_conn_elements(const struct sy_conn *conn, uint32_t fragment)
{
    const struct dl_fragment *shape = &conn->server->fragments->layout->fragments[fragment];
    return conn->is_weights_only ? shape->padded_weights : shape->padded_elements;
}

static uint64_t bytes_for(const struct sy_conn *conn, const struct sy_frames *frames)
{
    return conn->is_weights_only ? dl_codec_bytes(frames->codec, sy_conn_elements(conn, frames->fragment))
                                 : frames->bytes;
}

static uint64_t hash_prefix(const struct sy_frames *frames, uint64_t bytes)
{
    struct dl_content content;
    dl_content_begin(&content);
    for (uint32_t i = 0; content.bytes < bytes; i++) {
        size_t size = 0;
        const uint8_t *chunk = sy_frames_chunk(frames, i, &size);
        dl_content_add(&content, chunk + HEAD_BYTES, DL_MIN(size - HEAD_BYTES, bytes - content.bytes));
    }
    return dl_content_result(&content);
}

void sy_weights_only_announce(const struct sy_conn *conn, struct sy_frames *frames, struct dl_wire_update *update)
{
    uint64_t bytes = bytes_for(conn, frames);
    if (bytes < frames->bytes) {
        frames->weights_hash = frames->weights_hash != 0 ? frames->weights_hash : hash_prefix(frames, bytes);
        update->bytes = bytes;
        update->content_hash = frames->weights_hash;
    }
}

uint8_t *sy_weights_only_last_chunk(const struct sy_conn *conn, size_t *size)
{
    static uint8_t buffer[LWS_PRE + HEAD_BYTES + DL_WIRE_CHUNK_DATA_MAX]; /* Static because it is large. */
    const struct sy_frames *frames = conn->sending;
    uint64_t bytes = bytes_for(conn, frames), offset = (uint64_t)conn->sending_chunk * frames->chunk_bytes;
    if (bytes == frames->bytes || bytes - offset > frames->chunk_bytes) {
        return NULL;
    }
    uint8_t *data = buffer + LWS_PRE + HEAD_BYTES;
    memcpy(data, sy_frames_chunk(frames, conn->sending_chunk, size) + HEAD_BYTES, bytes - offset);
    dl_wire_chunk_head(frames->transfer, offset, data, (uint32_t)(bytes - offset), buffer + LWS_PRE);
    *size = HEAD_BYTES + bytes - offset;
    return buffer + LWS_PRE;
}
