/* The network thread's reading of WebSocket connections. libwebsockets accepts and upgrades them; from then on the
 * syncer reads the sockets itself, so that the data of pushes go from the socket straight to their place. Other threads
 * help with these data (syncer/net/intake.h). */
#include "syncer/server/reader.h"

#include <errno.h>
#include <openssl/err.h>
#include <openssl/ssl.h>
#include <string.h>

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

/* Reads like sy_placed_read, but fills only one of the two places per call. */
static enum dl_rc tls_read(struct sy_conn *conn, uint8_t *first, size_t first_bytes, uint8_t *second,
                           size_t second_bytes, size_t *got)
{
    ERR_clear_error();
    errno = 0;
    bool skip = first_bytes == 0;
    if (SSL_read_ex(conn->ssl, skip ? second : first, skip ? second_bytes : first_bytes, got) == 1) {
        return DL_OK;
    }
    int why = SSL_get_error(conn->ssl, 0);
    ERR_clear_error();
    return why == SSL_ERROR_WANT_READ || why == SSL_ERROR_WANT_WRITE ? DL_AGAIN : DL_ENET;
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
                                      : tls_read(conn, to, first, side, second, got);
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

/* Reads from one connection until it has nothing more, its share of the turn is used up, or another thread receives
 * what comes next. What OpenSSL holds decrypted is always taken, since it wakes nobody later. */
static enum dl_rc serve(struct sy_conn *conn)
{
    size_t total = 0;
    bool more = true, is_over = false;
    int64_t until_ns = dl_now_ns() + SERVE_NS;
    enum dl_rc rc = conn->loan.rc == DL_AGAIN ? DL_OK : conn->loan.rc;
    conn->loan.rc = DL_OK;
    sy_conn_heard(conn);
    take_beside(conn);
    while (rc == DL_OK && more && (!is_over || (conn->ssl != NULL && SSL_pending(conn->ssl) > 0)) &&
           !sy_socket_lend(conn)) {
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

void sy_sockets_ready(struct sy_server *server)
{
    server->now_ns = dl_now_ns();
    int64_t until_ns = server->now_ns + TURN_NS;
    struct sy_conn *conn;
    while (server->now_ns < until_ns && (conn = sy_sockets_next(server->sockets)) != NULL) {
        sy_socket_served(conn, serve(conn));
        server->now_ns = dl_now_ns();
    }
}

void sy_socket_drain(struct sy_conn *conn)
{
    struct sy_server *server = conn->server;
    sy_socket_end_loan(conn);
    enum dl_rc rc = DL_OK;
    for (int i = 0; i < SY_DRAIN_SERVES && rc == DL_OK && conn->is_read && !server->lifetime->is_destroyed; i++) {
        rc = serve(conn);
    }
    conn->is_read = conn->is_watched = false; /* Closing the descriptor also takes it out of the epoll set. */
}
