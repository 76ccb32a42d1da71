/* What one connection sends, and in which order: pongs and control messages first, then versions of fragments chunk by
 * chunk, at last the farewell (STOP) and the close frame.
 *
 * A version is sent in one of two ways. When it is durable all of it may go. Before that all but its last chunk may:
 *
 *   durable       wanted ---> sending ---> sent
 *   not durable   offered --> sending ---> parked ---> (now durable) ---> last chunk sent
 *
 * The names are fields of struct sy_conn. When a newer version becomes durable before a slow reader's turn comes, the
 * reader gets only the newer one. */
#include "syncer/server/transmit.h"

#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "common/log.h"
#include "common/mem.h"
#include "common/wire/relay.h"
#include "syncer/server/conn.h"
#include "syncer/server/fragments.h"
#include "syncer/server/quantize.h"
#include "syncer/server/relayed.h"
#include "syncer/server/socket.h"
#include "syncer/server/times.h"
#include "syncer/server/writer.h"
#include "syncer/versions/frames.h"

/* What is sent to a suspended session waits for its next socket. */
static bool is_gone(const struct sy_conn *conn)
{
    return conn->wsi == NULL && conn->session.id == 0;
}

/* Encodes a message with room for the WebSocket header. NULL: it cannot be sent, which is logged. */
static struct sy_control *encode(const struct sy_conn *conn, const struct dl_wire_message *message)
{
    struct sy_server *server = conn->server;
    struct dl_err err;
    size_t size = 0;
    enum dl_rc rc = dl_wire_encode(message, server->transmit->buffer, sizeof server->transmit->buffer, &size, &err);
    if (rc != DL_OK) {
        dl_error("cannot encode a message type=%s error=\"%s\"", dl_wire_type_name(message->type), err.text);
        return NULL;
    }
    struct sy_control *control = malloc(sizeof *control + LWS_PRE + size);
    if (control != NULL) {
        control->next = NULL;
        control->size = size;
        memcpy(control->bytes + LWS_PRE, server->transmit->buffer, size);
    }
    return control;
}

void sy_conn_send(struct sy_conn *conn, const struct dl_wire_message *message)
{
    struct sy_control *control = is_gone(conn) ? NULL : encode(conn, message);
    if (control == NULL) {
        return;
    }
    if (conn->control_count >= SY_CONTROL_QUEUE_MAX || conn->control_bytes >= SY_CONTROL_QUEUE_BYTES_MAX) {
        free(control);
        conn->server->counters.slow_closed++;
        sy_conn_end(conn, SY_LEAVE_LOST, LWS_CLOSE_STATUS_POLICY_VIOLATION, "reads too slowly: too many messages wait");
        return;
    }
    if (conn->last != NULL) {
        conn->last->next = control;
    } else {
        conn->first = control;
    }
    conn->last = control;
    conn->control_count++;
    conn->control_bytes += control->size;
    sy_conn_wake(conn);
}

/* --- which version of which fragment ------------------------------------------------------------------------------ */

/* Forgets what this connection has of a version that is not durable yet. The receiver drops its part of such a version
 * when another one comes for the fragment. */
static void give_up_held(struct sy_conn *conn, uint32_t local)
{
    if (conn->offered[local]) {
        conn->offered[local] = false;
        conn->offered_count--;
    }
    if (conn->parked[local] != NULL && conn->parked[local]->is_held) {
        sy_frames_drop(dl_take(conn->parked[local]));
        conn->parked_count--;
    }
    if (conn->sending != NULL && conn->sending->is_held &&
        sy_local_index(conn->server, conn->sending->fragment) == local) {
        sy_frames_drop(dl_take(conn->sending));
    }
}

/* The last message: no version is committed after it, so those that are not durable are given up. */
void sy_conn_send_last(struct sy_conn *conn, const struct dl_wire_message *message)
{
    for (uint32_t i = 0; i < conn->server->fragments->count; i++) {
        give_up_held(conn, i);
    }
    free(conn->farewell);
    conn->farewell = is_gone(conn) ? NULL : encode(conn, message);
    if (conn->farewell != NULL) {
        sy_conn_wake(conn);
    }
}

void sy_conn_want(struct sy_conn *conn, uint32_t local)
{
    if (is_gone(conn) || conn->state != SY_CONN_JOINED) {
        return;
    }
    const struct sy_frames *frames = conn->server->fragments->held[local].frames;
    /* If that version has just become durable it is not given up, since `is_held` is false by now. */
    give_up_held(conn, local);
    sy_conn_wake(conn);
    if (frames != NULL &&
        ((conn->sending == frames && !dl_wire_update_is_lossy(&conn->update)) || conn->parked[local] == frames)) {
        return;
    }
    if (conn->wanted[local]) {
        conn->server->counters.versions_skipped++;
        return;
    }
    conn->wanted[local] = true;
    conn->wanted_count++;
}

void sy_conn_lacks(struct sy_conn *conn, uint32_t local)
{
    sy_conn_want(conn, local);
    if (conn->wanted[local] && !conn->lacked[local]) {
        conn->lacked[local] = true;
        conn->lacked_count++;
    }
}

void sy_conn_offer(struct sy_conn *conn, uint32_t local)
{
    if (is_gone(conn) || conn->state != SY_CONN_JOINED || conn->farewell != NULL || conn->offered[local]) {
        return;
    }
    if ((conn->features & DL_FEATURE_RELAY) != 0) {
        return; /* A relay caches only what is durable. */
    }
    conn->offered[local] = true;
    conn->offered_count++;
    sy_conn_wake(conn);
}

/* Takes the fragment off the lists and returns what to send of it: the durable version before one that is not. It is
 * the newest one now, even when an older one was wanted at first. */
static struct sy_frames *take_turn(struct sy_conn *conn, uint32_t local)
{
    const struct sy_held_fragment *fragment = &conn->server->fragments->held[local];
    if (conn->wanted[local]) {
        conn->wanted[local] = false;
        conn->wanted_count--;
        conn->lacked_count -= conn->lacked[local] ? 1 : 0;
        conn->lacked[local] = false;
        return fragment->frames;
    }
    if (conn->offered[local]) {
        conn->offered[local] = false;
        conn->offered_count--;
        return fragment->held;
    }
    return NULL;
}

/* Among the fragments that this connection lacks, chooses the one that was merged last: it will stay the newest for
 * longest. A fragment that is merged again before its turn comes is sent only once, in its new version. */
static uint32_t newest_lacked(const struct sy_conn *conn)
{
    uint32_t newest = conn->next_local;
    uint64_t round = 0;
    for (uint32_t i = 0; i < conn->server->fragments->count; i++) {
        const struct sy_frames *frames = conn->server->fragments->held[i].frames;
        if (conn->lacked[i] && (!conn->lacked[newest] || (frames != NULL && frames->round > round))) {
            newest = i;
            round = frames == NULL ? 0 : frames->round;
        }
    }
    return newest;
}

/* Chooses the next version to send, lacking fragments first, the others in turn, and announces it with
 * an UPDATE message. */
static void begin_update(struct sy_conn *conn)
{
    struct sy_frames *frames = NULL;
    if (sy_relayed_is_busy(conn)) {
        return;
    }
    conn->is_sending_lacked = conn->lacked_count > 0;
    while (frames == NULL && conn->lacked_count > 0) {
        frames = take_turn(conn, newest_lacked(conn));
    }
    while (frames == NULL && conn->wanted_count + conn->offered_count > 0) {
        frames = take_turn(conn, conn->next_local);
        bool has_more = conn->wanted[conn->next_local] || conn->offered[conn->next_local];
        conn->next_local = (conn->next_local + (has_more ? 0 : 1)) % conn->server->fragments->count;
    }
    if (frames == NULL) {
        return;
    }
    struct dl_wire_message message = {.type = DL_WIRE_UPDATE};
    message.as.update = (struct dl_wire_update){.transfer = frames->transfer,
                                                .fragment = frames->fragment,
                                                .version = frames->version,
                                                .round = frames->round,
                                                .codec = (uint8_t)frames->codec,
                                                .bytes = frames->bytes,
                                                .content_hash = frames->content_hash,
                                                .participants = frames->participants};
    frames = sy_quantize_begin(conn, frames, &message.as.update);
    if (frames == NULL) {
        return;
    }
    if (!sy_relayed_announce(conn, frames, &message.as.update)) {
        sy_core_on_download(conn->server->core, conn->member, SY_DOWNLOAD_SENT);
        conn->sending = sy_frames_keep(frames);
        conn->sending_chunk = 0;
    }
    sy_conn_send(conn, &message);
}

/* Announcements go first, so that the relay's answers travel while data do. */
static void begin_transfer(struct sy_conn *conn)
{
    struct dl_wire_update supply;
    begin_update(conn);
    if (conn->first == NULL && conn->sending == NULL && sy_relayed_begin_supply(conn, &supply)) {
        sy_core_on_download(conn->server->core, conn->member, SY_DOWNLOAD_SUPPLIED);
        sy_conn_send(conn, &(struct dl_wire_message){.type = DL_WIRE_UPDATE, .as.update = supply});
    }
}

/* --- a socket that takes more ------------------------------------------------------------------------------------- */

/* After a cut: answers RESUME, and then sends the next message that the learner has not received. */
static bool write_again(struct sy_conn *conn)
{
    static_assert(DL_WS_HEAD_MAX <= DL_BACKLOG_ROOM, "room for a frame's head");
    struct sy_session *session = &conn->session;
    if (session->is_answer_due) {
        struct dl_wire_message message = {.type = DL_WIRE_RESUME, .as.resume = {session->id, session->received}};
        DL_AUTO_FREE struct sy_control *answer = encode(conn, &message);
        session->is_answer_due = false;
        return answer != NULL && sy_write_frame(conn, DL_WS_BINARY, answer->bytes + LWS_PRE, answer->size, NULL);
    }
    size_t size = 0;
    uint8_t *bytes = dl_backlog_next(&session->backlog, &size);
    sy_count_traffic(conn, (struct sy_traffic){.bytes_out = size});
    return sy_write_frame(conn, DL_WS_BINARY, bytes, size, NULL);
}

static bool write_control(struct sy_conn *conn)
{
    struct sy_control *control = conn->first;
    conn->first = control->next;
    if (conn->first == NULL) {
        conn->last = NULL;
    }
    conn->control_count--;
    conn->control_bytes -= control->size;
    bool written = sy_write_message(conn, control->bytes + LWS_PRE, control->size, NULL);
    free(control);
    return written;
}

/* Finds a parked version that has become durable, so that its last chunk may go. NULL: there is none. */
static struct sy_frames **released(const struct sy_conn *conn)
{
    for (uint32_t i = 0; conn->parked_count > 0 && i < conn->server->fragments->count; i++) {
        if (conn->parked[i] != NULL && !conn->parked[i]->is_held) {
            return &conn->parked[i];
        }
    }
    return NULL;
}

static bool write_last_chunk(struct sy_conn *conn, struct sy_frames **parked)
{
    size_t size;
    struct sy_frames *frames = dl_take(*parked);
    conn->parked_count--;
    uint8_t *frame = sy_frames_chunk(frames, frames->chunk_count - 1, &size);
    bool written = sy_write_message(conn, frame, size, frames);
    sy_times_sent(conn->server, frames);
    sy_frames_drop(frames);
    return written;
}

static bool write_pong(struct sy_conn *conn)
{
    uint8_t frame[LWS_PRE + DL_WS_CONTROL_MAX];
    memcpy(frame + LWS_PRE, conn->pong, conn->pong_bytes);
    conn->pong_due = false;
    return sy_write_frame(conn, DL_WS_PONG, frame + LWS_PRE, conn->pong_bytes, NULL);
}

/* Sends the close frame, after which nothing more is sent. What the peer still sends is read and dropped until its own
 * close frame comes. Otherwise the peer might never read the reason: a socket that is closed with unread bytes also
 * discards what it has not delivered. */
static bool write_close(struct sy_conn *conn)
{
    if (conn->close_sent) { /* The socket takes more, so the close frame is out. */
        if (conn->close_received) {
            sy_socket_finish(conn);
        }
        return true;
    }
    uint8_t frame[LWS_PRE + 2 + sizeof conn->close_text];
    size_t size = conn->close_code == DL_WS_CODE_NONE ? 0 : 2 + strlen(conn->close_text);
    frame[LWS_PRE] = (uint8_t)(conn->close_code >> 8);
    frame[LWS_PRE + 1] = (uint8_t)conn->close_code;
    memcpy(frame + LWS_PRE + 2, conn->close_text, strlen(conn->close_text));
    conn->close_sent = true;
    lws_callback_on_writable(conn->wsi);
    return sy_write_frame(conn, DL_WS_CLOSE, frame + LWS_PRE, size, NULL);
}

static bool is_farewell_due(const struct sy_conn *conn)
{
    return conn->farewell != NULL && conn->wanted_count == 0 && conn->announced_count == 0;
}

static bool has_something_to_send(const struct sy_conn *conn)
{
    return conn->left.bytes > 0 || conn->pong_due || conn->first != NULL || conn->sending != NULL ||
           (conn->wanted_count > 0 && !sy_relayed_is_busy(conn)) || conn->offered_count > 0 || conn->supply_count > 0 ||
           is_farewell_due(conn) || released(conn) != NULL;
}

bool sy_conn_writeable(struct sy_conn *conn)
{
    conn->blocked_ns = 0;
    bool written = true;
    struct sy_frames **finished = released(conn);
    if (conn->left.bytes > 0 || conn->session.is_answer_due || conn->session.backlog.again != NULL) {
        conn->blocked_ns = conn->server->now_ns;
        lws_callback_on_writable(conn->wsi);
        return conn->left.bytes > 0 ? sy_write_left(conn) : write_again(conn);
    }
    if (conn->first == NULL && conn->sending == NULL && finished == NULL && conn->state == SY_CONN_JOINED) {
        begin_transfer(conn);
    }
    if (conn->pong_due && !conn->close_sent) {
        written = write_pong(conn);
    } else if (conn->first != NULL) {
        written = write_control(conn);
    } else if (finished != NULL && conn->state == SY_CONN_JOINED) {
        written = write_last_chunk(conn, finished);
    } else if (conn->sending != NULL && conn->state == SY_CONN_JOINED) {
        written = sy_write_chunks(conn);
    } else if (is_farewell_due(conn)) {
        struct sy_control *control = dl_take(conn->farewell);
        written = sy_write_message(conn, control->bytes + LWS_PRE, control->size, NULL);
        free(control);
    }
    if (!written) {
        return false;
    }
    if (conn->state == SY_CONN_CLOSING && conn->first == NULL && conn->farewell == NULL) {
        return write_close(conn);
    }
    if (has_something_to_send(conn)) {
        conn->blocked_ns = conn->server->now_ns;
        lws_callback_on_writable(conn->wsi);
    }
    return true;
}

void sy_conn_refuse(struct sy_conn *conn, const struct dl_wire_refuse *refuse)
{
    dl_warn_few(&conn->server->refusals, "refused peer=%s code=%u temporary=%s reason=\"%s\"", conn->peer, refuse->code,
                dl_refusal_is_temporary((enum dl_refusal)refuse->code) ? "yes" : "no", refuse->text);
    struct dl_wire_message message = {.type = DL_WIRE_REFUSE};
    message.as.refuse = *refuse;
    sy_conn_send(conn, &message);
    sy_conn_end(conn, -1, LWS_CLOSE_STATUS_NORMAL, refuse->text);
}
