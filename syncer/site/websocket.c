/* Opens the relay's WebSockets as a learner opens its own, and moves their frames (websocket.h). */
#include "syncer/site/websocket.h"

#include <netinet/tcp.h>
#include <string.h>
#include <sys/random.h>
#include <sys/socket.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/net/http.h"
#include "common/net/socket.h"
#include "common/transport/dial.h"
#include "common/transport/upgrade.h"

#define MESSAGE_MAX (DL_WIRE_HEADER_BYTES + DL_WIRE_HELLO_PAYLOAD_MAX)
#define QUEUE_MAX (2 * (size_t)MESSAGE_MAX)
#define REQUEST_MAX 2048
#define FAR_NS (10 * DL_NS_PER_MS)       /* Below this round trip, one window carries gigabits. */
#define MEMBER_UNSENT_BYTES (64 * 1024)  /* Those of all members lie in front of a control message. */
#define FLUSH_NS (60 * DL_NS_PER_SECOND) /* A goodbye may wait behind a chunk on a slow link. */
#define CLOSE_NS (5 * DL_NS_PER_SECOND)

void sy_websocket_init(struct sy_websocket *ws, enum sy_toward peer, int cancel_fd)
{
    ws->stream = (struct dl_stream){.fd = -1};
    ws->bond = NULL;
    ws->cancel_fd = cancel_fd;
    ws->is_deaf = false;
    ws->parser = (struct dl_ws_parser){.message_max = MESSAGE_MAX, .from_client = peer == SY_TOWARD_LEARNER};
    dl_buf_init(&ws->message, MESSAGE_MAX + 1);
    dl_buf_init(&ws->out, QUEUE_MAX);
    ws->written = ws->parsed = ws->size = 0;
}

void sy_websocket_close(struct sy_websocket *ws)
{
    if (ws->bond != NULL) {
        sy_bond_free(ws->bond);
    } else {
        dl_stream_close(&ws->stream);
    }
    dl_buf_release(&ws->message);
    dl_buf_release(&ws->out);
    sy_websocket_init(ws, ws->parser.from_client ? SY_TOWARD_LEARNER : SY_TOWARD_SYNCER, ws->cancel_fd);
}

/* --- frames ------------------------------------------------------------------------------------------------------- */

enum dl_rc sy_websocket_read(struct sy_websocket *ws, enum dl_ws_event *event, uint64_t *bytes, struct dl_err *err)
{
    for (;;) {
        uint8_t *data = NULL;
        size_t used = 0, data_bytes = 0;
        *event = dl_ws_parse(&ws->parser, ws->in + ws->parsed, ws->size - ws->parsed, &used, &data, &data_bytes, err);
        ws->parsed += used;
        switch (*event) {
        case DL_WS_EVENT_DATA: dl_buf_append(&ws->message, data, data_bytes); continue;
        case DL_WS_EVENT_END: return ws->message.failed ? dl_err_set(err, DL_ENOMEM, "no memory for a message") : DL_OK;
        case DL_WS_EVENT_CONTROL: return DL_OK;
        case DL_WS_EVENT_BROKEN: return DL_EPROTO;
        case DL_WS_EVENT_MORE: break;
        }
        size_t got = 0;
        enum dl_rc rc = ws->bond != NULL
                            ? sy_bond_read(ws->bond, ws->in, SY_WEBSOCKET_IN_BYTES, &got, err)
                            : dl_stream_read(&ws->stream, NULL, 0, ws->in, SY_WEBSOCKET_IN_BYTES, &got, err);
        ws->parsed = 0;
        ws->size = rc == DL_OK ? got : 0;
        *bytes += ws->size;
        if (rc != DL_OK) {
            return rc;
        }
    }
}

/* Frames to the syncer have a mask of zeros, like a learner's chunks. */
void sy_websocket_queue(struct sy_websocket *ws, enum dl_ws_opcode opcode, struct sy_message_parts payload)
{
    static const uint8_t zeros[4] = {0};
    uint8_t head[DL_WS_HEAD_MAX];
    size_t length =
        dl_ws_head(opcode, payload.head_bytes + payload.rest_bytes, ws->parser.from_client ? NULL : zeros, head);
    dl_buf_append(&ws->out, head, length);
    if (payload.head_bytes > 0) {
        dl_buf_append(&ws->out, payload.head, payload.head_bytes);
    }
    if (payload.rest_bytes > 0) {
        dl_buf_append(&ws->out, payload.rest, payload.rest_bytes);
    }
}

size_t sy_websocket_queued(const struct sy_websocket *ws)
{
    return ws->out.size - ws->written;
}

bool sy_websocket_flush(struct sy_websocket *ws)
{
    struct dl_err ignored;
    size_t before = sy_websocket_queued(ws);
    for (enum dl_rc rc = DL_OK; rc == DL_OK && !ws->is_deaf && sy_websocket_queued(ws) > 0;) {
        size_t sent = 0;
        const uint8_t *next = (uint8_t *)ws->out.data + ws->written;
        rc = ws->bond != NULL ? sy_bond_write(ws->bond, next, sy_websocket_queued(ws), &sent, &ignored)
                              : dl_stream_write(&ws->stream, next, sy_websocket_queued(ws), &sent, &ignored);
        ws->written += rc == DL_OK ? sent : 0;
        ws->is_deaf = rc != DL_OK && rc != DL_AGAIN;
    }
    size_t left = ws->is_deaf ? 0 : sy_websocket_queued(ws);
    if (left < ws->out.size - left) {
        memmove(ws->out.data, ws->out.data + ws->out.size - left, left);
        ws->out.size = left;
        ws->written = 0;
    }
    return left < before;
}

struct pollfd sy_websocket_interest(const struct sy_websocket *ws, bool reads)
{
    if (ws->bond != NULL) {
        return (struct pollfd){.fd = sy_bond_fd(ws->bond), .events = POLLIN};
    }
    bool writes = sy_websocket_queued(ws) > 0 || (reads && ws->stream.wants_write);
    short events = (short)((reads ? POLLIN : 0) | (writes ? POLLOUT : 0));
    return (struct pollfd){.fd = events != 0 ? ws->stream.fd : -1, .events = events};
}

void sy_websocket_wake(struct sy_websocket *ws, int64_t now_ns)
{
    if (ws->bond != NULL) {
        sy_bond_turn(ws->bond, now_ns);
    }
}

/* --- opening and closing ------------------------------------------------------------------------------------------ */

static enum dl_rc await(const struct sy_websocket *ws, int fd, short events, struct dl_err *err)
{
    struct pollfd fds[] = {{.fd = fd, .events = events}, {.fd = ws->cancel_fd, .events = POLLIN}};
    int64_t left_ms = (ws->deadline_ns - dl_now_ns()) / DL_NS_PER_MS;
    return left_ms > 0 && poll(fds, DL_COUNT_OF(fds), (int)left_ms) > 0 && fds[1].revents == 0
               ? DL_OK
               : dl_err_set(err, DL_ETIMEOUT, "no answer in time");
}

static enum dl_rc await_stream(const struct sy_websocket *ws, struct dl_err *err)
{
    bool writes = ws->stream.wants_write || sy_websocket_queued(ws) > 0;
    return await(ws, ws->stream.fd, writes ? POLLOUT : POLLIN, err);
}

static enum dl_rc shake_hands(struct sy_websocket *ws, struct dl_err *err)
{
    enum dl_rc rc;
    while ((rc = dl_stream_handshake(&ws->stream, err)) == DL_AGAIN && (rc = await_stream(ws, err)) == DL_OK) {
    }
    return rc;
}

/* Sends what is queued, and reads an HTTP head. */
static enum dl_rc read_head(struct sy_websocket *ws, struct dl_err *err)
{
    ws->size = 0;
    while ((ws->parsed = dl_http_head_bytes((char *)ws->in, ws->size)) == 0) {
        size_t got = 0;
        (void)sy_websocket_flush(ws);
        enum dl_rc rc = ws->size < DL_WS_RESPONSE_MAX ? dl_stream_read(&ws->stream, NULL, 0, ws->in + ws->size,
                                                                       DL_WS_RESPONSE_MAX - ws->size, &got, err)
                                                      : dl_err_set(err, DL_EPROTO, "an HTTP head is too long");
        ws->size += rc == DL_OK ? got : 0;
        rc = rc == DL_AGAIN ? await_stream(ws, err) : rc;
        if (rc != DL_OK) {
            return rc;
        }
    }
    return DL_OK;
}

enum dl_rc sy_websocket_accept(struct sy_websocket *ws, int fd, SSL_CTX *tls, struct dl_err *err)
{
    enum dl_rc rc = dl_stream_accept(&ws->stream, fd, tls, err);
    rc = rc == DL_OK ? shake_hands(ws, err) : rc;
    return rc == DL_OK ? read_head(ws, err) : rc;
}

static enum dl_rc open_stream(struct sy_websocket *ws, const struct sy_route *route, struct dl_err *err)
{
    const struct dl_endpoint *to = &route->endpoint;
    struct dl_dial dial = {&ws->stream,           to->host, to->port, to->tls ? route->tls : NULL, &route->server,
                           .proxy = &route->proxy};
    enum dl_rc rc = dl_dial_wait(&dial, ws->deadline_ns, ws->cancel_fd, err);
    if (rc == DL_OK) {
        dl_socket_shorten_queue(ws->stream.fd);
        ws->round_trip_ns = dial.round_trip_ns;
    }
    return rc;
}

bool sy_websocket_is_near(struct sy_websocket *ws, const struct sy_route *route)
{
    struct dl_err ignored;
    return open_stream(ws, route, &ignored) == DL_OK && ws->round_trip_ns < FAR_NS;
}

/* `header`, which may be NULL, gets the value `bond_id`. */
static enum dl_rc upgrade(struct sy_websocket *ws, const struct sy_route *route, const char *key, const char *header,
                          struct dl_err *err)
{
    const struct dl_endpoint *to = &route->endpoint;
    char request[REQUEST_MAX];
    enum dl_rc rc = dl_ws_request(to->host, to->port, to->path, route->token, key, request, sizeof request, err);
    if (rc != DL_OK) {
        return rc;
    }
    dl_buf_append(&ws->out, request, strlen(request) - strlen("\r\n"));
    if (header != NULL) {
        dl_buf_printf(&ws->out, "%s: %s\r\n", header, ws->bond_id);
    }
    dl_buf_puts(&ws->out, "\r\n");
    rc = read_head(ws, err);
    return rc == DL_OK ? dl_ws_response((char *)ws->in, ws->size, true, key, &ws->parsed, err) : rc;
}

static bool is_bonded(const struct sy_websocket *ws)
{
    struct dl_http_head head;
    char id[SY_BOND_ID_BYTES];
    return dl_http_parse(DL_HTTP_RESPONSE, (const char *)ws->in, ws->parsed, &head) == DL_OK &&
           dl_http_header(&head, SY_BOND_HEADER, id, sizeof id) && strcmp(id, ws->bond_id) == 0;
}

static enum dl_rc hand_over(struct sy_websocket *ws, struct sy_bond *bond, struct dl_err *err)
{
    bool is_added = sy_bond_add(bond, ws->stream, ws->in + ws->parsed, ws->size - ws->parsed);
    ws->size = ws->parsed;
    return is_added ? DL_OK : dl_err_set(err, DL_ENOMEM, "no memory for another connection");
}

enum dl_rc sy_websocket_dial(struct sy_websocket *ws, const struct sy_route *route, const char *key, struct dl_err *err)
{
    uint8_t random[16];
    enum dl_rc rc = open_stream(ws, route, err);
    bool is_far = rc == DL_OK && ws->round_trip_ns >= FAR_NS && getrandom(random, sizeof random, 0) == sizeof random;
    if (is_far) {
        dl_ws_key(random, ws->bond_id);
    }
    rc = rc == DL_OK ? upgrade(ws, route, key, is_far ? SY_BOND_HEADER : NULL, err) : rc;
    if (rc == DL_OK && is_far && is_bonded(ws)) {
        ws->bond = sy_bond_new(true);
        rc = ws->bond != NULL ? hand_over(ws, ws->bond, err) : dl_err_set(err, DL_ENOMEM, "no memory for a bond");
        sy_websocket_wake(ws, dl_now_ns());
    }
    return rc == DL_OK ? rc : dl_err_wrap(err, "connect to %s:%s", route->endpoint.host, route->endpoint.port);
}

enum dl_rc sy_websocket_join(struct sy_websocket *ws, const struct sy_route *route, const struct sy_websocket *first,
                             struct dl_err *err)
{
    memcpy(ws->bond_id, first->bond_id, sizeof ws->bond_id);
    enum dl_rc rc = open_stream(ws, route, err);
    rc = rc == DL_OK ? upgrade(ws, route, ws->bond_id, SY_BOND_JOIN_HEADER, err) : rc;
    if (rc != DL_OK || !is_bonded(ws)) {
        return rc != DL_OK ? rc : dl_err_set(err, DL_EPROTO, "the gateway does not know the bond");
    }
    dl_socket_wish(ws->stream.fd, IPPROTO_TCP, TCP_NOTSENT_LOWAT, MEMBER_UNSENT_BYTES);
    dl_socket_wish(first->stream.fd, IPPROTO_TCP, TCP_NOTSENT_LOWAT, MEMBER_UNSENT_BYTES);
    rc = hand_over(ws, first->bond, err);
    ws->stream = (struct dl_stream){.fd = -1};
    return rc;
}

void sy_websocket_finish(struct sy_websocket *ws)
{
    struct dl_err ignored;
    int fd = ws->stream.fd;
    ws->deadline_ns = dl_now_ns() + FLUSH_NS;
    struct pollfd room;
    do {
        sy_websocket_wake(ws, dl_now_ns());
        (void)sy_websocket_flush(ws);
        room = sy_websocket_interest(ws, false);
    } while (!ws->out.failed && sy_websocket_queued(ws) > 0 && await(ws, room.fd, room.events, &ignored) == DL_OK);
    if (ws->bond != NULL) {
        sy_bond_finish(ws->bond, ws->cancel_fd, dl_now_ns() + SY_BOND_FINISH_NS);
        return;
    }
    ws->deadline_ns = dl_now_ns() + CLOSE_NS;
    (void)shutdown(fd, SHUT_WR);
    while (await(ws, fd, POLLIN, &ignored) == DL_OK && recv(fd, ws->in, SY_WEBSOCKET_IN_BYTES, 0) > 0) {
    }
}
