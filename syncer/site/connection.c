/* The thread of one connection through the relay (connection.h). Only the forwarder needs the shard's lock, so the
 * threads encrypt and decrypt side by side. */
#include "syncer/site/connection.h"

#include <openssl/crypto.h>
#include <poll.h>
#include <string.h>
#include <sys/eventfd.h>

#include "common/auth/credential.h"
#include "common/clock.h"
#include "common/mem.h"
#include "common/net/http.h"
#include "common/net/listen.h"
#include "common/net/socket.h"
#include "common/transport/session.h"
#include "common/transport/upgrade.h"
#include "common/wire/relay.h"
#include "syncer/gateway/window.h"
#include "syncer/site/dialer.h"

#define OPEN_NS (10 * DL_NS_PER_SECOND)
#define WELCOME_MS 60000 /* Only a backstop: the learner gives up sooner. */
#define TICK_MS 250
#define DOWN_QUEUE_BYTES (4u << 20) /* Above a chunk from the cache, so that a slow learner holds up no fetch. */
#define CONTROL_QUEUE_BYTES 16384
#define BLOCKED_TIMEOUTS 4 /* A sharded trainer stops reading while it applies updates. */

struct sy_site_connection {
    LIST_ENTRY(sy_site_connection) others;
    struct sy_site_shard *shard;
    struct sy_forwarder *forwarder;
    struct sy_upstream *upstream; /* NULL: the connection cannot be passed on. */
    uint64_t choice;              /* That of sy_upstream_choose; 0: `syncer` leads to the job. */
    struct sy_route upstream_route;
    int wake_fd;
    char key[DL_WS_KEY_BYTES];
    struct dl_net_session session;
    struct sy_window window;           /* What waits in the learner's socket lies in front of its control messages. */
    int64_t now_ns, heard_ns, told_ns; /* When the syncer's bytes last came, and the learner was last sent some. */
    int64_t dialed_ns;
    bool has_moved;
    size_t sum_bytes; /* While a sum's chunk is queued, the learner is read until the queue has this size. */
    struct sy_websocket learner, syncer;
    struct sy_bond_dialer dialer;
    struct dl_wire_message resume;
};

static void send_message(void *context, enum sy_toward toward, struct sy_message_parts message)
{
    struct sy_site_connection *conn = context;
    if (toward == SY_TOWARD_SYNCER) {
        dl_backlog_add(&conn->session.backlog, message.head, message.head_bytes, message.rest, message.rest_bytes);
    }
    sy_websocket_queue(toward == SY_TOWARD_SYNCER ? &conn->syncer : &conn->learner, DL_WS_BINARY, message);
}

static void lock(struct sy_site_connection *conn)
{
    pthread_mutex_lock(&conn->shard->lock);
    conn->shard->gather.now_ns = dl_now_ns();
}

static void unlock(struct sy_site_connection *conn)
{
    struct sy_site_shard *shard = conn->shard;
    if (shard->changes_told != shard->cache.changes) {
        shard->changes_told = shard->cache.changes;
        for (struct sy_site_connection *at = LIST_FIRST(&shard->connections); at != NULL; at = LIST_NEXT(at, others)) {
            (void)eventfd_write(at->wake_fd, 1);
        }
    }
    pthread_mutex_unlock(&shard->lock);
}

/* --- resuming the session with the syncer ------------------------------------------------------------------------- */

static enum dl_rc ask_to_resume(struct sy_site_connection *conn, struct dl_err *err)
{
    uint8_t bytes[DL_WIRE_HEADER_BYTES + sizeof(struct dl_wire_resume)];
    size_t size = 0;
    conn->session.state = DL_NET_SESSION_RESUMING;
    conn->resume.type = DL_WIRE_RESUME;
    conn->resume.as.resume = (struct dl_wire_resume){conn->session.id, conn->session.received};
    sy_bond_dialer_stop(&conn->dialer);
    sy_websocket_close(&conn->syncer);
    conn->syncer.deadline_ns = dl_now_ns() + OPEN_NS;
    enum dl_rc rc = sy_websocket_dial(&conn->syncer, &conn->shard->route, conn->key, err);
    rc = rc == DL_OK ? dl_wire_encode(&conn->resume, bytes, sizeof bytes, &size, err) : rc;
    if (rc == DL_OK) {
        sy_websocket_queue(&conn->syncer, DL_WS_BINARY, (struct sy_message_parts){.head = bytes, .head_bytes = size});
    }
    conn->heard_ns = conn->dialed_ns = dl_now_ns();
    conn->has_moved = true;
    return rc;
}

static enum dl_rc on_resume(struct sy_site_connection *conn, const uint8_t *message, size_t size, struct dl_err *err)
{
    struct dl_wire_header header;
    if (size < DL_WIRE_HEADER_BYTES || dl_wire_header_decode(message, &header, err) != DL_OK ||
        header.type != DL_WIRE_RESUME) {
        return dl_err_set(err, DL_EPROTO, "the syncer does not answer RESUME");
    }
    const uint8_t *payload = message + DL_WIRE_HEADER_BYTES;
    enum dl_rc rc = dl_wire_verify(message, payload, size - DL_WIRE_HEADER_BYTES, err);
    rc = rc == DL_OK ? dl_wire_decode(header.type, payload, header.payload_bytes, &conn->resume, err) : rc;
    rc = rc == DL_OK ? dl_net_session_on_resume(&conn->session, &conn->resume.as.resume, err) : rc;
    struct sy_message_parts again = {0};
    while (rc == DL_OK && (again.head = dl_backlog_next(&conn->session.backlog, &again.head_bytes)) != NULL) {
        sy_websocket_queue(&conn->syncer, DL_WS_BINARY, again);
    }
    return rc;
}

static bool is_resuming(const struct sy_site_connection *conn)
{
    return conn->session.state == DL_NET_SESSION_RESUMING;
}

/* --- forwarding --------------------------------------------------------------------------------------------------- */

static enum dl_rc on_message(struct sy_site_connection *conn, enum sy_toward toward, const struct dl_buf *message,
                             struct dl_err *err)
{
    const uint8_t *bytes = (const uint8_t *)message->data;
    if (is_resuming(conn)) {
        return on_resume(conn, bytes, message->size, err);
    }
    conn->session.received += toward == SY_TOWARD_LEARNER;
    lock(conn);
    enum dl_rc rc = sy_forwarder_receive(conn->forwarder, toward, bytes, message->size, err);
    unlock(conn);
    if (conn->session.state == DL_NET_SESSION_NONE) {
        dl_net_session_on_welcome(&conn->session, sy_forwarder_terms(conn->forwarder).session);
    }
    return rc;
}

/* Takes at most one message or control frame from the other side. DL_ENET: that side has ended. */
static enum dl_rc forward(struct sy_site_connection *conn, enum sy_toward toward, struct dl_err *err)
{
    bool is_down = toward == SY_TOWARD_LEARNER;
    struct sy_websocket *from = is_down ? &conn->syncer : &conn->learner;
    enum dl_ws_event event;
    uint64_t bytes = 0;
    enum dl_rc rc = sy_websocket_read(from, &event, &bytes, err);
    conn->heard_ns = is_down && bytes > 0 ? conn->now_ns : conn->heard_ns;
    conn->window.bytes += is_down ? 0 : bytes;
    if (rc == DL_ENET && is_down && dl_net_session_on_cut(&conn->session)) {
        return ask_to_resume(conn, err);
    }
    if (rc != DL_OK) {
        return rc == DL_AGAIN ? DL_OK : rc;
    }
    conn->has_moved = true;
    if (event == DL_WS_EVENT_END) {
        rc = on_message(conn, toward, &from->message, err);
        dl_buf_clear(&from->message);
        return rc;
    }
    enum dl_ws_opcode opcode = (enum dl_ws_opcode)from->parser.opcode;
    sy_websocket_queue(
        is_down ? &conn->learner : &conn->syncer, opcode,
        (struct sy_message_parts){.head = from->parser.control, .head_bytes = from->parser.control_bytes});
    return opcode == DL_WS_CLOSE ? dl_err_set(err, DL_ENET, "the connection was closed") : DL_OK;
}

/* A sum's chunk does not hold the learner up, or its next push would miss the others'. */
static bool takes_from_learner(const struct sy_site_connection *conn)
{
    return sy_websocket_queued(&conn->syncer) <= conn->sum_bytes && !is_resuming(conn) &&
           !sy_forwarder_is_parting(conn->forwarder);
}

static bool takes_from_syncer(const struct sy_site_connection *conn)
{
    return sy_websocket_queued(&conn->learner) < DOWN_QUEUE_BYTES;
}

static enum dl_rc turn_forwarder(struct sy_site_connection *conn, struct dl_err *err)
{
    bool has_room = sy_websocket_queued(&conn->syncer) == 0;
    lock(conn);
    enum dl_rc rc = sy_forwarder_turn(conn->forwarder, sy_websocket_queued(&conn->learner) == 0, err);
    conn->has_moved |= rc == DL_OK;
    rc = rc == DL_OK || rc == DL_AGAIN ? sy_forwarder_turn_up(conn->forwarder, has_room, err) : rc;
    conn->has_moved |= rc == DL_OK;
    unlock(conn);
    if (has_room) {
        conn->sum_bytes = rc == DL_OK ? sy_websocket_queued(&conn->syncer) + CONTROL_QUEUE_BYTES : 0;
    }
    return rc == DL_AGAIN ? DL_OK : rc;
}

/* A learner counts every byte as a sign of life, and allows for TCP's recovery from loss. It sees neither part of a
 * message nor the long link here, so it is sent pongs for them. */
static enum dl_rc watch(struct sy_site_connection *conn, struct dl_err *err)
{
    if (conn->now_ns - conn->told_ns < TICK_MS * DL_NS_PER_MS) {
        return DL_OK;
    }
    int64_t alive_ns = conn->heard_ns + dl_socket_recovery_ns(conn->syncer.stream.fd);
    if (alive_ns > conn->told_ns && sy_websocket_queued(&conn->learner) == 0) {
        sy_websocket_queue(&conn->learner, DL_WS_PONG, (struct sy_message_parts){0});
    }
    uint32_t timeout_ms = sy_forwarder_terms(conn->forwarder).timeout_ms;
    int64_t limit_ns = (timeout_ms != 0 ? timeout_ms : WELCOME_MS) * DL_NS_PER_MS;
    limit_ns *= takes_from_syncer(conn) ? 1 : BLOCKED_TIMEOUTS;
    return conn->now_ns - alive_ns < limit_ns ? DL_OK : dl_err_set(err, DL_ENET, "the connection stands still");
}

/* False: the relay is stopping. */
static bool await_work(struct sy_site_connection *conn)
{
    eventfd_t count;
    struct pollfd fds[] = {{.fd = conn->learner.cancel_fd, .events = POLLIN},
                           {.fd = conn->wake_fd, .events = POLLIN},
                           sy_websocket_interest(&conn->learner, takes_from_learner(conn)),
                           sy_websocket_interest(&conn->syncer, takes_from_syncer(conn))};
    (void)poll(fds, DL_COUNT_OF(fds), conn->has_moved ? 0 : TICK_MS);
    if (fds[1].revents != 0) {
        (void)eventfd_read(conn->wake_fd, &count);
    }
    return fds[0].revents == 0;
}

static enum dl_rc turn(struct sy_site_connection *conn, struct dl_err *err)
{
    if (conn->upstream != NULL && sy_upstream_has_moved(conn->upstream, conn->choice)) {
        return dl_err_set(err, DL_EGONE, "the site's relay has moved");
    }
    int64_t now_ns = dl_now_ns();
    conn->window.behind_ns += takes_from_learner(conn) ? 0 : now_ns - conn->now_ns;
    conn->now_ns = now_ns;
    conn->has_moved = false;
    sy_websocket_wake(&conn->syncer, now_ns);
    sy_bond_dialer_turn(&conn->dialer, &conn->syncer, &conn->shard->route,
                        (struct sy_link_reading){
                            .now_ns = now_ns, .dialed_ns = conn->dialed_ns, .is_resumable = conn->session.id != 0});
    sy_window_adjust(&conn->window, conn->learner.stream.fd, now_ns);
    enum dl_rc rc = takes_from_learner(conn) ? forward(conn, SY_TOWARD_SYNCER, err) : DL_OK;
    rc = rc == DL_OK && takes_from_syncer(conn) ? forward(conn, SY_TOWARD_LEARNER, err) : rc;
    rc = rc == DL_OK && !is_resuming(conn) ? turn_forwarder(conn, err) : rc;
    rc = rc == DL_OK ? watch(conn, err) : rc;
    if (conn->learner.out.failed || conn->syncer.out.failed) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the messages that wait");
    }
    conn->has_moved |= sy_websocket_flush(&conn->syncer);
    if (sy_websocket_flush(&conn->learner)) {
        conn->has_moved = true;
        conn->told_ns = now_ns;
    }
    return rc;
}

static enum dl_rc pump(struct sy_site_connection *conn, struct dl_err *err)
{
    struct sy_site_shard *shard = conn->shard;
    conn->now_ns = conn->heard_ns = conn->told_ns = conn->dialed_ns = dl_now_ns();
    sy_window_init(&conn->window, conn->learner.stream.fd, conn->now_ns);
    lock(conn);
    LIST_INSERT_HEAD(&shard->connections, conn, others);
    unlock(conn);
    enum dl_rc rc;
    while ((rc = turn(conn, err)) == DL_OK && await_work(conn)) {
    }
    lock(conn);
    LIST_REMOVE(conn, others);
    sy_forwarder_free(dl_take(conn->forwarder));
    unlock(conn);
    return rc;
}

/* --- opening ------------------------------------------------------------------------------------------------------ */

/* Returns the shard that the learner asks for, or NULL. Only learners of the relay's own invitation are served. */
static struct sy_site_shard *route(const struct sy_site *site, struct sy_site_connection *conn)
{
    struct dl_http_head head;
    char shown[sizeof "Bearer " + DL_SECRET_BYTES_MAX] = "", expected[sizeof shown] = "", target[64];
    snprintf(expected, sizeof expected, "Bearer %s", site->token);
    if (dl_http_parse(DL_HTTP_REQUEST, (char *)conn->learner.in, conn->learner.parsed, &head) != DL_OK ||
        !dl_http_header(&head, "Sec-WebSocket-Key", conn->key, sizeof conn->key) ||
        !dl_http_header(&head, "Authorization", shown, sizeof shown) ||
        CRYPTO_memcmp(shown, expected, strlen(expected) + 1) != 0) {
        return NULL;
    }
    for (uint32_t i = 0; i < site->shard_count; i++) {
        size_t length = (size_t)snprintf(target, sizeof target, "/shards/%u" DL_WS_PATH, i);
        if (head.target_bytes == length && memcmp(head.target, target, length) == 0) {
            return &site->shards[i];
        }
    }
    return NULL;
}

/* The syncer was asked with the learner's key, so its answer is valid for the learner. */
static void accept_upgrade(struct sy_site_connection *conn, bool is_relay)
{
    struct dl_address source;
    dl_buf_append(&conn->learner.out, conn->syncer.in, conn->syncer.parsed - strlen("\r\n"));
    if (!is_relay && dl_address_of_socket(conn->syncer.stream.fd, &source)) {
        dl_buf_printf(&conn->learner.out, DL_RELAY_SOURCE_HEADER ": %s\r\n", source.host);
    }
    dl_buf_puts(&conn->learner.out, "\r\n");
}

/* Another relay removes the relays' features from WELCOME, so the forwarder then lets everything pass. */
static enum dl_rc dial(const struct sy_site *site, struct sy_site_connection *conn, struct dl_err *err)
{
    uint64_t choice = conn->upstream != NULL ? sy_upstream_choose(conn->upstream, &conn->upstream_route) : 0;
    if (choice != 0) {
        struct dl_endpoint *to = &conn->upstream_route.endpoint;
        snprintf(to->path, sizeof to->path, "/shards/%u", (unsigned)(conn->shard - site->shards));
        conn->syncer.deadline_ns = dl_now_ns() + SY_UPSTREAM_OPEN_NS;
        if (sy_websocket_dial(&conn->syncer, &conn->upstream_route, conn->key, err) == DL_OK) {
            conn->choice = choice;
            return DL_OK;
        }
        sy_websocket_close(&conn->syncer);
    }
    conn->syncer.deadline_ns = dl_now_ns() + OPEN_NS;
    enum dl_rc rc = sy_websocket_dial(&conn->syncer, &conn->shard->route, conn->key, err);
    if (rc == DL_OK && choice != 0) {
        sy_upstream_on_failure(conn->upstream, choice);
    }
    return rc;
}

static enum dl_rc serve(const struct sy_site *site, struct sy_site_connection *conn, struct sy_site_client client,
                        struct dl_err *err)
{
    conn->learner.deadline_ns = dl_now_ns() + OPEN_NS;
    if (sy_websocket_accept(&conn->learner, client.fd, client.tls, err) != DL_OK) {
        return DL_OK; /* Learners probe the port in this way. */
    }
    conn->shard = route(site, conn);
    conn->upstream = conn->shard != NULL && !client.is_relay ? conn->shard->upstream : NULL;
    if (conn->shard == NULL || dial(site, conn, err) != DL_OK) {
        return DL_OK;
    }
    conn->wake_fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    conn->forwarder = conn->wake_fd >= 0 ? sy_forwarder_new(&conn->shard->gather, send_message, conn) : NULL;
    if (conn->forwarder == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory or file descriptor for another connection");
    }
    accept_upgrade(conn, client.is_relay);
    enum dl_rc rc = pump(conn, err);
    sy_websocket_finish(&conn->learner);
    sy_websocket_finish(&conn->syncer);
    return rc == DL_EPROTO || rc == DL_ECORRUPT || rc == DL_ENOMEM ? rc : DL_OK;
}

enum dl_rc sy_site_connection_run(const struct sy_site *site, struct sy_site_client client, struct dl_err *err)
{
    DL_AUTO_FREE struct sy_site_connection *conn = calloc(1, sizeof *conn);
    if (conn == NULL) {
        close(client.fd);
        return dl_err_set(err, DL_ENOMEM, "no memory for another connection");
    }
    conn->wake_fd = -1;
    sy_websocket_init(&conn->learner, SY_TOWARD_LEARNER, site->cancel_fd);
    sy_websocket_init(&conn->syncer, SY_TOWARD_SYNCER, site->cancel_fd);
    enum dl_rc rc = serve(site, conn, client, err);
    sy_websocket_close(&conn->learner);
    sy_bond_dialer_stop(&conn->dialer);
    sy_websocket_close(&conn->syncer);
    dl_net_session_end(&conn->session);
    dl_cleanup_fd(&conn->wake_fd);
    return rc;
}
