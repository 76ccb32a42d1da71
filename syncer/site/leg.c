/* Opens the relay's WebSockets as a learner opens its own, and moves their frames (leg.h). */
#include "syncer/site/leg.h"

#include <poll.h>
#include <string.h>
#include <sys/socket.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/net/http.h"
#include "common/net/socket.h"
#include "worker/link/net/resolve.h"
#include "worker/link/net/upgrade.h"

#define MESSAGE_MAX (DL_WIRE_HEADER_BYTES + DL_WIRE_HELLO_PAYLOAD_MAX)
#define QUEUE_MAX (2 * (size_t)MESSAGE_MAX)
#define REQUEST_MAX 2048
#define FLUSH_NS (60 * DL_NS_PER_SECOND) /* A goodbye may wait behind a chunk on a slow link. */
#define CLOSE_NS (5 * DL_NS_PER_SECOND)

void sy_leg_init(struct sy_leg *leg, enum sy_toward peer, int cancel_fd)
{
    leg->stream = (struct wk_stream){.fd = -1};
    leg->cancel_fd = cancel_fd;
    leg->is_deaf = false;
    leg->parser = (struct dl_ws_parser){.message_max = MESSAGE_MAX, .from_client = peer == SY_TOWARD_LEARNER};
    dl_buf_init(&leg->message, MESSAGE_MAX + 1);
    dl_buf_init(&leg->out, QUEUE_MAX);
    leg->written = leg->parsed = leg->size = 0;
}

void sy_leg_close(struct sy_leg *leg)
{
    wk_stream_close(&leg->stream);
    dl_buf_release(&leg->message);
    dl_buf_release(&leg->out);
    sy_leg_init(leg, leg->parser.from_client ? SY_TOWARD_LEARNER : SY_TOWARD_SYNCER, leg->cancel_fd);
}

/* --- frames ------------------------------------------------------------------------------------------------------- */

enum dl_rc sy_leg_read(struct sy_leg *leg, enum dl_ws_event *event, uint64_t *bytes, struct dl_err *err)
{
    for (;;) {
        uint8_t *data = NULL;
        size_t used = 0, data_bytes = 0;
        *event =
            dl_ws_parse(&leg->parser, leg->in + leg->parsed, leg->size - leg->parsed, &used, &data, &data_bytes, err);
        leg->parsed += used;
        switch (*event) {
        case DL_WS_EVENT_DATA: dl_buf_append(&leg->message, data, data_bytes); continue;
        case DL_WS_EVENT_END:
            return leg->message.failed ? dl_err_set(err, DL_ENOMEM, "no memory for a message") : DL_OK;
        case DL_WS_EVENT_CONTROL: return DL_OK;
        case DL_WS_EVENT_BROKEN: return DL_EPROTO;
        case DL_WS_EVENT_MORE: break;
        }
        size_t got = 0;
        enum dl_rc rc = wk_stream_read(&leg->stream, NULL, 0, leg->in, SY_LEG_IN_BYTES, &got, err);
        leg->parsed = 0;
        leg->size = rc == DL_OK ? got : 0;
        *bytes += leg->size;
        if (rc != DL_OK) {
            return rc;
        }
    }
}

/* Frames to the syncer have a mask of zeros, like a learner's chunks. */
void sy_leg_queue(struct sy_leg *leg, enum dl_ws_opcode opcode, struct sy_message_parts payload)
{
    static const uint8_t zeros[4] = {0};
    uint8_t head[DL_WS_HEAD_MAX];
    size_t length =
        dl_ws_head(opcode, payload.head_bytes + payload.rest_bytes, leg->parser.from_client ? NULL : zeros, head);
    dl_buf_append(&leg->out, head, length);
    if (payload.head_bytes > 0) {
        dl_buf_append(&leg->out, payload.head, payload.head_bytes);
    }
    if (payload.rest_bytes > 0) {
        dl_buf_append(&leg->out, payload.rest, payload.rest_bytes);
    }
}

size_t sy_leg_queued(const struct sy_leg *leg)
{
    return leg->out.size - leg->written;
}

bool sy_leg_flush(struct sy_leg *leg)
{
    struct dl_err ignored;
    size_t before = sy_leg_queued(leg);
    for (enum dl_rc rc = DL_OK; rc == DL_OK && !leg->is_deaf && sy_leg_queued(leg) > 0;) {
        size_t sent = 0;
        rc =
            wk_stream_write(&leg->stream, (uint8_t *)leg->out.data + leg->written, sy_leg_queued(leg), &sent, &ignored);
        leg->written += rc == DL_OK ? sent : 0;
        leg->is_deaf = rc != DL_OK && rc != DL_AGAIN;
    }
    size_t left = leg->is_deaf ? 0 : sy_leg_queued(leg);
    if (left < leg->out.size - left) {
        memmove(leg->out.data, leg->out.data + leg->out.size - left, left);
        leg->out.size = left;
        leg->written = 0;
    }
    return left < before;
}

/* --- opening and closing ------------------------------------------------------------------------------------------ */

static enum dl_rc await(const struct sy_leg *leg, int fd, short events, struct dl_err *err)
{
    struct pollfd fds[] = {{.fd = fd, .events = events}, {.fd = leg->cancel_fd, .events = POLLIN}};
    int64_t left_ms = (leg->deadline_ns - dl_now_ns()) / DL_NS_PER_MS;
    return left_ms > 0 && poll(fds, DL_COUNT_OF(fds), (int)left_ms) > 0 && fds[1].revents == 0
               ? DL_OK
               : dl_err_set(err, DL_ETIMEOUT, "no answer in time");
}

static enum dl_rc await_stream(const struct sy_leg *leg, struct dl_err *err)
{
    bool writes = leg->stream.wants_write || sy_leg_queued(leg) > 0;
    return await(leg, leg->stream.fd, writes ? POLLOUT : POLLIN, err);
}

static enum dl_rc shake_hands(struct sy_leg *leg, struct dl_err *err)
{
    enum dl_rc rc;
    while ((rc = wk_stream_handshake(&leg->stream, err)) == DL_AGAIN && (rc = await_stream(leg, err)) == DL_OK) {
    }
    return rc;
}

/* Sends what is queued, and reads an HTTP head. */
static enum dl_rc read_head(struct sy_leg *leg, struct dl_err *err)
{
    leg->size = 0;
    while ((leg->parsed = dl_http_head_bytes((char *)leg->in, leg->size)) == 0) {
        size_t got = 0;
        (void)sy_leg_flush(leg);
        enum dl_rc rc = leg->size < WK_WS_RESPONSE_MAX ? wk_stream_read(&leg->stream, NULL, 0, leg->in + leg->size,
                                                                        WK_WS_RESPONSE_MAX - leg->size, &got, err)
                                                       : dl_err_set(err, DL_EPROTO, "an HTTP head is too long");
        leg->size += rc == DL_OK ? got : 0;
        rc = rc == DL_AGAIN ? await_stream(leg, err) : rc;
        if (rc != DL_OK) {
            return rc;
        }
    }
    return DL_OK;
}

enum dl_rc sy_leg_accept(struct sy_leg *leg, int fd, SSL_CTX *tls, struct dl_err *err)
{
    enum dl_rc rc = wk_stream_accept(&leg->stream, fd, tls, err);
    rc = rc == DL_OK ? shake_hands(leg, err) : rc;
    return rc == DL_OK ? read_head(leg, err) : rc;
}

static enum dl_rc resolve(const struct sy_leg *leg, const char *host, const char *port, struct addrinfo **addresses,
                          struct dl_err *err)
{
    struct wk_resolve *lookup = NULL;
    int fd = -1;
    enum dl_rc rc = wk_resolve_start(host, port, &lookup, &fd, err);
    while (rc == DL_OK && (rc = wk_resolve_take(lookup, addresses, err)) == DL_AGAIN) {
        rc = await(leg, fd, POLLIN, err);
    }
    wk_resolve_free(lookup);
    return rc;
}

/* Each address gets half of the time that is left, unless it is the last. */
static enum dl_rc connect_to(struct sy_leg *leg, const char *host, const char *port, struct dl_err *err)
{
    struct addrinfo *addresses = NULL;
    int64_t deadline_ns = leg->deadline_ns;
    enum dl_rc rc = resolve(leg, host, port, &addresses, err);
    if (rc != DL_OK) {
        return rc;
    }
    struct addrinfo *next = addresses;
    do {
        wk_stream_close(&leg->stream);
        rc = wk_stream_connect(&leg->stream, &next, host, port, err);
        leg->deadline_ns = next != NULL ? deadline_ns - (deadline_ns - dl_now_ns()) / 2 : deadline_ns;
        rc = rc == DL_OK ? await(leg, leg->stream.fd, POLLOUT, err) : rc;
        rc = rc == DL_OK ? wk_stream_connected(&leg->stream, host, port, err) : rc;
    } while (rc != DL_OK && next != NULL);
    leg->deadline_ns = deadline_ns;
    freeaddrinfo(addresses);
    return rc;
}

static enum dl_rc tunnel(struct sy_leg *leg, const struct sy_route *route, struct dl_err *err)
{
    char request[REQUEST_MAX];
    enum dl_rc rc =
        wk_proxy_request(&route->proxy, route->endpoint.host, route->endpoint.port, request, sizeof request, err);
    if (rc != DL_OK) {
        return rc;
    }
    dl_buf_puts(&leg->out, request);
    rc = read_head(leg, err);
    return rc == DL_OK ? wk_proxy_answer(&route->proxy, (char *)leg->in, leg->size, err) : rc;
}

enum dl_rc sy_leg_dial(struct sy_leg *leg, const struct sy_route *route, const char *key, struct dl_err *err)
{
    const struct dl_endpoint *to = &route->endpoint;
    char request[REQUEST_MAX];
    bool is_direct = route->proxy.host[0] == 0;
    enum dl_rc rc = wk_ws_request(to->host, to->port, to->path, route->token, key, request, sizeof request, err);
    if (rc == DL_OK) {
        rc = connect_to(leg, is_direct ? to->host : route->proxy.host, is_direct ? to->port : route->proxy.port, err);
    }
    rc = rc == DL_OK && !is_direct ? tunnel(leg, route, err) : rc;
    if (rc == DL_OK) {
        rc = wk_stream_open(&leg->stream, leg->stream.fd, to->tls ? route->tls : NULL, to->host, &route->server, err);
    }
    rc = rc == DL_OK ? shake_hands(leg, err) : rc;
    if (rc == DL_OK) {
        dl_socket_shorten_queue(leg->stream.fd);
        dl_buf_puts(&leg->out, request);
        rc = read_head(leg, err);
    }
    rc = rc == DL_OK ? wk_ws_response((char *)leg->in, leg->size, true, key, &leg->parsed, err) : rc;
    return rc == DL_OK ? rc : dl_err_wrap(err, "connect to %s:%s", to->host, to->port);
}

void sy_leg_finish(struct sy_leg *leg)
{
    struct dl_err ignored;
    int fd = leg->stream.fd;
    leg->deadline_ns = dl_now_ns() + FLUSH_NS;
    do {
        (void)sy_leg_flush(leg);
    } while (!leg->out.failed && sy_leg_queued(leg) > 0 && await(leg, fd, POLLOUT, &ignored) == DL_OK);
    (void)shutdown(fd, SHUT_WR);
    leg->deadline_ns = dl_now_ns() + CLOSE_NS;
    while (await(leg, fd, POLLIN, &ignored) == DL_OK && recv(fd, leg->in, SY_LEG_IN_BYTES, 0) > 0) {
    }
}
