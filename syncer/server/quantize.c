/* Encodes quantized updates for learners on slow links, and keeps the mirrors of their base copies
 * (common/tensor/mirror.h). A chunk is encoded when the socket can take it, so the work comes in small pieces at the
 * pace of the link. Mirrors are not stored: after a restart a learner gets each fragment whole once. */
#include "syncer/server/quantize.h"

#include <assert.h>
#include <stdlib.h>

#include "common/mem.h"
#include "common/tensor/mirror.h"
#include "syncer/server/fragments.h"

#define HEAD_BYTES (DL_WIRE_HEADER_BYTES + DL_WIRE_CHUNK_PREFIX_BYTES)
#define CHUNK_ELEMENTS ((uint64_t)DL_WIRE_QUANTIZED_BLOCKS * DL_BLOCK)
_Static_assert(DL_WIRE_CHUNK_DATA_MAX % (CHUNK_ELEMENTS * sizeof(float)) == 0, "a chunk lies within one frame");

struct sy_mirror {
    uint64_t version; /* 0: the values are not those of any update. */
    float *values;
};

/* NULL: the member is to have no mirror, or there is no memory. It then gets whole fragments. */
static struct sy_mirror *mirror_of(struct sy_server *server, uint32_t member, const struct sy_frames *frames)
{
    if (member == SY_NO_MEMBER || !sy_core_has_mirror(server->core, member)) {
        return NULL;
    }
    if (server->mirrors == NULL) {
        server->mirrors = calloc((size_t)server->members_max * server->fragments->capacity, sizeof *server->mirrors);
    }
    if (server->mirrors == NULL) {
        return NULL;
    }
    struct sy_mirror *mirror =
        &server->mirrors[(size_t)member * server->fragments->capacity + sy_local_index(server, frames->fragment)];
    if (mirror->values == NULL) {
        sy_mirrors_trim(server); /* It may take the place of another learner's. */
        mirror->values = dl_alloc_large(frames->padded_elements * sizeof(float));
    }
    return mirror->values != NULL ? mirror : NULL;
}

void sy_deltas_keep(struct sy_held_fragment *fragment, uint32_t count)
{
    for (uint32_t i = 0; i < SY_STREAM_KEPT_MAX; i++) {
        if (fragment->deltas[i] != NULL && fragment->deltas[i]->version + count <= fragment->frames->version) {
            sy_frames_drop(dl_take(fragment->deltas[i]));
        }
    }
}

struct sy_frames *sy_quantize_begin(struct sy_conn *conn, struct sy_frames *frames, struct dl_wire_update *update)
{
    struct sy_server *server = conn->server;
    struct sy_mirror *mirror = mirror_of(server, conn->member, frames);
    if (!sy_core_plan_update(server->core, server->now_ns, conn->member, mirror != NULL ? mirror->version : 0,
                             update)) {
        return NULL;
    }
    if ((update->flags & DL_UPDATE_EXACT) != 0) {
        frames = server->fragments->held[sy_local_index(server, frames->fragment)]
                     .deltas[update->version % SY_STREAM_KEPT_MAX];
        assert(frames != NULL && frames->version == update->version);
        update->transfer = frames->transfer;
        update->round = frames->round;
        update->participants = frames->participants;
        update->codec = (uint8_t)frames->codec;
        update->content_hash = 0;
    }
    if (mirror != NULL) {
        mirror->version = 0;
    }
    update->bytes = dl_packing_bytes(dl_wire_update_packing(update, frames->padded_elements));
    conn->update = *update;
    conn->mirror = mirror;
    return frames;
}

/* Encodes elements that have one codec and lie in one frame, and advances the mirror by them. */
static void encode_part(const struct sy_conn *conn, enum dl_codec codec, uint64_t first, uint64_t count, uint8_t *out)
{
    const struct sy_frames *frames = conn->sending;
    const float *values =
        sy_frames_values(frames) + first + first / frames->chunk_elements * sy_frames_gap_elements(frames);
    float *mirror = conn->mirror != NULL ? conn->mirror->values + first : NULL;
    bool is_difference = conn->update.base_version != 0;
    dl_mirror_encode((struct dl_encoder){.codec = codec}, values, is_difference ? mirror : NULL, count / DL_BLOCK, out);
    if (mirror != NULL) {
        dl_mirror_advance((struct dl_encoded){codec, out}, is_difference, count / DL_BLOCK, mirror);
    }
}

uint8_t *sy_quantize_chunk(struct sy_conn *conn, size_t *size, bool *is_last)
{
    /* Static because it is large. Only the network thread uses it. The extra block is for the zeros behind a tail. */
    static uint8_t buffer[LWS_PRE + HEAD_BYTES + (CHUNK_ELEMENTS + DL_BLOCK) * sizeof(float)];
    const struct sy_frames *frames = conn->sending;
    const struct dl_packing packing = dl_wire_update_packing(&conn->update, frames->padded_elements);
    uint64_t first = conn->sending_chunk * CHUNK_ELEMENTS,
             end = DL_MIN(first + CHUNK_ELEMENTS, frames->padded_elements);
    uint64_t middle = dl_packing_split(packing, first, end), offset = dl_packing_offset(packing, first);
    uint8_t *data = buffer + LWS_PRE + HEAD_BYTES;
    encode_part(conn, packing.codec, first, middle - first, data);
    if (middle < end) {
        encode_part(conn, packing.tail_codec, middle, end - middle,
                    data + (dl_packing_offset(packing, middle) - offset));
    }
    *is_last = end == frames->padded_elements;
    if (conn->mirror != NULL) {
        conn->mirror->version = *is_last ? frames->version : 0;
    }
    uint32_t used = (uint32_t)(dl_packing_offset(packing, end) - offset);
    uint32_t bytes = *is_last ? (uint32_t)(conn->update.bytes - offset) : used;
    memset(data + used, 0, bytes - used);
    dl_wire_chunk_head(frames->transfer, offset, data, bytes, buffer + LWS_PRE);
    *size = HEAD_BYTES + bytes;
    return buffer + LWS_PRE;
}

void sy_mirrors_trim(struct sy_server *server)
{
    for (uint32_t m = 0; server->mirrors != NULL && m < server->members_max; m++) {
        const struct sy_conn *conn = sy_conn_of_member(server, m);
        bool is_wanted = sy_core_has_mirror(server->core, m);
        for (uint32_t i = 0; i < server->fragments->count && !is_wanted; i++) {
            struct sy_mirror *mirror = &server->mirrors[(size_t)m * server->fragments->capacity + i];
            if (conn == NULL || conn->sending == NULL || conn->mirror != mirror) {
                free(mirror->values);
                *mirror = (struct sy_mirror){0};
            }
        }
    }
}

void sy_mirrors_free(struct sy_server *server)
{
    for (size_t i = 0; server->mirrors != NULL && i < (size_t)server->members_max * server->fragments->capacity; i++) {
        free(server->mirrors[i].values);
    }
    free(dl_take(server->mirrors));
}
