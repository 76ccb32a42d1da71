/* The network thread's reading of WebSocket connections. libwebsockets accepts and upgrades them; from then on the
 * syncer reads the sockets itself, so that the data of pushes go from the socket straight to their place. Other threads
 * help with these data (syncer/net/intake.h and bulk.h). */
#include "syncer/server/reader.h"

#include <openssl/ssl.h>
#include <string.h>
#include <sys/ioctl.h>

#include "common/clock.h"
#include "common/mem.h"
#include "syncer/server/conn.h"
#include "syncer/server/inbound.h"
#include "syncer/server/lifetime.h"
#include "syncer/server/rounds.h"
#include "syncer/server/socket.h"

#define SIDE_BYTES (64u << 10)    /* Buffer for all bytes that have no place of their own. */
#define SIDE_TAKEN (16u << 10)    /* So much of it is filled at once, since these bytes are copied again. */
#define SERVE_BYTES (1u << 20)    /* Read from one connection before the others have their turn, */
#define SERVE_NS INT64_C(1000000) /* and no longer than that: many small messages take long. */
/* Time for reading in one turn of the event loop, which then looks at everything else. */
#define TURN_NS INT64_C(4000000)

static _Alignas(64) uint8_t side[SIDE_BYTES]; /* Only the network thread reads. */

/* --- WebSocket frames --------------------------------------------------------------------------------------------- */

/* The peer's close frame came. */
static void on_close(struct sy_conn *conn)
{
    conn->close_received = conn->is_deaf = true;
    if (conn->state != SY_CONN_CLOSING) {
        sy_conn_end(conn, SY_LEAVE_LOST, (uint16_t)dl_ws_close_code(&conn->parser), SY_LOST_TEXT);
        sy_conn_release_queues(conn); /* The peer wants nothing of what is queued. */
        conn->close_text[0] = '\0';   /* The peer gets its own code back, without a text. */
    }
    if (conn->wsi != NULL) {
        lws_callback_on_writable(conn->wsi);
    }
}

static void on_control_frame(struct sy_conn *conn)
{
    const struct dl_ws_parser *parser = &conn->parser;
    if (parser->opcode == DL_WS_CLOSE) {
        on_close(conn);
    } else if (parser->opcode == DL_WS_PING && conn->wsi != NULL && conn->state != SY_CONN_CLOSING) {
        /* When several pings come before the answer is out, only the last one needs an answer. */
        memcpy(conn->pong, parser->control, parser->control_bytes);
        conn->pong_bytes = parser->control_bytes;
        conn->pong_due = true;
        lws_callback_on_writable(conn->wsi);
    }
}

/* Parses bytes that have no place of their own, and passes messages on. */
static void take_frames(struct sy_conn *conn, uint8_t *bytes, size_t size)
{
    while (!conn->is_deaf) {
        struct dl_err err;
        uint8_t *data = NULL;
        size_t used = 0, data_bytes = 0;
        switch (dl_ws_parse(&conn->parser, bytes, size, &used, &data, &data_bytes, &err)) {
        case DL_WS_EVENT_MORE: return;
        case DL_WS_EVENT_DATA: sy_conn_receive(conn, data, data_bytes, false); break;
        case DL_WS_EVENT_END:
            sy_conn_receive(conn, bytes, 0, true);
            sy_server_actions(conn->server);
            break;
        case DL_WS_EVENT_CONTROL: on_control_frame(conn); break;
        case DL_WS_EVENT_BROKEN:
            conn->is_deaf = true; /* Nobody knows where the peer's next frame begins. */
            sy_conn_end(conn, SY_LEAVE_PROTOCOL, (uint16_t)conn->parser.fault, err.text);
            break;
        }
        bytes += used;
        size -= used;
    }
}

/* --- reading from the socket -------------------------------------------------------------------------------------- */

/* Returns how many bytes come next for certain, and where they go: the data of a chunk, or bytes that are
 * dropped (`*at` NULL). */
static size_t next_placed(const struct sy_conn *conn, uint8_t **at)
{
    *at = NULL;
    if (conn->is_deaf) {
        return SIDE_BYTES;
    }
    return conn->state == SY_CONN_CLOSING ? (size_t)DL_MIN(dl_ws_payload_next(&conn->parser), (uint64_t)SIDE_BYTES)
                                          : sy_placed_next(&conn->parser, &conn->receive, at);
}

/* Bytes of which next_placed spoke have been read. */
static void take_placed(struct sy_conn *conn, uint8_t *at, size_t bytes)
{
    if (conn->is_deaf || bytes == 0) {
        return;
    }
    if (at != NULL) {
        sy_placed_take(&conn->parser, &conn->receive, at, bytes);
        return;
    }
    dl_ws_skip(&conn->parser, bytes);
    if (conn->state != SY_CONN_CLOSING) {
        sy_receive_placed(&conn->receive, bytes);
    }
}

/* Reads once and handles what came. `*more`: there may be more, as far as one can tell without asking the kernel. */
static enum dl_rc read_once(struct sy_conn *conn, size_t *got, bool *more)
{
    uint8_t *at;
    size_t known = next_placed(conn, &at);
    size_t first = DL_MIN(known, (size_t)(at == NULL ? SIDE_BYTES : SY_PIECE_BYTES));
    /* Dropped bytes may be overwritten by those that follow, so they are read alone. */
    size_t second = known == 0 ? SIDE_TAKEN : first == known && at != NULL ? SY_BESIDE_BYTES : 0;
    uint8_t *to = at == NULL ? side : at;
    enum dl_rc rc = conn->ssl == NULL ? sy_placed_read(conn->fd, to, first, side, second, got)
                    : first > 0       ? sy_bulk_read(conn->ssl, to, first, got)
                                      : sy_bulk_read(conn->ssl, side, second, got);
    if (rc != DL_OK) {
        return rc;
    }
    conn->server->now_ns = dl_now_ns();
    sy_count_traffic(conn, (struct sy_traffic){.bytes_in = *got});
    *more = conn->ssl != NULL || *got == first + second;
    size_t placed = DL_MIN(*got, first);
    if (placed > 0) {
        conn->transfer_ns = conn->server->now_ns; /* On a slow link one chunk can outlast the timeout. */
    }
    take_placed(conn, at, placed);
    take_frames(conn, side, *got - placed);
    return DL_OK;
}

/* Handles the bytes that another thread has read behind a chunk's data. */
static void take_beside(struct sy_conn *conn)
{
    size_t bytes = conn->loan.beside_bytes;
    (void)sy_socket_hear(conn);
    conn->loan.beside_bytes = 0;
    take_frames(conn, conn->loan.beside, bytes);
}

/* The bytes that a batch can decrypt into their place, whether or not they have arrived. */
static size_t next_in_batch(const struct sy_conn *conn)
{
    uint8_t *at = NULL;
    size_t bytes = conn->ssl != NULL && conn->state == SY_CONN_JOINED ? next_placed(conn, &at) : 0;
    return at != NULL && bytes > SSL3_RT_MAX_PLAIN_LENGTH && SSL_pending(conn->ssl) == 0 ? bytes : 0;
}

/* Reads from one connection until it has nothing more, its share of the turn is used up, or another thread receives
 * what comes next. What OpenSSL holds decrypted is always taken, since it wakes nobody later. */
static enum dl_rc serve(struct sy_conn *conn, bool is_in_batch)
{
    size_t total = 0;
    bool more = true, is_over = false;
    int64_t until_ns = dl_now_ns() + SERVE_NS;
    enum dl_rc rc = conn->loan.rc == DL_AGAIN ? DL_OK : conn->loan.rc;
    conn->loan.rc = DL_OK;
    sy_conn_heard(conn);
    take_beside(conn);
    while (rc == DL_OK && more && (!is_over || (conn->ssl != NULL && SSL_pending(conn->ssl) > 0)) &&
           !sy_socket_lend(conn) && !(is_in_batch && next_in_batch(conn) > 0)) {
        size_t got = 0;
        rc = read_once(conn, &got, &more);
        total += got;
        is_over = total >= SERVE_BYTES || dl_now_ns() >= until_ns;
    }
    if (rc == DL_AGAIN) {
        (void)sy_socket_lend(conn);
    }
    sy_server_actions(conn->server);
    return rc;
}

/* A task of a batch. Its results are those of a loan. It leaves a chunk's last record to the network thread, because
 * the end of a message is an event. */
static uint64_t receive_data(void *context, int64_t until_ns)
{
    struct sy_conn *conn = context;
    uint64_t total = 0;
    uint8_t *at;
    size_t left, got = 0;
    while ((left = next_placed(conn, &at)) > SSL3_RT_MAX_PLAIN_LENGTH && (total == 0 || dl_now_ns() < until_ns) &&
           (conn->loan.rc = sy_bulk_read(conn->ssl, at, left, &got)) == DL_OK) {
        sy_placed_take(&conn->parser, &conn->receive, at, got);
        total += got;
    }
    atomic_fetch_add_explicit(&conn->loan.bytes, total, memory_order_relaxed);
    return total;
}

/* Returns whether any connection had bytes. The tasks come first, since a message may end another's transfer. */
static bool serve_batch(struct sy_server *server)
{
    struct sy_conn *conns[SY_BULK_TASKS_MAX];
    struct sy_bulk_task tasks[SY_BULK_TASKS_MAX];
    uint32_t count = sy_sockets_next_batch(server->sockets, conns), task_count = 0;
    for (uint32_t i = 0; i < count && count > 1; i++) {
        int arrived = 0;
        size_t bytes = next_in_batch(conns[i]);
        if (bytes > 0 && ioctl(conns[i]->fd, FIONREAD, &arrived) == 0) {
            tasks[task_count++] = (struct sy_bulk_task){conns[i], DL_MIN(bytes, (size_t)arrived)};
        }
    }
    sy_bulk_run(sy_sockets_bulk(server->sockets), receive_data, tasks, task_count);
    for (uint32_t i = 0; i < count; i++) {
        server->now_ns = dl_now_ns();
        if (sy_socket_hear(conns[i])) {
            conns[i]->transfer_ns = server->now_ns;
        }
        if (conns[i]->is_read) {
            sy_socket_served(conns[i], serve(conns[i], count > 1));
        }
    }
    return count > 0;
}

static bool serve_next(struct sy_server *server)
{
    struct sy_conn *conn = sy_sockets_next(server->sockets);
    if (conn != NULL) {
        sy_socket_served(conn, serve(conn, false));
    }
    return conn != NULL;
}

void sy_sockets_ready(struct sy_server *server)
{
    server->now_ns = dl_now_ns();
    int64_t until_ns = server->now_ns + TURN_NS;
    while (server->now_ns < until_ns && (server->options->is_secure ? serve_batch(server) : serve_next(server))) {
        server->now_ns = dl_now_ns();
    }
}

void sy_socket_drain(struct sy_conn *conn)
{
    struct sy_server *server = conn->server;
    sy_socket_end_loan(conn);
    enum dl_rc rc = DL_OK;
    for (int i = 0; i < SY_DRAIN_SERVES && rc == DL_OK && conn->is_read && !server->lifetime->is_destroyed; i++) {
        rc = serve(conn, false);
    }
    conn->is_read = conn->is_watched = false; /* Closing the descriptor also takes it out of the epoll set. */
}
