/* Owns the memory of pushes, from their announcement until they are merged or dropped. */
#include "syncer/server/incoming.h"

#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "common/tensor/packing.h"
#include "syncer/merge/buffers.h"
#include "syncer/server/fragments.h"
#include "syncer/server/socket.h"

/* Pushes that were refused are not waited for: the learner may stop sending them at any time. */
bool sy_conn_awaits_push(const struct sy_conn *conn)
{
    for (uint32_t i = 0; i < conn->transfer_count; i++) {
        if (conn->transfers[i].push != NULL && !sy_incoming_is_held(conn->transfers[i].push)) {
            return true;
        }
    }
    return false;
}

/* The push is about to be freed: what still comes of it is dropped. */
static void forget_push(struct sy_conn *conn, const struct sy_incoming *push)
{
    for (uint32_t i = 0; i < conn->transfer_count; i++) {
        if (conn->transfers[i].push == push) {
            conn->transfers[i].push = NULL;
            sy_socket_drop_chunk(conn, &conn->transfers[i]);
        }
    }
}

struct sy_incoming *sy_incoming_new(struct sy_server *server, struct sy_conn *conn,
                                    const struct dl_wire_push *announced)
{
    const struct dl_fragment *fragment = &server->fragments->layout->fragments[announced->fragment];
    /* The first state does not count against the bound: it comes once, from one learner, and is as large as the memory
     * that it will fill. */
    struct sy_held_fragment *state = &server->fragments->held[sy_local_index(server, announced->fragment)];
    bool is_seed = state->pull_seed && state->pull_round == announced->round;
    if (!is_seed && (announced->bytes > server->incoming->bytes_max ||
                     server->incoming->bytes > server->incoming->bytes_max - announced->bytes)) {
        return NULL;
    }
    struct sy_incoming *push = calloc(1, sizeof *push);
    uint64_t padded_bytes =
        dl_packing_bytes(dl_packing_of_push(fragment, (enum dl_codec)announced->codec, announced->has_tail != 0));
    uint8_t *encoded = sy_buffers_take(server->buffers, padded_bytes);
    double *squares = calloc(fragment->slice_count, sizeof *squares);
    if (push == NULL || encoded == NULL || squares == NULL) {
        free(push);
        sy_buffers_give(server->buffers, encoded);
        free(squares);
        return NULL;
    }
    memset(encoded + announced->bytes, 0, padded_bytes - announced->bytes);
    *push = (struct sy_incoming){.next = state->pushes,
                                 .round = announced->round,
                                 .fragment = announced->fragment,
                                 .member = conn->member,
                                 .admission = conn->admission,
                                 .nonce = conn->nonce,
                                 .facts = announced->facts,
                                 .codec = (enum dl_codec)announced->codec,
                                 .has_tail = announced->has_tail != 0,
                                 .intact = true,
                                 .begun_ns = server->now_ns,
                                 .bytes = announced->bytes,
                                 .encoded = encoded,
                                 .slice_squares = squares,
                                 .ticket = announced->is_held != 0 ? ++server->incoming->tickets : 0};
    snprintf(push->uid, sizeof push->uid, "%s", conn->uid);
    state->pushes = push;
    server->incoming->bytes += push->bytes;
    server->incoming->bytes_peak = DL_MAX(server->incoming->bytes_peak, server->incoming->bytes);
    return push;
}

static void release_data(struct sy_server *server, struct sy_incoming *push)
{
    struct sy_conn *conn = sy_conn_of_member(server, push->member);
    if (conn != NULL && conn->admission == push->admission) {
        forget_push(conn, push);
    }
    if (push->summed == NULL || --push->summed->references == 0) {
        sy_buffers_give(server->buffers, push->encoded);
        free(push->slice_squares);
        free(push->summed);
    }
}

void sy_incoming_share(struct sy_server *server, struct sy_incoming *push, const struct sy_incoming *carrier)
{
    release_data(server, push);
    push->encoded = carrier->encoded;
    push->slice_squares = carrier->slice_squares;
    push->summed = carrier->summed;
    push->summed->references++;
    push->direction = carrier->direction;
    push->complete = true;
}

void sy_incoming_drop(struct sy_server *server, struct sy_incoming *push)
{
    struct sy_held_fragment *state = &server->fragments->held[sy_local_index(server, push->fragment)];
    release_data(server, push);
    for (struct sy_incoming **at = &state->pushes; *at != NULL; at = &(*at)->next) {
        if (*at == push) {
            *at = push->next;
            break;
        }
    }
    server->incoming->bytes -= push->bytes;
    free(push);
}

/* Adds up the chunk's blocks slice by slice; a block never belongs to two slices. */
void sy_incoming_measure(const struct sy_server *server, struct sy_incoming *push, uint64_t offset, uint32_t bytes)
{
    const struct dl_layout *layout = server->fragments->layout;
    const struct dl_fragment *fragment = &layout->fragments[push->fragment];
    const struct dl_packed packed = {dl_packing_of_push(fragment, push->codec, push->has_tail), push->encoded};
    uint64_t block = dl_packing_blocks_in(packed.packing, offset);
    uint64_t end = dl_packing_blocks_in(packed.packing, offset + bytes);
    for (uint32_t i = 0; i < fragment->slice_count && block < end; i++) {
        const struct dl_slice *slice = &layout->slices[fragment->first_slice + i];
        uint64_t slice_end = slice->fragment_offset / DL_BLOCK + (slice->count + DL_BLOCK - 1) / DL_BLOCK;
        if (block >= slice_end) {
            continue;
        }
        uint64_t until = DL_MIN(end, slice_end);
        const struct dl_encoded part = dl_packed_at(packed, block * DL_BLOCK);
        push->slice_squares[i] = dl_codec_sum_squares(part.codec, part.bytes, until - block, push->slice_squares[i]);
        block = until;
    }
}

double sy_incoming_norm(const struct sy_server *server, const struct sy_incoming *push)
{
    return sy_norm_without_buffers(server->fragments->layout, push->fragment, push->slice_squares);
}

void sy_incoming_set_limit(struct sy_server *server, uint64_t bytes_max)
{
    server->incoming->bytes_max = bytes_max;
}
