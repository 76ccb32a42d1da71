/* Puts frames on a connection's socket, and keeps what it does not take (writer.h). */
#include "syncer/server/writer.h"

#include <assert.h>
#include <errno.h>
#include <poll.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>

#include "common/clock.h"
#include "common/mem.h"
#include "syncer/net/turn.h"
#include "syncer/server/conn.h"
#include "syncer/server/fragments.h"
#include "syncer/server/quantize.h"
#include "syncer/server/socket.h"
#include "syncer/server/times.h"
#include "syncer/versions/frames.h"

static bool sends_quantized(const struct sy_conn *conn)
{
    return dl_wire_update_is_lossy(&conn->update);
}

/* Keeps the rest of a frame of which the socket took only the beginning; it is sent before anything else. A chunk's
 * rest is sent from where it lies, anything else is copied. */
static bool keep_left(struct sy_conn *conn, const uint8_t *rest, size_t bytes, struct sy_frames *frames)
{
    assert(conn->left.bytes == 0);
    if (frames != NULL) {
        conn->left = (struct sy_left){.at = rest, .bytes = bytes, .frames = sy_frames_keep(frames)};
        return true;
    }
    uint8_t *copy = malloc(bytes);
    if (copy != NULL) {
        memcpy(copy, rest, bytes);
        conn->left = (struct sy_left){.at = copy, .bytes = bytes, .copy = copy};
    }
    return copy != NULL;
}

/* Sends as much of `size` bytes as the socket takes now; `*sent` says how much. Returns false when the
 * connection is broken. */
static bool send_some(const struct sy_conn *conn, const uint8_t *bytes, size_t size, size_t *sent)
{
    if (conn->ssl != NULL) {
        return sy_bulk_write(conn->ssl, bytes, size, dl_now_ns() + SY_BULK_TASK_NS, sent);
    }
    ssize_t taken = send(conn->fd, bytes, size, MSG_NOSIGNAL | MSG_DONTWAIT);
    *sent = taken < 0 ? 0 : (size_t)taken;
    return taken >= 0 || errno == EAGAIN || errno == EWOULDBLOCK || errno == EINTR;
}

static void advance_left(struct sy_conn *conn, size_t sent)
{
    if (sent > 0 && conn->left.frames != NULL) {
        sy_server_progress(conn, conn->left.frames->fragment);
    }
    conn->left.at += sent;
    conn->left.bytes -= sent;
    if (conn->left.bytes == 0) {
        sy_conn_release_left(conn);
    }
}

/* Sends more of what keep_left has kept. */
static bool send_left(struct sy_conn *conn)
{
    size_t sent;
    bool written = send_some(conn, conn->left.at, conn->left.bytes, &sent);
    advance_left(conn, sent);
    return written;
}

/* Writes a WebSocket frame's header before `bytes`, where the caller leaves LWS_PRE bytes of room, and returns its
 * length. */
static size_t put_head(enum dl_ws_opcode opcode, uint8_t *bytes, size_t size)
{
    uint8_t head[DL_WS_HEAD_MAX];
    size_t length = dl_ws_head(opcode, size, NULL, head);
    static_assert(DL_WS_HEAD_MAX <= LWS_PRE, "room for a frame's head");
    memcpy(bytes - length, head, length);
    return length;
}

bool sy_write_frame(struct sy_conn *conn, enum dl_ws_opcode opcode, uint8_t *bytes, size_t size,
                    struct sy_frames *frames)
{
    size_t length = put_head(opcode, bytes, size), sent;
    bytes -= length;
    size += length;
    return send_some(conn, bytes, size, &sent) && (sent == size || keep_left(conn, bytes + sent, size - sent, frames));
}

static void count_message(struct sy_conn *conn, const uint8_t *bytes, size_t size)
{
    sy_count_traffic(conn, (struct sy_traffic){.bytes_out = size});
    conn->server->counters.messages_out++;
    conn->server->counters.join_bytes += conn->is_sending_lacked ? size : 0;
    dl_backlog_add(&conn->session.backlog, bytes, size, NULL, 0);
}

bool sy_write_message(struct sy_conn *conn, uint8_t *bytes, size_t size, struct sy_frames *frames)
{
    count_message(conn, bytes, size);
    return sy_write_frame(conn, DL_WS_BINARY, bytes, size, frames);
}

/* Goes on to the next chunk. When the version is not durable yet its last chunk must wait; the version is parked, and
 * others have their turn. */
static void advance_chunk(struct sy_conn *conn, bool is_last)
{
    struct sy_frames *frames = conn->sending;
    sy_server_progress(conn, frames->fragment);
    conn->sending_chunk++;
    if (is_last) {
        sy_times_sent(conn->server, frames);
        sy_frames_drop(dl_take(conn->sending));
    } else if (frames->is_held && conn->sending_chunk == frames->chunk_count - 1) {
        uint32_t local = sy_local_index(conn->server, frames->fragment);
        conn->parked[local] = dl_take(conn->sending);
        conn->parked_count++;
        sy_times_parked(conn->server, local);
    }
}

static bool write_chunk(struct sy_conn *conn)
{
    size_t size;
    struct sy_frames *frames = conn->sending;
    bool quantized = sends_quantized(conn), is_last = conn->sending_chunk + 1 == frames->chunk_count;
    uint8_t *frame =
        quantized ? sy_quantize_chunk(conn, &size, &is_last) : sy_frames_chunk(frames, conn->sending_chunk, &size);
    bool written = sy_write_message(conn, frame, size, quantized ? NULL : frames);
    advance_chunk(conn, is_last);
    return written;
}

/* Deltas have small chunks, for the sake of slow links. One per turn of the event loop would starve a fast link while
 * pushes arrive, and it would be measured as slow. Chunks that are quantized here take long enough for one turn. */
static bool send_chunks(struct sy_conn *conn)
{
    uint32_t count = sends_quantized(conn) ? 1 : DL_WIRE_CHUNK_DATA_MAX / conn->sending->chunk_bytes;
    bool written = write_chunk(conn);
    while (written && --count > 0 && conn->sending != NULL && conn->left.bytes == 0 && conn->first == NULL &&
           !lws_send_pipe_choked(conn->wsi)) {
        written = write_chunk(conn);
    }
    return written;
}

/* --- batches under TLS -------------------------------------------------------------------------------------------- */

struct run { /* What one connection sends in a batch: its rest of a chunk, or else up to `count` chunks. */
    struct sy_conn *conn;
    uint32_t count, begun;
    size_t sent; /* Bytes of the rest, or of the last frame that was begun. */
    bool is_broken;
};

/* Whether the connection's next bytes lie in shared frames, so that any thread can send them. */
static bool fits_batch(const struct sy_conn *conn)
{
    if (conn->ssl == NULL || conn->wsi == NULL || conn->is_over || conn->state != SY_CONN_JOINED) {
        return false;
    }
    if (conn->left.bytes > 0) {
        return conn->left.frames != NULL;
    }
    bool is_resuming = conn->session.is_answer_due || conn->session.backlog.again != NULL;
    return conn->sending != NULL && conn->first == NULL && !is_resuming && !sends_quantized(conn);
}

static bool join_batch(struct sy_conn *conn)
{
    conn->is_in_batch = fits_batch(conn);
    sy_sockets_bulk(conn->server->sockets)->is_write_due |= conn->is_in_batch;
    return conn->is_in_batch;
}

bool sy_write_left(struct sy_conn *conn)
{
    return join_batch(conn) || send_left(conn);
}

bool sy_write_chunks(struct sy_conn *conn)
{
    return join_batch(conn) || send_chunks(conn);
}

/* Returns a frame of `sending` whose header has been written. */
static const uint8_t *frame_of(const struct sy_conn *conn, uint32_t ahead, size_t *size)
{
    uint8_t head[DL_WS_HEAD_MAX];
    const uint8_t *chunk = sy_frames_chunk(conn->sending, conn->sending_chunk + ahead, size);
    size_t length = dl_ws_head(DL_WS_BINARY, *size, NULL, head);
    *size += length;
    return chunk - length;
}

/* Connections share frames, so their headers are written before the batch. Returns the bytes to send. */
static uint64_t prepare_run(struct sy_conn *conn, struct run *run)
{
    const struct sy_frames *frames = conn->sending;
    uint64_t bytes = conn->left.bytes;
    *run = (struct run){.conn = conn};
    if (bytes == 0) {
        uint32_t rest = frames->chunk_count - conn->sending_chunk - (frames->is_held ? 1 : 0);
        run->count = DL_MAX(DL_MIN(rest, DL_WIRE_CHUNK_DATA_MAX / frames->chunk_bytes), 1u);
    }
    for (uint32_t i = 0; i < run->count; i++) {
        size_t size;
        uint8_t *chunk = sy_frames_chunk(frames, conn->sending_chunk + i, &size);
        bytes += put_head(DL_WS_BINARY, chunk, size) + size;
    }
    return bytes;
}

/* The task of a batch. As in send_chunks, a socket that is nearly full gets no further chunk. */
static uint64_t send_run(void *context, int64_t until_ns)
{
    struct run *run = context;
    const struct sy_conn *conn = run->conn;
    struct pollfd room = {.fd = conn->fd, .events = POLLOUT};
    size_t size = conn->left.bytes;
    uint64_t total = 0;
    do {
        const uint8_t *bytes = run->count > 0 ? frame_of(conn, run->begun++, &size) : conn->left.at;
        run->is_broken = !sy_bulk_write(conn->ssl, bytes, size, until_ns, &run->sent);
        total += run->sent;
    } while (run->sent == size && run->begun < run->count && dl_now_ns() < until_ns && poll(&room, 1, 0) == 1);
    return total;
}

static void finish_run(const struct run *run)
{
    struct sy_conn *conn = run->conn;
    if (run->count == 0) {
        advance_left(conn, run->sent);
    }
    for (uint32_t i = 0; i < run->begun; i++) {
        size_t size, frame_size;
        const uint8_t *chunk = sy_frames_chunk(conn->sending, conn->sending_chunk, &size);
        const uint8_t *frame = frame_of(conn, 0, &frame_size);
        count_message(conn, chunk, size);
        if (i + 1 == run->begun && run->sent < frame_size) {
            (void)keep_left(conn, frame + run->sent, frame_size - run->sent, conn->sending);
        }
        advance_chunk(conn, conn->sending_chunk + 1 == conn->sending->chunk_count);
    }
    if (run->is_broken) {
        sy_socket_finish(conn);
    }
}

/* Takes the connection whose last batch is longest ago. Something may have come between since it asked for this one. */
static struct sy_conn *take_longest_waiting(struct sy_server *server)
{
    struct sy_conn *found = NULL;
    for (struct sy_conn *conn = server->conns->first; conn != NULL; conn = conn->next) {
        conn->is_in_batch = conn->is_in_batch && fits_batch(conn);
        found = conn->is_in_batch && (found == NULL || conn->batch_sent < found->batch_sent) ? conn : found;
    }
    if (found != NULL) {
        found->is_in_batch = false;
        found->batch_sent = sy_sockets_bulk(server->sockets)->batches + 1;
    }
    return found;
}

void sy_write_batches(struct sy_server *server)
{
    struct sy_bulk *bulk = sy_sockets_bulk(server->sockets);
    if (!bulk->is_write_due) {
        return;
    }
    uint32_t count, size = sy_bulk_batch_size(bulk);
    int64_t until_ns = dl_now_ns() + SY_TURN_NS;
    do {
        struct run runs[SY_BULK_TASKS_MAX];
        struct sy_bulk_task tasks[SY_BULK_TASKS_MAX];
        struct sy_conn *conn;
        for (count = 0; count < size && (conn = take_longest_waiting(server)) != NULL; count++) {
            tasks[count] = (struct sy_bulk_task){&runs[count], prepare_run(conn, &runs[count])};
        }
        sy_bulk_run(bulk, send_run, tasks, count);
        for (uint32_t i = 0; i < count; i++) {
            finish_run(&runs[i]);
        }
    } while (count == size && dl_now_ns() < until_ns);
    for (struct sy_conn *conn = server->conns->first; conn != NULL; conn = conn->next) {
        conn->is_in_batch = false; /* Those that were left have asked for the next turn. */
    }
    bulk->is_write_due = false;
}
