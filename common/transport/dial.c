/* Opens a stream step by step (see dial.h). */
#include "common/transport/dial.h"

#include <errno.h>
#include <netinet/tcp.h>
#include <string.h>

#include "common/clock.h"
#include "common/mem.h"

#define HEAD_MAX 16384

static bool is_direct(const struct dl_dial *dial)
{
    return dial->proxy == NULL || dial->proxy->host[0] == 0;
}

#define NEXT_HOP(dial, part) (is_direct(dial) ? (dial)->part : (dial)->proxy->part)

enum dl_rc dl_dial_next_address(struct dl_dial *dial, struct dl_err *err)
{
    dl_stream_close(dial->stream);
    dial->state = DL_DIAL_CONNECTING;
    dial->attempts++;
    return dl_stream_connect(dial->stream, &dial->next_address, NEXT_HOP(dial, host), NEXT_HOP(dial, port), err);
}

static enum dl_rc on_resolved(struct dl_dial *dial, struct dl_err *err)
{
    dl_resolve_free(dl_take(dial->resolve));
    dial->next_address = dial->addresses;
    dl_err_set(err, DL_ENET, "no address to connect to");
    return dl_dial_next_address(dial, err);
}

static enum dl_rc secure(struct dl_dial *dial, struct dl_err *err)
{
    dial->state = DL_DIAL_SECURING;
    return dl_stream_open(dial->stream, dial->stream->fd, dial->tls, dial->host, dial->server, err);
}

static enum dl_rc on_answer(struct dl_dial *dial, struct dl_err *err)
{
    struct tcp_info info = {0};
    if (dl_stream_connected(dial->stream, NEXT_HOP(dial, host), NEXT_HOP(dial, port), err) != DL_OK) {
        return dl_dial_next_address(dial, err);
    }
    if (is_direct(dial)) {
        (void)getsockopt(dial->stream->fd, IPPROTO_TCP, TCP_INFO, &info, &(socklen_t){sizeof info});
        dial->round_trip_ns = 1000 * (int64_t)info.tcpi_rtt;
        return secure(dial, err);
    }
    dial->state = DL_DIAL_ASKING;
    dial->connected_ns = dl_now_ns();
    dial->done = 0;
    dial->head = dial->head != NULL ? dial->head : malloc(HEAD_MAX);
    return dial->head != NULL ? dl_proxy_request(dial->proxy, dial->host, dial->port, dial->head, HEAD_MAX, err)
                              : dl_err_set(err, DL_ENOMEM, "no memory for a request to the proxy");
}

static enum dl_rc ask_proxy(struct dl_dial *dial, struct dl_err *err)
{
    size_t sent = 0, left = strlen(dial->head + dial->done);
    enum dl_rc rc = dl_stream_write(dial->stream, (uint8_t *)dial->head + dial->done, left, &sent, err);
    if (rc == DL_OK) {
        dial->done = sent == left ? 0 : dial->done + sent;
        dial->state = sent == left ? DL_DIAL_TUNNELING : DL_DIAL_ASKING;
    }
    return rc;
}

/* Nothing follows the answer, since the client speaks first. */
static enum dl_rc read_proxy(struct dl_dial *dial, struct dl_err *err)
{
    size_t got = 0;
    enum dl_rc rc =
        dl_stream_read(dial->stream, NULL, 0, (uint8_t *)dial->head + dial->done, HEAD_MAX - dial->done, &got, err);
    if (rc == DL_OK) {
        dial->done += got;
        rc = dl_proxy_answer(dial->proxy, dial->head, dial->done, err);
        rc = rc == DL_AGAIN && dial->done == HEAD_MAX ? dl_err_set(err, DL_ENET, "the answer is too long") : rc;
    }
    if (rc != DL_OK && rc != DL_AGAIN) {
        dl_err_wrap(err, "connect to %s:%s through proxy %s:%s", dial->host, dial->port, dial->proxy->host,
                    dial->proxy->port);
    }
    return rc == DL_OK ? secure(dial, err) : rc;
}

/* DL_OK: the current state's work has got further. */
static enum dl_rc advance(struct dl_dial *dial, struct dl_err *err)
{
    struct pollfd awaited = dl_dial_interest(dial);
    enum dl_rc rc;
    switch (dial->state) {
    case DL_DIAL_NEW:
        dial->state = DL_DIAL_RESOLVING;
        return dl_resolve_start(NEXT_HOP(dial, host), NEXT_HOP(dial, port), &dial->resolve, &dial->resolve_fd, err);
    case DL_DIAL_RESOLVING:
        rc = dl_resolve_take(dial->resolve, &dial->addresses, err);
        return rc == DL_OK ? on_resolved(dial, err) : rc;
    case DL_DIAL_CONNECTING: return poll(&awaited, 1, 0) > 0 ? on_answer(dial, err) : DL_AGAIN;
    case DL_DIAL_ASKING: return ask_proxy(dial, err);
    case DL_DIAL_TUNNELING: return read_proxy(dial, err);
    case DL_DIAL_SECURING: break;
    }
    return dl_stream_handshake(dial->stream, err);
}

enum dl_rc dl_dial_step(struct dl_dial *dial, struct dl_err *err)
{
    enum dl_rc rc = DL_OK;
    for (bool is_last = false; rc == DL_OK && !is_last;) {
        is_last = dial->state == DL_DIAL_SECURING;
        rc = advance(dial, err);
        if (rc == DL_ENET && dial->next_address != NULL) {
            rc = dl_dial_next_address(dial, err);
            is_last = false;
        }
    }
    if (rc == DL_OK && !is_direct(dial)) { /* The tunnel and the handshake have taken a round trip each. */
        dial->round_trip_ns = (dl_now_ns() - dial->connected_ns) / 2;
    }
    if (rc != DL_AGAIN && !(rc == DL_OK && dial->keeps_addresses)) {
        dl_dial_release(dial);
    }
    return rc;
}

struct pollfd dl_dial_interest(const struct dl_dial *dial)
{
    bool writes = dial->state == DL_DIAL_CONNECTING || dial->state == DL_DIAL_ASKING || dial->stream->wants_write;
    return (struct pollfd){.fd = dial->state == DL_DIAL_RESOLVING ? dial->resolve_fd : dial->stream->fd,
                           .events = writes ? POLLOUT : POLLIN};
}

void dl_dial_release(struct dl_dial *dial)
{
    dl_resolve_free(dl_take(dial->resolve));
    free(dl_take(dial->head));
    if (dial->addresses != NULL) {
        freeaddrinfo(dl_take(dial->addresses));
    }
    dial->next_address = NULL;
}

enum dl_rc dl_dial_wait(struct dl_dial *dial, int64_t deadline_ns, int cancel_fd, struct dl_err *err)
{
    enum dl_rc rc = DL_OK;
    while (rc == DL_OK && (rc = dl_dial_step(dial, err)) == DL_AGAIN) {
        bool has_more = dial->next_address != NULL;
        int64_t left_ms = (deadline_ns - dl_now_ns()) / DL_NS_PER_MS / (has_more ? 2 : 1);
        struct pollfd fds[] = {dl_dial_interest(dial), {.fd = cancel_fd, .events = POLLIN}};
        int ready = left_ms > 0 ? poll(fds, DL_COUNT_OF(fds), (int)left_ms) : 0;
        bool goes_on = (ready > 0 && fds[1].revents == 0) || (ready < 0 && errno == EINTR);
        rc = goes_on ? DL_OK : dl_err_set(err, DL_ETIMEOUT, "no answer in time");
        rc = !goes_on && has_more ? dl_dial_next_address(dial, err) : rc;
    }
    dl_dial_release(dial);
    return rc;
}
