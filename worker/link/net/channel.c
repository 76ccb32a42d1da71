/* Exchanges messages over one open connection to a syncer shard: does what the link asks for, and tells it what came.
 * connect.c gets it that far. */
#include "worker/link/net/channel_internal.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/net/socket.h"
#include "worker/link/core/connect.h"

#define TLS_RECORD_BYTES 16384
/* A connection counts as fast when so many bytes come at once, within FAST_NS after those before them. */
#define FAST_BYTES (32u << 10)
#define FAST_NS INT64_C(20000000)
#define FAST_TIMES 8 /* The thread waits at most for so many times what came in FAST_NS: 160 ms, within any timeout. */
#define CHUNK_HEAD_BYTES (DL_WIRE_HEADER_BYTES + DL_WIRE_CHUNK_PREFIX_BYTES)
static_assert(DL_WIRE_CONTROL_PAYLOAD_MAX >= TLS_RECORD_BYTES, "a record's data fits the send buffer");

/* Tells the trainer, and later the other network threads, that the link has changed. Call under the lock. */
static void announce(struct wk_channel *channel)
{
    channel->has_news = true;
    pthread_cond_broadcast(&channel->hub->changed);
}

/* --- ending ------------------------------------------------------------------------------------------------------ */

/* The memory of the chunk that was lent may change again. */
static void give_back(struct wk_channel *channel)
{
    struct wk_hub *hub = channel->hub;
    pthread_mutex_lock(&hub->lock);
    int32_t seed = wk_link_on_chunk_sent(hub->link, channel->now_ns, channel->shard);
    if (seed >= 0) {
        wk_store_seed_sent(hub->store, (uint32_t)seed);
    }
    announce(channel);
    pthread_mutex_unlock(&hub->lock);
}

static void close_socket(struct wk_channel *channel)
{
    if (channel->detour.is_taken && channel->state == WK_CHANNEL_OPEN) {
        wk_detour_on_break(&channel->detour, channel->now_ns);
    }
    dl_dial_release(&channel->dial);
    SSL_CTX_free(dl_take(channel->renewed_tls));
    dl_stream_close(&channel->stream);
    channel->state = WK_CHANNEL_CLOSED;
    channel->deaf = channel->more_input = channel->pong_due = false;
    channel->in_have = 0;
    wk_outbox_clear(&channel->out);
    channel->connect_by_ns = INT64_MAX;
    channel->slot = NULL;
    wk_rx_reset(&channel->rx);
    wk_detour_on_close(&channel->detour);
}

static void close_channel(struct wk_channel *channel)
{
    close_socket(channel);
    dl_net_session_end(&channel->session);
}

void wk_channel_fail(struct wk_channel *channel, const struct dl_err *err)
{
    struct wk_hub *hub = channel->hub;
    if (channel->detour.is_taken && channel->state != WK_CHANNEL_OPEN) {
        if (err->rc == DL_ETIMEOUT) {
            wk_detour_on_hang(&channel->detour, channel->now_ns);
        }
        close_socket(channel);
        wk_channel_connect_directly(channel);
        return;
    }
    if (err->rc == DL_ENET && channel->state == WK_CHANNEL_UPGRADING && channel->dial.next_address != NULL) {
        wk_channel_dial(channel, err);
        return;
    }
    if (err->rc == DL_ENET && dl_net_session_on_cut(&channel->session)) {
        bool was_lent = wk_outbox_is_lent(&channel->out);
        close_socket(channel);
        if (was_lent) {
            give_back(channel); /* The backlog has a copy. */
        }
        return;
    }
    close_channel(channel);
    pthread_mutex_lock(&hub->lock);
    if (err->rc == DL_EDENIED) {
        wk_link_on_denied(hub->link, channel->now_ns, channel->shard, err->text);
    } else {
        wk_link_on_disconnected(hub->link, channel->now_ns, channel->shard, err->text);
    }
    announce(channel);
    pthread_mutex_unlock(&hub->lock);
}

/* --- what comes in ----------------------------------------------------------------------------------------------- */

static enum dl_rc on_message(void *context, const struct dl_wire_message *message, struct dl_err *err)
{
    struct wk_channel *channel = context;
    struct wk_hub *hub = channel->hub;
    wk_detour_on_message(&channel->detour, channel->now_ns, message->type);
    if (message->type == DL_WIRE_RESUME) {
        return dl_net_session_on_resume(&channel->session, &message->as.resume, err);
    }
    if (message->type == DL_WIRE_WELCOME) {
        dl_net_session_on_welcome(&channel->session, message->as.welcome.session);
    }
    pthread_mutex_lock(&hub->lock);
    wk_link_on_message(hub->link, channel->now_ns, channel->shard, message);
    announce(channel);
    pthread_mutex_unlock(&hub->lock);
    return DL_OK;
}

static enum dl_rc on_place(void *context, uint64_t transfer, uint64_t offset, uint32_t bytes, uint8_t **data,
                           struct dl_err *err)
{
    struct wk_channel *channel = context;
    struct wk_hub *hub = channel->hub;
    struct wk_spot *spot = &channel->spot;
    pthread_mutex_lock(&hub->lock);
    enum wk_place place = wk_link_place(hub->link, channel->now_ns, channel->shard, transfer, offset, bytes, spot);
    pthread_mutex_unlock(&hub->lock);
    if (place == WK_PLACE_BROKEN) {
        return dl_err_set(err, DL_EPROTO, "a chunk was refused"); /* The link logs its own reason. */
    }
    *data = NULL;
    if (place == WK_PLACE_SKIP) {
        return DL_OK;
    }
    channel->slot = wk_store_slot(hub->store, spot->fragment, spot->slot, spot->total_bytes);
    if (channel->slot == NULL) {
        return dl_err_set(err, DL_ENOMEM, "receive fragment %u: no memory for %llu bytes", spot->fragment,
                          (unsigned long long)spot->total_bytes);
    }
    if (spot->offset == 0) {
        dl_content_begin(wk_store_content(hub->store, spot->fragment, spot->slot));
    }
    *data = channel->slot + spot->offset;
    return DL_OK;
}

/* The content's hash goes along. A chunk that is damaged ends the connection, and with it the update. */
static enum dl_rc on_chunk(void *context, struct dl_leaves *leaves, bool intact, struct dl_err *err)
{
    struct wk_channel *channel = context;
    struct wk_hub *hub = channel->hub;
    uint64_t content_hash = 0;
    pthread_mutex_lock(&hub->lock);
    bool last = wk_link_on_chunk(hub->link, channel->now_ns, channel->shard, intact, &content_hash);
    pthread_mutex_unlock(&hub->lock);
    if (!intact) {
        return dl_err_set(err, DL_ECORRUPT, "a chunk of fragment %u was damaged on the way", channel->spot.fragment);
    }
    struct dl_content *content = wk_store_content(hub->store, channel->spot.fragment, channel->spot.slot);
    if (channel->spot.has_hash) {
        dl_content_add_leaves(content, leaves);
    }
    if (last) {
        bool whole = !channel->spot.has_hash || dl_content_result(content) == content_hash;
        pthread_mutex_lock(&hub->lock);
        wk_link_on_update(hub->link, channel->now_ns, channel->shard, whole);
        announce(channel);
        pthread_mutex_unlock(&hub->lock);
    }
    return DL_OK;
}

/* --- what goes out ----------------------------------------------------------------------------------------------- */

void wk_channel_mask_key(struct wk_channel *channel, uint8_t key[4])
{
    if (channel->random_left < 4) {
        /* A key must be unpredictable to whoever chose the payload (RFC 6455, 10.3); 256 bytes never come in part. */
        ssize_t got = getrandom(channel->random, sizeof channel->random, 0);
        assert(got == (ssize_t)sizeof channel->random);
        channel->random_left = sizeof channel->random;
    }
    channel->random_left -= 4;
    memcpy(key, channel->random + channel->random_left, 4);
}

bool wk_channel_flush(struct wk_channel *channel)
{
    while (!wk_outbox_is_empty(&channel->out)) {
        struct wk_outbox_parts parts;
        size_t sent = 0;
        wk_outbox_parts(&channel->out, &parts);
        enum dl_rc rc = dl_stream_write_two(&channel->stream, parts.bytes[0], parts.sizes[0], parts.bytes[1],
                                            parts.sizes[1], &sent, &channel->deaf_err);
        if (rc == DL_AGAIN) {
            return false;
        }
        if (rc != DL_OK) {
            channel->deaf = true;
            return false;
        }
        __atomic_add_fetch(&channel->hub->bytes_sent, sent, __ATOMIC_RELAXED);
        if (wk_outbox_sent(&channel->out, sent)) {
            give_back(channel);
        }
    }
    return true;
}

static void put_control(struct wk_channel *channel, enum dl_ws_opcode opcode, const uint8_t *payload, size_t bytes)
{
    uint8_t key[4];
    wk_channel_mask_key(channel, key);
    uint8_t *at = wk_outbox_space(&channel->out);
    size_t head = dl_ws_head(opcode, bytes, key, at);
    dl_ws_mask(at + head, payload, bytes, key, 0);
    wk_outbox_put(&channel->out, head + bytes);
}

/* The message stands DL_WS_HEAD_MAX from the start of the send buffer; its frame's head goes right before it. */
static void frame_message(struct wk_channel *channel, size_t bytes)
{
    uint8_t key[4], head[DL_WS_HEAD_MAX];
    wk_channel_mask_key(channel, key);
    size_t length = dl_ws_head(DL_WS_BINARY, bytes, key, head);
    uint8_t *at = wk_outbox_space(&channel->out);
    memmove(at + length, at + DL_WS_HEAD_MAX, bytes);
    memcpy(at, head, length);
    dl_ws_mask(at + length, at + length, bytes, key, 0);
    wk_outbox_put(&channel->out, length + bytes);
}

/* A chunk is hashed where it lies and written from there: the kernel finds in the cache what the hash has read. Its
 * mask is zeros, which leaves the data as they are. Masks keep a third party, who may have chosen the payload, from
 * making an intermediary believe that it sees HTTP (RFC 6455, 10.3). What stands here is a learner's own deltas behind
 * our header, chosen by the program that sends them; messages keep keys that nobody can foresee. */
static void send_chunk(struct wk_channel *channel)
{
    static const uint8_t key[4] = {0};
    const struct wk_chunk *chunk = &channel->act.chunk;
    const uint8_t *data = wk_store_push(channel->hub->store, chunk->fragment, chunk->seed);
    if (data == NULL) {
        struct dl_err err = {.rc = DL_OK};
        dl_err_set(&err, DL_ENOMEM, "push fragment %u: no memory for its values", chunk->fragment);
        wk_channel_fail(channel, &err);
        return;
    }
    data += chunk->offset;
    size_t bytes = chunk->bytes;
    uint8_t *at = wk_outbox_space(&channel->out);
    size_t head = dl_ws_head(DL_WS_BINARY, CHUNK_HEAD_BYTES + bytes, key, at);
    dl_wire_chunk_head(chunk->transfer, chunk->offset, data, chunk->bytes, at + head);
    dl_backlog_add(&channel->session.backlog, at + head, CHUNK_HEAD_BYTES, data, bytes);
    head += CHUNK_HEAD_BYTES;
    /* With TLS what is written at once is a record of its own: the head shares it with the first of the data. */
    size_t beside = channel->stream.ssl == NULL ? 0 : DL_MIN(bytes, TLS_RECORD_BYTES - head);
    memcpy(at + head, data, beside);
    wk_outbox_put(&channel->out, head + beside);
    if (beside == bytes) {
        give_back(channel);
    } else {
        wk_outbox_lend(&channel->out, data + beside, bytes - beside);
    }
}

/* --- resuming a session ------------------------------------------------------------------------------------------ */

static enum dl_rc ask_to_resume(struct wk_channel *channel, struct dl_err *err)
{
    size_t bytes = 0;
    channel->message.type = DL_WIRE_RESUME;
    channel->message.as.resume =
        (struct dl_wire_resume){.session = channel->session.id, .received = channel->session.received};
    enum dl_rc rc = dl_wire_encode(&channel->message, wk_outbox_space(&channel->out) + DL_WS_HEAD_MAX,
                                   channel->out.capacity - DL_WS_HEAD_MAX, &bytes, err);
    if (rc == DL_OK) {
        frame_message(channel, bytes);
    }
    return rc;
}

/* Does the next step after a cut; false when that has to wait. Messages are sent again like chunks, with a zero
 * mask. */
static bool catch_up(struct wk_channel *channel)
{
    static const uint8_t key[4] = {0};
    struct dl_net_session *session = &channel->session;
    if (session->state == DL_NET_SESSION_CUT) {
        session->state = DL_NET_SESSION_RESUMING;
        wk_channel_begin_connect(channel);
        return true;
    }
    if (session->state == DL_NET_SESSION_RESUMING) {
        return false;
    }
    size_t size = 0;
    struct dl_err err;
    const uint8_t *message = dl_backlog_next(&session->backlog, &size);
    wk_outbox_put(&channel->out, dl_ws_head(DL_WS_BINARY, size, key, wk_outbox_space(&channel->out)));
    wk_outbox_lend(&channel->out, message, size);
    if (wk_outbox_keep(&channel->out, &err) != DL_OK) {
        wk_channel_fail(channel, &err);
    }
    return true;
}

bool wk_channel_has_unsent(const struct wk_channel *channel)
{
    return !wk_outbox_is_empty(&channel->out) || channel->more_output || dl_net_session_is_behind(&channel->session);
}

/* --- acts -------------------------------------------------------------------------------------------------------- */

static void say_close(struct wk_channel *channel)
{
    if (channel->state == WK_CHANNEL_OPEN && wk_outbox_is_empty(&channel->out) && !channel->deaf) {
        static const uint8_t normal[2] = {1000 >> 8, 1000 & 0xff};
        put_control(channel, DL_WS_CLOSE, normal, sizeof normal);
        (void)wk_channel_flush(channel); /* Out of politeness; nobody waits for it. */
    }
}

/* Asks the link what to do and does it; false when there is nothing. */
static bool do_act(struct wk_channel *channel)
{
    struct wk_hub *hub = channel->hub;
    size_t bytes = 0;
    enum dl_rc rc = DL_OK;
    struct dl_err err;
    pthread_mutex_lock(&hub->lock);
    if (dl_net_session_is_behind(&channel->session) && !wk_link_wants_close(hub->link, channel->shard)) {
        pthread_mutex_unlock(&hub->lock);
        return catch_up(channel);
    }
    wk_link_next_act(hub->link, channel->now_ns, channel->shard, &channel->act);
    if (channel->act.type == WK_ACT_SEND) {
        channel->has_news = true;
        /* Encoded under the lock: the message is the link's. */
        rc = dl_wire_encode(channel->act.message, wk_outbox_space(&channel->out) + DL_WS_HEAD_MAX,
                            channel->out.capacity - DL_WS_HEAD_MAX, &bytes, &err);
    } else if (channel->act.type == WK_ACT_CLOSE) {
        announce(channel); /* A wait ends with its connection. */
    }
    pthread_mutex_unlock(&hub->lock);
    switch (channel->act.type) {
    case WK_ACT_NONE: return false;
    case WK_ACT_CONNECT: wk_channel_begin_connect(channel); return true;
    case WK_ACT_CLOSE:
        say_close(channel);
        close_channel(channel);
        return true;
    case WK_ACT_SEND:
        if (rc != DL_OK) {
            wk_channel_fail(channel, &err);
        } else {
            dl_backlog_add(&channel->session.backlog, wk_outbox_space(&channel->out) + DL_WS_HEAD_MAX, bytes, NULL, 0);
            frame_message(channel, bytes);
        }
        return true;
    case WK_ACT_CHUNK: send_chunk(channel); return true;
    }
    return false;
}

/* --- reading ----------------------------------------------------------------------------------------------------- */

static enum dl_rc on_control(struct wk_channel *channel, struct dl_err *err)
{
    const struct dl_ws_parser *parser = &channel->parser;
    if (parser->opcode == DL_WS_PING) {
        /* When several pings come before an answer is out, only the last one has to be answered. */
        memcpy(channel->pong, parser->control, parser->control_bytes);
        channel->pong_bytes = parser->control_bytes;
        channel->pong_due = true;
    } else if (parser->opcode == DL_WS_CLOSE) {
        dl_net_session_end(&channel->session);
        int reason = parser->control_bytes > 2 ? (int)parser->control_bytes - 2 : 0;
        return dl_err_set(err, DL_ENET, "the syncer closed the connection (%u) %.*s", dl_ws_close_code(parser), reason,
                          (const char *)parser->control + 2);
    }
    return DL_OK;
}

static enum dl_rc feed(struct wk_channel *channel, uint8_t *bytes, size_t size, struct dl_err *err)
{
    for (;;) {
        uint8_t *data = NULL;
        size_t used = 0, data_bytes = 0;
        enum dl_rc rc = DL_OK;
        enum dl_ws_event event = dl_ws_parse(&channel->parser, bytes, size, &used, &data, &data_bytes, err);
        switch (event) {
        case DL_WS_EVENT_MORE: return DL_OK;
        case DL_WS_EVENT_DATA: rc = wk_rx_bytes(&channel->rx, data, data_bytes, err); break;
        case DL_WS_EVENT_END:
            channel->session.received += channel->session.state != DL_NET_SESSION_RESUMING;
            rc = wk_rx_end(&channel->rx, err);
            break;
        case DL_WS_EVENT_CONTROL: rc = on_control(channel, err); break;
        case DL_WS_EVENT_BROKEN: rc = DL_EPROTO; break;
        }
        if (rc != DL_OK) {
            return rc;
        }
        bytes += used;
        size -= used;
    }
}

static void heard(struct wk_channel *channel, int64_t at_ns)
{
    pthread_mutex_lock(&channel->hub->lock);
    wk_link_on_heard(channel->hub->link, at_ns, channel->shard);
    pthread_mutex_unlock(&channel->hub->lock);
}

void wk_channel_allow_recovery(struct wk_channel *channel, int64_t now_ns)
{
    int64_t recovery_ns = channel->state == WK_CHANNEL_OPEN ? dl_socket_recovery_ns(channel->stream.fd) : 0;
    if (recovery_ns > 0) {
        heard(channel, DL_MIN(now_ns, channel->read_ns + recovery_ns));
    }
}

/* Bytes that come next for certain, and have a place of their own at `*at`. */
static size_t next_placed(const struct wk_channel *channel, uint8_t **at)
{
    return (size_t)DL_MIN((uint64_t)wk_rx_direct(&channel->rx, at), dl_ws_payload_next(&channel->parser));
}

/* Inside a chunk that comes fast, the thread is woken for as much as it reads at once, not for each segment. Where
 * bytes come slowly it is woken for each of them: what has come is what tells that the syncer is there. */
static void set_alarm(struct wk_channel *channel, size_t total)
{
    uint8_t *at = NULL;
    bool is_fast = total >= FAST_BYTES && channel->now_ns - channel->read_ns < FAST_NS;
    size_t most = DL_MIN((size_t)WK_READ_BYTES, FAST_TIMES * total);
    channel->read_ns = channel->now_ns;
    dl_stream_wake_at(&channel->stream, is_fast ? DL_MIN(next_placed(channel, &at), most) : 1);
}

static void read_frames(struct wk_channel *channel)
{
    struct dl_err err;
    enum dl_rc rc = DL_OK;
    size_t total = 0;
    int64_t until_ns = dl_now_ns() + WK_TURN_NS;
    while (rc == DL_OK && total < WK_READ_BUDGET && dl_now_ns() < until_ns) {
        uint8_t *at = NULL;
        size_t direct = next_placed(channel, &at);
        size_t got = 0;
        size_t beside = direct == 0 ? WK_IN_BYTES : direct <= WK_READ_BYTES ? WK_IN_BESIDE_BYTES : 0;
        direct = DL_MIN(direct, (size_t)WK_READ_BYTES);
        rc = dl_stream_read(&channel->stream, at, direct, channel->in, beside, &got, &err);
        if (rc != DL_OK) {
            break;
        }
        total += got;
        size_t placed = DL_MIN(got, direct);
        if (placed > 0) {
            wk_rx_advance(&channel->rx, placed);
            dl_ws_skip(&channel->parser, placed);
        }
        rc = feed(channel, channel->in, got - placed, &err);
        if (rc == DL_OK && channel->stream.ssl == NULL && got < direct + beside) {
            rc = DL_AGAIN; /* This was all: there is no need for another call to be told so. */
        }
    }
    if (total > 0) {
        __atomic_add_fetch(&channel->hub->bytes_received, total, __ATOMIC_RELAXED);
        heard(channel, channel->now_ns);
        set_alarm(channel, total);
    }
    channel->more_input = rc == DL_OK;
    if (rc != DL_OK && rc != DL_AGAIN) {
        wk_channel_fail(channel, &err);
    }
}

static void note_route(struct wk_channel *channel)
{
    struct wk_hub *hub = channel->hub;
    wk_detour_on_open(&channel->detour, channel->now_ns);
    if (!channel->detour.is_taken && channel->session.state == DL_NET_SESSION_NONE) {
        struct dl_err note;
        dl_err_set(&note, DL_ENET, "shard %u: connected directly, since the site's relay at %s:%s does not work",
                   channel->shard, hub->relay.host, hub->relay.port);
        pthread_mutex_lock(&hub->lock);
        wk_link_warn(hub->link, note.text);
        pthread_mutex_unlock(&hub->lock);
    }
}

/* Gives up a direct connection, between two transfers, when the relay works again. */
static void return_to_relay(struct wk_channel *channel)
{
    struct wk_hub *hub = channel->hub;
    const struct wk_relay_target relay = {&hub->relay, channel->shard, hub->tls, &hub->relay_key, hub->token};
    pthread_mutex_lock(&hub->lock);
    bool may_reconnect = wk_link_may_reconnect(hub->link, channel->shard) && !wk_channel_has_unsent(channel);
    pthread_mutex_unlock(&hub->lock);
    if (wk_detour_probe(&channel->detour, &relay, channel->now_ns, may_reconnect)) {
        const struct dl_err err = {.rc = DL_EGONE, .text = "the site's relay is back"};
        say_close(channel);
        wk_channel_fail(channel, &err);
    }
}

void wk_channel_upgraded(struct wk_channel *channel, uint8_t *bytes, size_t size)
{
    struct dl_err err = {.rc = DL_OK};
    channel->state = WK_CHANNEL_OPEN;
    dl_socket_shorten_queue(channel->stream.fd);
    if (channel->hub->relay.host[0] != 0) {
        note_route(channel);
    }
    channel->parser = (struct dl_ws_parser){.message_max = DL_WS_MESSAGE_MAX};
    enum dl_rc rc = DL_OK;
    if (channel->session.state != DL_NET_SESSION_RESUMING) {
        pthread_mutex_lock(&channel->hub->lock);
        wk_link_on_connected(channel->hub->link, channel->now_ns, channel->shard);
        pthread_mutex_unlock(&channel->hub->lock);
    } else if (!wk_outbox_is_empty(&channel->out)) {
        rc = dl_err_set(&err, DL_EPROTO, "the upgrade was answered before it was sent");
    } else {
        rc = ask_to_resume(channel, &err);
    }
    if (rc != DL_OK || feed(channel, bytes, size, &err) != DL_OK) {
        wk_channel_fail(channel, &err);
        return;
    }
    read_frames(channel);
}

/* The peer takes no more bytes. It may have said why before (REFUSE, STOP): that is read, and then it is over. */
static void hear_out(struct wk_channel *channel)
{
    struct dl_err err = channel->deaf_err;
    if (channel->state == WK_CHANNEL_UPGRADING) {
        wk_channel_read_upgrade(channel);
    }
    if (channel->state == WK_CHANNEL_OPEN) {
        read_frames(channel);
    }
    if (channel->deaf) {
        wk_channel_fail(channel, &err);
    }
}

/* Looked at while the connection takes no more bytes: its memory may be wanted back, and it must still be closed when
 * its time is up. True when the next act is a CLOSE, or it has failed. */
static bool pressed(struct wk_channel *channel)
{
    struct wk_hub *hub = channel->hub;
    pthread_mutex_lock(&hub->lock);
    bool close = wk_link_wants_close(hub->link, channel->shard);
    bool memory = wk_link_wants_memory(hub->link, channel->shard);
    pthread_mutex_unlock(&hub->lock);
    struct dl_err err;
    if (memory && !close) {
        if (wk_outbox_keep(&channel->out, &err) != DL_OK) {
            wk_channel_fail(channel, &err);
            return true;
        }
        give_back(channel);
    }
    return close;
}

void wk_channel_service(struct wk_channel *channel, int64_t now_ns)
{
    channel->now_ns = now_ns;
    if (channel->connect_by_ns <= now_ns) {
        struct dl_err err = {.rc = DL_OK};
        dl_err_set(&err, DL_ETIMEOUT, "connect to %s:%s: no answer within %d s", channel->endpoint.host,
                   channel->endpoint.port, WK_CONNECT_SECONDS);
        if (channel->detour.is_taken) {
            wk_channel_fail(channel, &err);
        } else {
            wk_channel_dial(channel, &err);
        }
    }
    if (channel->detour.probe_ns <= now_ns) {
        return_to_relay(channel);
    }
    channel->more_output = false;
    for (int64_t until_ns = dl_now_ns() + WK_TURN_NS;;) {
        if (channel->deaf) {
            hear_out(channel);
        }
        if (!wk_channel_flush(channel) && !channel->deaf && !pressed(channel)) {
            return;
        }
        if (channel->deaf) {
            continue;
        }
        if (dl_now_ns() >= until_ns) { /* A syncer that reads as fast as this writes must still be heard. */
            channel->more_output = true;
            return;
        }
        if (channel->pong_due && wk_outbox_is_empty(&channel->out)) {
            channel->pong_due = false;
            put_control(channel, DL_WS_PONG, channel->pong, channel->pong_bytes);
        } else if (!do_act(channel)) {
            return;
        }
    }
}

bool wk_channel_poll(const struct wk_channel *channel, struct pollfd *poll)
{
    bool output = !wk_outbox_is_empty(&channel->out) && !channel->deaf;
    switch (channel->state) {
    case WK_CHANNEL_CLOSED: return false;
    case WK_CHANNEL_DIALING: *poll = dl_dial_interest(&channel->dial); return true;
    case WK_CHANNEL_UPGRADING:
    case WK_CHANNEL_OPEN:
        *poll = (struct pollfd){
            .fd = channel->stream.fd,
            .events = (short)(POLLIN | (output || channel->stream.wants_write ? POLLOUT : 0)),
        };
        return true;
    }
    return false;
}

void wk_channel_ready(struct wk_channel *channel, int64_t now_ns, short revents)
{
    channel->now_ns = now_ns;
    if (revents == 0 && !channel->more_input) {
        return;
    }
    switch (channel->state) {
    case WK_CHANNEL_CLOSED: break;
    case WK_CHANNEL_DIALING: wk_channel_dial(channel, NULL); break;
    case WK_CHANNEL_UPGRADING:
        if ((revents & (POLLIN | POLLHUP | POLLERR)) != 0) {
            wk_channel_read_upgrade(channel);
        }
        break;
    case WK_CHANNEL_OPEN:
        if ((revents & (POLLIN | POLLHUP | POLLERR)) != 0 || channel->more_input || channel->stream.wants_write) {
            read_frames(channel);
        }
        break;
    }
}

int64_t wk_channel_deadline(const struct wk_channel *channel)
{
    return channel->more_input || channel->more_output ? INT64_MIN
                                                       : DL_MIN(channel->connect_by_ns, channel->detour.probe_ns);
}

/* --- life -------------------------------------------------------------------------------------------------------- */

enum dl_rc wk_channel_init(struct wk_channel *channel, struct wk_hub *hub, uint32_t shard, struct dl_err *err)
{
    channel->hub = hub;
    channel->shard = shard;
    channel->stream.fd = -1;
    channel->connect_by_ns = INT64_MAX;
    wk_detour_init(&channel->detour);
    enum dl_rc rc = wk_outbox_init(&channel->out, hub->out_bytes, err);
    if (rc != DL_OK) {
        return rc;
    }
    struct wk_rx_owner owner = {.context = channel, .message = on_message, .place = on_place, .chunk = on_chunk};
    wk_rx_init(&channel->rx, &owner, &channel->message);
    return DL_OK;
}

void wk_channel_release(struct wk_channel *channel)
{
    if (channel->hub != NULL) {
        close_channel(channel);
        wk_outbox_release(&channel->out);
    }
}
