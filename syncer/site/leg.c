/* Opens the relay's WebSockets as a learner opens its own, and moves their frames (leg.h). */
#include "syncer/site/leg.h"

#include <netinet/tcp.h>
#include <string.h>
#include <sys/random.h>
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
#define FAR_NS (10 * DL_NS_PER_MS)       /* Below this round trip, one window carries gigabits. */
#define MEMBER_UNSENT_BYTES (64 * 1024)  /* Those of all members lie in front of a control message. */
#define FLUSH_NS (60 * DL_NS_PER_SECOND) /* A goodbye may wait behind a chunk on a slow link. */
#define CLOSE_NS (5 * DL_NS_PER_SECOND)

void sy_leg_init(struct sy_leg *leg, enum sy_toward peer, int cancel_fd)
{
    leg->stream = (struct wk_stream){.fd = -1};
    leg->bond = NULL;
    leg->cancel_fd = cancel_fd;
    leg->is_deaf = false;
    leg->parser = (struct dl_ws_parser){.message_max = MESSAGE_MAX, .from_client = peer == SY_TOWARD_LEARNER};
    dl_buf_init(&leg->message, MESSAGE_MAX + 1);
    dl_buf_init(&leg->out, QUEUE_MAX);
    leg->written = leg->parsed = leg->size = 0;
}

void sy_leg_close(struct sy_leg *leg)
{
    if (leg->bond != NULL) {
        sy_bond_free(leg->bond);
    } else {
        wk_stream_close(&leg->stream);
    }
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
        enum dl_rc rc = leg->bond != NULL ? sy_bond_read(leg->bond, leg->in, SY_LEG_IN_BYTES, &got, err)
                                          : wk_stream_read(&leg->stream, NULL, 0, leg->in, SY_LEG_IN_BYTES, &got, err);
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
        const uint8_t *next = (uint8_t *)leg->out.data + leg->written;
        rc = leg->bond != NULL ? sy_bond_write(leg->bond, next, sy_leg_queued(leg), &sent, &ignored)
                               : wk_stream_write(&leg->stream, next, sy_leg_queued(leg), &sent, &ignored);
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

struct pollfd sy_leg_interest(const struct sy_leg *leg, bool reads)
{
    if (leg->bond != NULL) {
        return (struct pollfd){.fd = sy_bond_fd(leg->bond), .events = POLLIN};
    }
    bool writes = sy_leg_queued(leg) > 0 || (reads && leg->stream.wants_write);
    short events = (short)((reads ? POLLIN : 0) | (writes ? POLLOUT : 0));
    return (struct pollfd){.fd = events != 0 ? leg->stream.fd : -1, .events = events};
}

void sy_leg_wake(struct sy_leg *leg, int64_t now_ns)
{
    if (leg->bond != NULL) {
        sy_bond_turn(leg->bond, now_ns);
    }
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

/* Through a proxy, TCP knows only the way to that. The tunnel and the handshake take a round trip each. */
static enum dl_rc open_stream(struct sy_leg *leg, const struct sy_route *route, struct dl_err *err)
{
    const struct dl_endpoint *to = &route->endpoint;
    bool is_direct = route->proxy.host[0] == 0;
    enum dl_rc rc =
        connect_to(leg, is_direct ? to->host : route->proxy.host, is_direct ? to->port : route->proxy.port, err);
    int64_t connected_ns = dl_now_ns();
    struct tcp_info info = {0};
    (void)getsockopt(leg->stream.fd, IPPROTO_TCP, TCP_INFO, &info, &(socklen_t){sizeof info});
    rc = rc == DL_OK && !is_direct ? tunnel(leg, route, err) : rc;
    if (rc == DL_OK) {
        rc = wk_stream_open(&leg->stream, leg->stream.fd, to->tls ? route->tls : NULL, to->host, &route->server, err);
    }
    rc = rc == DL_OK ? shake_hands(leg, err) : rc;
    if (rc == DL_OK) {
        dl_socket_shorten_queue(leg->stream.fd);
        leg->round_trip_ns = is_direct ? 1000 * (int64_t)info.tcpi_rtt : (dl_now_ns() - connected_ns) / 2;
    }
    return rc;
}

/* `header`, which may be NULL, gets the value `bond_id`. */
static enum dl_rc upgrade(struct sy_leg *leg, const struct sy_route *route, const char *key, const char *header,
                          struct dl_err *err)
{
    const struct dl_endpoint *to = &route->endpoint;
    char request[REQUEST_MAX];
    enum dl_rc rc = wk_ws_request(to->host, to->port, to->path, route->token, key, request, sizeof request, err);
    if (rc != DL_OK) {
        return rc;
    }
    dl_buf_append(&leg->out, request, strlen(request) - strlen("\r\n"));
    if (header != NULL) {
        dl_buf_printf(&leg->out, "%s: %s\r\n", header, leg->bond_id);
    }
    dl_buf_puts(&leg->out, "\r\n");
    rc = read_head(leg, err);
    return rc == DL_OK ? wk_ws_response((char *)leg->in, leg->size, true, key, &leg->parsed, err) : rc;
}

static bool is_bonded(const struct sy_leg *leg)
{
    struct dl_http_head head;
    char id[SY_BOND_ID_BYTES];
    return dl_http_parse(DL_HTTP_RESPONSE, (const char *)leg->in, leg->parsed, &head) == DL_OK &&
           dl_http_header(&head, SY_BOND_HEADER, id, sizeof id) && strcmp(id, leg->bond_id) == 0;
}

static enum dl_rc hand_over(struct sy_leg *leg, struct sy_bond *bond, struct dl_err *err)
{
    bool is_added = sy_bond_add(bond, leg->stream, leg->in + leg->parsed, leg->size - leg->parsed);
    leg->size = leg->parsed;
    return is_added ? DL_OK : dl_err_set(err, DL_ENOMEM, "no memory for another connection");
}

enum dl_rc sy_leg_dial(struct sy_leg *leg, const struct sy_route *route, const char *key, struct dl_err *err)
{
    uint8_t random[16];
    enum dl_rc rc = open_stream(leg, route, err);
    bool is_far = rc == DL_OK && leg->round_trip_ns >= FAR_NS && getrandom(random, sizeof random, 0) == sizeof random;
    if (is_far) {
        wk_ws_key(random, leg->bond_id);
    }
    rc = rc == DL_OK ? upgrade(leg, route, key, is_far ? SY_BOND_HEADER : NULL, err) : rc;
    if (rc == DL_OK && is_far && is_bonded(leg)) {
        leg->bond = sy_bond_new(true);
        rc = leg->bond != NULL ? hand_over(leg, leg->bond, err) : dl_err_set(err, DL_ENOMEM, "no memory for a bond");
        sy_leg_wake(leg, dl_now_ns());
    }
    return rc == DL_OK ? rc : dl_err_wrap(err, "connect to %s:%s", route->endpoint.host, route->endpoint.port);
}

enum dl_rc sy_leg_join(struct sy_leg *leg, const struct sy_route *route, const struct sy_leg *first, struct dl_err *err)
{
    memcpy(leg->bond_id, first->bond_id, sizeof leg->bond_id);
    enum dl_rc rc = open_stream(leg, route, err);
    rc = rc == DL_OK ? upgrade(leg, route, leg->bond_id, SY_BOND_JOIN_HEADER, err) : rc;
    if (rc != DL_OK || !is_bonded(leg)) {
        return rc != DL_OK ? rc : dl_err_set(err, DL_EPROTO, "the gateway does not know the bond");
    }
    dl_socket_wish(leg->stream.fd, IPPROTO_TCP, TCP_NOTSENT_LOWAT, MEMBER_UNSENT_BYTES);
    dl_socket_wish(first->stream.fd, IPPROTO_TCP, TCP_NOTSENT_LOWAT, MEMBER_UNSENT_BYTES);
    rc = hand_over(leg, first->bond, err);
    leg->stream = (struct wk_stream){.fd = -1};
    return rc;
}

void sy_leg_finish(struct sy_leg *leg)
{
    struct dl_err ignored;
    int fd = leg->stream.fd;
    leg->deadline_ns = dl_now_ns() + FLUSH_NS;
    struct pollfd room;
    do {
        sy_leg_wake(leg, dl_now_ns());
        (void)sy_leg_flush(leg);
        room = sy_leg_interest(leg, false);
    } while (!leg->out.failed && sy_leg_queued(leg) > 0 && await(leg, room.fd, room.events, &ignored) == DL_OK);
    if (leg->bond != NULL) {
        sy_bond_finish(leg->bond, leg->cancel_fd, dl_now_ns() + SY_BOND_FINISH_NS);
        return;
    }
    leg->deadline_ns = dl_now_ns() + CLOSE_NS;
    (void)shutdown(fd, SHUT_WR);
    while (await(leg, fd, POLLIN, &ignored) == DL_OK && recv(fd, leg->in, SY_LEG_IN_BYTES, 0) > 0) {
    }
}
