/* The thread of one connection through the relay (passage.h). Only the lane needs the shard's lock, so the threads
 * encrypt and decrypt side by side. */
#include "syncer/site/passage.h"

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
#include "common/wire/relay.h"
#include "syncer/gateway/window.h"
#include "syncer/site/widen.h"
#include "worker/link/net/session.h"
#include "worker/link/net/upgrade.h"

#define OPEN_NS (10 * DL_NS_PER_SECOND)
#define WELCOME_MS 60000 /* Only a backstop: the learner gives up sooner. */
#define TICK_MS 250
#define DOWN_QUEUE_BYTES (4u << 20) /* Above a chunk from the cache, so that a slow learner holds up no fetch. */
#define CONTROL_QUEUE_BYTES 16384
#define BLOCKED_TIMEOUTS 4 /* A sharded trainer stops reading while it applies updates. */

struct sy_passage {
    LIST_ENTRY(sy_passage) others;
    struct sy_site_shard *shard;
    struct sy_lane *lane;
    int wake_fd;
    char key[WK_WS_KEY_BYTES];
    struct wk_net_session session;
    struct sy_window window;           /* What waits in the learner's socket lies in front of its control messages. */
    int64_t now_ns, heard_ns, told_ns; /* When the syncer's bytes last came, and the learner was last sent some. */
    int64_t dialed_ns;
    bool has_moved;
    size_t sum_bytes; /* While a sum's chunk is queued, the learner is read until the queue has this size. */
    struct sy_leg learner, syncer;
    struct sy_widener widener;
    struct dl_wire_message resume;
};

static void send_message(void *context, enum sy_toward toward, struct sy_message_parts message)
{
    struct sy_passage *passage = context;
    if (toward == SY_TOWARD_SYNCER) {
        dl_backlog_add(&passage->session.backlog, message.head, message.head_bytes, message.rest, message.rest_bytes);
    }
    sy_leg_queue(toward == SY_TOWARD_SYNCER ? &passage->syncer : &passage->learner, DL_WS_BINARY, message);
}

static void lock(struct sy_passage *passage)
{
    pthread_mutex_lock(&passage->shard->lock);
    passage->shard->gather.now_ns = dl_now_ns();
}

static void unlock(struct sy_passage *passage)
{
    struct sy_site_shard *shard = passage->shard;
    if (shard->changes_told != shard->cache.changes) {
        shard->changes_told = shard->cache.changes;
        for (struct sy_passage *at = LIST_FIRST(&shard->passages); at != NULL; at = LIST_NEXT(at, others)) {
            (void)eventfd_write(at->wake_fd, 1);
        }
    }
    pthread_mutex_unlock(&shard->lock);
}

/* --- resuming the session with the syncer ------------------------------------------------------------------------- */

static enum dl_rc ask_to_resume(struct sy_passage *passage, struct dl_err *err)
{
    uint8_t bytes[DL_WIRE_HEADER_BYTES + sizeof(struct dl_wire_resume)];
    size_t size = 0;
    passage->session.state = WK_NET_SESSION_RESUMING;
    passage->resume.type = DL_WIRE_RESUME;
    passage->resume.as.resume = (struct dl_wire_resume){passage->session.id, passage->session.received};
    sy_widener_stop(&passage->widener);
    sy_leg_close(&passage->syncer);
    passage->syncer.deadline_ns = dl_now_ns() + OPEN_NS;
    enum dl_rc rc = sy_leg_dial(&passage->syncer, &passage->shard->route, passage->key, err);
    rc = rc == DL_OK ? dl_wire_encode(&passage->resume, bytes, sizeof bytes, &size, err) : rc;
    if (rc == DL_OK) {
        sy_leg_queue(&passage->syncer, DL_WS_BINARY, (struct sy_message_parts){.head = bytes, .head_bytes = size});
    }
    passage->heard_ns = passage->dialed_ns = dl_now_ns();
    passage->has_moved = true;
    return rc;
}

static enum dl_rc on_resume(struct sy_passage *passage, const uint8_t *message, size_t size, struct dl_err *err)
{
    struct dl_wire_header header;
    if (size < DL_WIRE_HEADER_BYTES || dl_wire_header_decode(message, &header, err) != DL_OK ||
        header.type != DL_WIRE_RESUME) {
        return dl_err_set(err, DL_EPROTO, "the syncer does not answer RESUME");
    }
    const uint8_t *payload = message + DL_WIRE_HEADER_BYTES;
    enum dl_rc rc = dl_wire_verify(message, payload, size - DL_WIRE_HEADER_BYTES, err);
    rc = rc == DL_OK ? dl_wire_decode(header.type, payload, header.payload_bytes, &passage->resume, err) : rc;
    rc = rc == DL_OK ? wk_net_session_on_resume(&passage->session, &passage->resume.as.resume, err) : rc;
    struct sy_message_parts again = {0};
    while (rc == DL_OK && (again.head = dl_backlog_next(&passage->session.backlog, &again.head_bytes)) != NULL) {
        sy_leg_queue(&passage->syncer, DL_WS_BINARY, again);
    }
    return rc;
}

static bool is_resuming(const struct sy_passage *passage)
{
    return passage->session.state == WK_NET_SESSION_RESUMING;
}

/* --- forwarding --------------------------------------------------------------------------------------------------- */

static enum dl_rc on_message(struct sy_passage *passage, enum sy_toward toward, const struct dl_buf *message,
                             struct dl_err *err)
{
    const uint8_t *bytes = (const uint8_t *)message->data;
    if (is_resuming(passage)) {
        return on_resume(passage, bytes, message->size, err);
    }
    passage->session.received += toward == SY_TOWARD_LEARNER;
    lock(passage);
    enum dl_rc rc = sy_lane_receive(passage->lane, toward, bytes, message->size, err);
    unlock(passage);
    if (passage->session.state == WK_NET_SESSION_NONE) {
        wk_net_session_on_welcome(&passage->session, sy_lane_terms(passage->lane).session);
    }
    return rc;
}

/* Takes at most one message or control frame from the other side. DL_ENET: that side has ended. */
static enum dl_rc forward(struct sy_passage *passage, enum sy_toward toward, struct dl_err *err)
{
    bool is_down = toward == SY_TOWARD_LEARNER;
    struct sy_leg *from = is_down ? &passage->syncer : &passage->learner;
    enum dl_ws_event event;
    uint64_t bytes = 0;
    enum dl_rc rc = sy_leg_read(from, &event, &bytes, err);
    passage->heard_ns = is_down && bytes > 0 ? passage->now_ns : passage->heard_ns;
    passage->window.bytes += is_down ? 0 : bytes;
    if (rc == DL_ENET && is_down && wk_net_session_on_cut(&passage->session)) {
        return ask_to_resume(passage, err);
    }
    if (rc != DL_OK) {
        return rc == DL_AGAIN ? DL_OK : rc;
    }
    passage->has_moved = true;
    if (event == DL_WS_EVENT_END) {
        rc = on_message(passage, toward, &from->message, err);
        dl_buf_clear(&from->message);
        return rc;
    }
    enum dl_ws_opcode opcode = (enum dl_ws_opcode)from->parser.opcode;
    sy_leg_queue(is_down ? &passage->learner : &passage->syncer, opcode,
                 (struct sy_message_parts){.head = from->parser.control, .head_bytes = from->parser.control_bytes});
    return opcode == DL_WS_CLOSE ? dl_err_set(err, DL_ENET, "the connection was closed") : DL_OK;
}

/* A sum's chunk does not hold the learner up, or its next push would miss the others'. */
static bool takes_from_learner(const struct sy_passage *passage)
{
    return sy_leg_queued(&passage->syncer) <= passage->sum_bytes && !is_resuming(passage) &&
           !sy_lane_is_parting(passage->lane);
}

static bool takes_from_syncer(const struct sy_passage *passage)
{
    return sy_leg_queued(&passage->learner) < DOWN_QUEUE_BYTES;
}

static enum dl_rc turn_lane(struct sy_passage *passage, struct dl_err *err)
{
    bool has_room = sy_leg_queued(&passage->syncer) == 0;
    lock(passage);
    enum dl_rc rc = sy_lane_turn(passage->lane, sy_leg_queued(&passage->learner) == 0, err);
    passage->has_moved |= rc == DL_OK;
    rc = rc == DL_OK || rc == DL_AGAIN ? sy_lane_turn_up(passage->lane, has_room, err) : rc;
    passage->has_moved |= rc == DL_OK;
    unlock(passage);
    if (has_room) {
        passage->sum_bytes = rc == DL_OK ? sy_leg_queued(&passage->syncer) + CONTROL_QUEUE_BYTES : 0;
    }
    return rc == DL_AGAIN ? DL_OK : rc;
}

/* A learner counts every byte as a sign of life, and allows for TCP's recovery from loss. It sees neither part of a
 * message nor the long link here, so it is sent pongs for them. */
static enum dl_rc watch(struct sy_passage *passage, struct dl_err *err)
{
    if (passage->now_ns - passage->told_ns < TICK_MS * DL_NS_PER_MS) {
        return DL_OK;
    }
    int64_t alive_ns = passage->heard_ns + dl_socket_recovery_ns(passage->syncer.stream.fd);
    if (alive_ns > passage->told_ns && sy_leg_queued(&passage->learner) == 0) {
        sy_leg_queue(&passage->learner, DL_WS_PONG, (struct sy_message_parts){0});
    }
    uint32_t timeout_ms = sy_lane_terms(passage->lane).timeout_ms;
    int64_t limit_ns = (timeout_ms != 0 ? timeout_ms : WELCOME_MS) * DL_NS_PER_MS;
    limit_ns *= takes_from_syncer(passage) ? 1 : BLOCKED_TIMEOUTS;
    return passage->now_ns - alive_ns < limit_ns ? DL_OK : dl_err_set(err, DL_ENET, "the connection stands still");
}

/* False: the relay is stopping. */
static bool await_work(struct sy_passage *passage)
{
    eventfd_t count;
    struct pollfd fds[] = {{.fd = passage->learner.cancel_fd, .events = POLLIN},
                           {.fd = passage->wake_fd, .events = POLLIN},
                           sy_leg_interest(&passage->learner, takes_from_learner(passage)),
                           sy_leg_interest(&passage->syncer, takes_from_syncer(passage))};
    (void)poll(fds, DL_COUNT_OF(fds), passage->has_moved ? 0 : TICK_MS);
    if (fds[1].revents != 0) {
        (void)eventfd_read(passage->wake_fd, &count);
    }
    return fds[0].revents == 0;
}

static enum dl_rc turn(struct sy_passage *passage, struct dl_err *err)
{
    int64_t now_ns = dl_now_ns();
    passage->window.behind_ns += takes_from_learner(passage) ? 0 : now_ns - passage->now_ns;
    passage->now_ns = now_ns;
    passage->has_moved = false;
    sy_leg_wake(&passage->syncer, now_ns);
    sy_widener_turn(&passage->widener, &passage->syncer, &passage->shard->route,
                    (struct sy_link_reading){
                        .now_ns = now_ns, .dialed_ns = passage->dialed_ns, .is_resumable = passage->session.id != 0});
    sy_window_adjust(&passage->window, passage->learner.stream.fd, now_ns);
    enum dl_rc rc = takes_from_learner(passage) ? forward(passage, SY_TOWARD_SYNCER, err) : DL_OK;
    rc = rc == DL_OK && takes_from_syncer(passage) ? forward(passage, SY_TOWARD_LEARNER, err) : rc;
    rc = rc == DL_OK && !is_resuming(passage) ? turn_lane(passage, err) : rc;
    rc = rc == DL_OK ? watch(passage, err) : rc;
    if (passage->learner.out.failed || passage->syncer.out.failed) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the messages that wait");
    }
    passage->has_moved |= sy_leg_flush(&passage->syncer);
    if (sy_leg_flush(&passage->learner)) {
        passage->has_moved = true;
        passage->told_ns = now_ns;
    }
    return rc;
}

static enum dl_rc pump(struct sy_passage *passage, struct dl_err *err)
{
    struct sy_site_shard *shard = passage->shard;
    passage->now_ns = passage->heard_ns = passage->told_ns = passage->dialed_ns = dl_now_ns();
    sy_window_init(&passage->window, passage->learner.stream.fd, passage->now_ns);
    lock(passage);
    LIST_INSERT_HEAD(&shard->passages, passage, others);
    unlock(passage);
    enum dl_rc rc;
    while ((rc = turn(passage, err)) == DL_OK && await_work(passage)) {
    }
    lock(passage);
    LIST_REMOVE(passage, others);
    sy_lane_free(dl_take(passage->lane));
    unlock(passage);
    return rc;
}

/* --- opening ------------------------------------------------------------------------------------------------------ */

/* Returns the shard that the learner asks for, or NULL. Only learners of the relay's own invitation are served. */
static struct sy_site_shard *route(const struct sy_site *site, struct sy_passage *passage)
{
    struct dl_http_head head;
    char shown[sizeof "Bearer " + DL_SECRET_BYTES_MAX] = "", expected[sizeof shown] = "", target[64];
    snprintf(expected, sizeof expected, "Bearer %s", site->token);
    if (dl_http_parse(DL_HTTP_REQUEST, (char *)passage->learner.in, passage->learner.parsed, &head) != DL_OK ||
        !dl_http_header(&head, "Sec-WebSocket-Key", passage->key, sizeof passage->key) ||
        !dl_http_header(&head, "Authorization", shown, sizeof shown) ||
        CRYPTO_memcmp(shown, expected, strlen(expected) + 1) != 0) {
        return NULL;
    }
    for (uint32_t i = 0; i < site->shard_count; i++) {
        size_t length = (size_t)snprintf(target, sizeof target, "/shards/%u" WK_WS_PATH, i);
        if (head.target_bytes == length && memcmp(head.target, target, length) == 0) {
            return &site->shards[i];
        }
    }
    return NULL;
}

/* The syncer was asked with the learner's key, so its answer is valid for the learner. */
static void accept_upgrade(struct sy_passage *passage)
{
    struct dl_address source;
    dl_buf_append(&passage->learner.out, passage->syncer.in, passage->syncer.parsed - strlen("\r\n"));
    if (dl_address_of_socket(passage->syncer.stream.fd, &source)) {
        dl_buf_printf(&passage->learner.out, DL_RELAY_SOURCE_HEADER ": %s\r\n", source.host);
    }
    dl_buf_puts(&passage->learner.out, "\r\n");
}

static enum dl_rc serve(const struct sy_site *site, struct sy_passage *passage, int fd, struct dl_err *err)
{
    passage->learner.deadline_ns = passage->syncer.deadline_ns = dl_now_ns() + OPEN_NS;
    if (sy_leg_accept(&passage->learner, fd, site->tls, err) != DL_OK) {
        return DL_OK; /* Learners probe the port in this way. */
    }
    passage->shard = route(site, passage);
    if (passage->shard == NULL || sy_leg_dial(&passage->syncer, &passage->shard->route, passage->key, err) != DL_OK) {
        return DL_OK;
    }
    passage->wake_fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    passage->lane = passage->wake_fd >= 0 ? sy_lane_new(&passage->shard->gather, send_message, passage) : NULL;
    if (passage->lane == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory or file descriptor for another connection");
    }
    accept_upgrade(passage);
    enum dl_rc rc = pump(passage, err);
    sy_leg_finish(&passage->learner);
    sy_leg_finish(&passage->syncer);
    return rc == DL_EPROTO || rc == DL_ECORRUPT || rc == DL_ENOMEM ? rc : DL_OK;
}

enum dl_rc sy_passage_run(const struct sy_site *site, int fd, struct dl_err *err)
{
    DL_AUTO_FREE struct sy_passage *passage = calloc(1, sizeof *passage);
    if (passage == NULL) {
        close(fd);
        return dl_err_set(err, DL_ENOMEM, "no memory for another connection");
    }
    passage->wake_fd = -1;
    sy_leg_init(&passage->learner, SY_TOWARD_LEARNER, site->cancel_fd);
    sy_leg_init(&passage->syncer, SY_TOWARD_SYNCER, site->cancel_fd);
    enum dl_rc rc = serve(site, passage, fd, err);
    sy_leg_close(&passage->learner);
    sy_widener_stop(&passage->widener);
    sy_leg_close(&passage->syncer);
    wk_net_session_end(&passage->session);
    dl_cleanup_fd(&passage->wake_fd);
    return rc;
}
