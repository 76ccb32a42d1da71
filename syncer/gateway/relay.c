/* Moves the bytes of one gateway connection. */
#include "syncer/gateway/relay.h"

#include <errno.h>
#include <fcntl.h>
#include <netdb.h>
#include <netinet/tcp.h>
#include <openssl/err.h>
#include <poll.h>
#include <pthread.h>
#include <string.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/net/socket.h"
#include "common/transport/dial.h"
#include "syncer/gateway/request.h"
#include "syncer/gateway/window.h"

#define TLS_HANDSHAKE_RECORD 0x16
/* Only a backstop, since learners and syncers time out silent connections themselves. */
#define IDLE_NS (900 * DL_NS_PER_SECOND)
#define RESPONSE_NS (60 * DL_NS_PER_SECOND)
#define FINISH_NS (5 * DL_NS_PER_SECOND)

/* Waits until a blocked call can proceed. `other` may be NULL. */
static bool await(struct sy_side *side, struct sy_side *other)
{
    struct pollfd fds[3] = {{.fd = side->cancel_fd, .events = POLLIN}, {.fd = -1}, {.fd = -1}};
    struct sy_side *sides[] = {side, other};
    for (size_t i = 0; i < DL_COUNT_OF(sides); i++) {
        if (sides[i] != NULL && sides[i]->bond != NULL) {
            fds[i + 1] = (struct pollfd){.fd = sy_bond_fd(sides[i]->bond), .events = POLLIN};
        } else if (sides[i] != NULL && sides[i]->events != 0) {
            fds[i + 1] = (struct pollfd){.fd = sides[i]->fd, .events = sides[i]->events};
            sides[i]->events = 0;
        }
    }
    int64_t left_ms = (side->deadline_ns - dl_now_ns()) / DL_NS_PER_MS;
    return left_ms > 0 && poll(fds, DL_COUNT_OF(fds), (int)left_ms) > 0 && fds[0].revents == 0;
}

/* Translates the result of a call: > 0 done, 0 blocked, < 0 ended. */
static ssize_t outcome(struct sy_side *side, ssize_t result, short event)
{
    if (result > 0) {
        return result;
    }
    bool is_blocked = result < 0 && errno == EAGAIN;
    if (side->ssl != NULL) {
        int error = SSL_get_error(side->ssl, (int)result);
        ERR_clear_error();
        is_blocked = error == SSL_ERROR_WANT_READ || error == SSL_ERROR_WANT_WRITE;
        event = error == SSL_ERROR_WANT_READ ? POLLIN : POLLOUT;
    }
    side->events = (short)(side->events | (is_blocked ? event : 0));
    return is_blocked ? 0 : -1;
}

static ssize_t outcome_of_bond(enum dl_rc rc, size_t bytes)
{
    return rc == DL_OK ? (ssize_t)bytes : rc == DL_AGAIN ? 0 : -1;
}

static ssize_t read_some(struct sy_side *side, char *into, size_t size)
{
    struct dl_err ignored;
    if (side->bond != NULL) {
        enum dl_rc rc = sy_bond_read(side->bond, (uint8_t *)into, size, &size, &ignored);
        return outcome_of_bond(rc, size);
    }
    return outcome(side, side->ssl != NULL ? SSL_read(side->ssl, into, (int)size) : recv(side->fd, into, size, 0),
                   POLLIN);
}

/* Appends what has arrived to `bytes`, up to a total of `most`. */
static void fill(struct sy_side *side, size_t most)
{
    for (ssize_t got = 1; got > 0 && side->size < most && !side->has_ended;) {
        got = read_some(side, side->bytes + side->size, most - side->size);
        side->size += got > 0 ? (size_t)got : 0;
        side->has_ended = got < 0;
    }
    side->bytes[side->size] = 0;
}

static ssize_t write_some(struct sy_side *side, const char *bytes, size_t size)
{
    struct dl_err ignored;
    if (side->bond != NULL) {
        enum dl_rc rc = sy_bond_write(side->bond, (const uint8_t *)bytes, size, &size, &ignored);
        return outcome_of_bond(rc, size);
    }
    ssize_t put =
        side->ssl != NULL ? SSL_write(side->ssl, bytes, (int)size) : send(side->fd, bytes, size, MSG_NOSIGNAL);
    return outcome(side, put, POLLOUT);
}

bool sy_side_write(struct sy_side *side, const char *bytes, size_t size)
{
    for (size_t sent = 0; sent < size;) {
        side->events = 0;
        ssize_t put = write_some(side, bytes + sent, size - sent);
        if (put < 0 || (put == 0 && !await(side, NULL))) {
            return false;
        }
        sent += (size_t)put;
    }
    return true;
}

bool sy_side_read_head(struct sy_side *side)
{
    do {
        fill(side, SY_REQUEST_HEAD_MAX);
        if (dl_http_head_bytes(side->bytes, side->size) > 0) {
            return true;
        }
    } while (!side->has_ended && side->size < SY_REQUEST_HEAD_MAX && await(side, NULL));
    return false;
}

/* --- opening and closing ------------------------------------------------------------------------------------------ */

/* Anybody can begin a handshake. Computing one at a time limits a flood to one core. */
static int accept_in_turn(SSL *ssl)
{
    static pthread_mutex_t turn = PTHREAD_MUTEX_INITIALIZER;
    pthread_mutex_lock(&turn);
    int result = SSL_accept(ssl);
    pthread_mutex_unlock(&turn);
    return result;
}

static bool shake_hands(struct sy_side *side, SSL_CTX *tls)
{
    side->ssl = SSL_new(tls);
    if (side->ssl == NULL || SSL_set_fd(side->ssl, side->fd) != 1) {
        return false;
    }
    SSL_set_mode(side->ssl, SSL_MODE_ENABLE_PARTIAL_WRITE);
    ssize_t result;
    do {
        result = outcome(side, accept_in_turn(side->ssl), POLLIN);
    } while (result == 0 && await(side, NULL));
    return result > 0;
}

bool sy_side_accept(struct sy_side *client, SSL_CTX *tls)
{
    char first = 0;
    client->events = POLLIN;
    return await(client, NULL) && recv(client->fd, &first, 1, MSG_PEEK) == 1 &&
           (first != TLS_HANDSHAKE_RECORD || shake_hands(client, tls));
}

bool sy_side_connect(struct sy_side *shard, const char *host, const char *port, SSL_CTX *tls,
                     const struct dl_expected_server *expected)
{
    struct dl_err ignored;
    struct dl_stream stream = {.fd = -1};
    struct dl_dial dial = {&stream, host, port, .tls = tls, .server = expected};
    sy_side_close(shard);
    bool is_open = dl_dial_wait(&dial, shard->deadline_ns, shard->cancel_fd, &ignored) == DL_OK;
    shard->fd = stream.fd;
    shard->ssl = stream.ssl;
    shard->has_ended = false;
    shard->size = 0;
    return is_open;
}

/* The acceptor may still shut the socket down by the old descriptor, so that stays open. */
bool sy_side_reserve(struct sy_side *client)
{
    client->spare_fd = fcntl(client->fd, F_DUPFD_CLOEXEC, 0);
    return client->spare_fd >= 0;
}

bool sy_side_hand_over(struct sy_side *client, struct sy_bond *bond)
{
    struct dl_stream stream = {.fd = client->spare_fd, .ssl = client->ssl};
    client->ssl = NULL;
    client->spare_fd = -1;
    if (stream.ssl != NULL && SSL_set_fd(stream.ssl, stream.fd) != 1) {
        dl_stream_close(&stream);
        return false;
    }
    return sy_bond_add(bond, stream, (const uint8_t *)client->bytes, 0);
}

void sy_side_finish(struct sy_side *side)
{
    if (side->bond != NULL) {
        sy_bond_finish(side->bond, side->cancel_fd, dl_now_ns() + SY_BOND_FINISH_NS);
        return;
    }
    if (side->ssl != NULL && !side->has_ended) {
        (void)SSL_shutdown(side->ssl);
        ERR_clear_error();
    }
    (void)shutdown(side->fd, SHUT_WR);
    side->deadline_ns = dl_now_ns() + FINISH_NS;
    do {
        side->events = POLLIN;
    } while (await(side, NULL) && recv(side->fd, side->bytes, SY_SIDE_BYTES, 0) > 0);
}

void sy_side_close(struct sy_side *side)
{
    SSL_free(dl_take(side->ssl));
    dl_cleanup_fd(&side->fd);
    side->fd = -1;
}

/* --- forwarding --------------------------------------------------------------------------------------------------- */

/* Returns how many bytes moved. Bytes for a broken side are dropped, so that its last words are still read. */
static size_t copy_some(struct sy_side *from, struct sy_side *to)
{
    if (from->sent == from->size) {
        from->sent = from->size = 0;
        fill(from, SY_SIDE_BYTES);
    }
    ssize_t put = from->sent < from->size ? write_some(to, from->bytes + from->sent, from->size - from->sent) : 0;
    size_t moved = put < 0 ? from->size - from->sent : (size_t)put;
    from->sent += moved;
    return moved;
}

static bool is_drained(const struct sy_side *side)
{
    return side->has_ended && side->sent == side->size;
}

static void relay_websocket(struct sy_side *client, struct sy_side *shard)
{
    client->sent = client->size; /* The request's head. */
    struct sy_window window;
    int64_t last_ns = dl_now_ns();
    sy_window_init(&window, shard->fd, last_ns);
    for (;;) {
        int64_t now_ns = dl_now_ns();
        window.behind_ns += shard->sent < shard->size ? now_ns - last_ns : 0;
        last_ns = now_ns;
        sy_window_adjust(&window, shard->fd, now_ns);
        if (client->bond != NULL) {
            sy_bond_turn(client->bond, now_ns);
        }
        client->events = shard->events = 0;
        client->deadline_ns = now_ns + IDLE_NS;
        size_t up = copy_some(client, shard), down = copy_some(shard, client);
        bool has_moved = up + down > 0;
        window.bytes += down;
        if (is_drained(client) || is_drained(shard) || (!has_moved && !await(client, shard))) {
            break;
        }
    }
    sy_side_finish(shard);
}

/* The connection ends after one response. A proxy in front could otherwise reuse it for another client's request. */
static void relay_response(struct sy_side *client, struct sy_side *shard, const struct dl_http_head *head)
{
    static const char closing[] = "\r\nConnection: close";
    uint64_t left = strlen("\r\n\r\n") + head->length;
    shard->sent = head->bytes - strlen("\r\n\r\n");
    client->deadline_ns = shard->deadline_ns = dl_now_ns() + RESPONSE_NS;
    bool is_open = sy_side_write(client, shard->bytes, shard->sent) && sy_side_write(client, closing, strlen(closing));
    while (is_open && left > 0) {
        size_t size = DL_MIN(shard->size - shard->sent, left);
        is_open = size > 0 ? sy_side_write(client, shard->bytes + shard->sent, size)
                           : !shard->has_ended && await(shard, NULL);
        left -= size;
        shard->sent = shard->size = 0;
        fill(shard, SY_SIDE_BYTES);
    }
}

void sy_relay(struct sy_side *client, struct sy_side *shard, const struct dl_http_head *head)
{
    if (head->status == DL_HTTP_SWITCHING) {
        relay_websocket(client, shard);
    } else {
        relay_response(client, shard, head);
    }
}
