/* The life of a connection: from the upgrade to a WebSocket until it is closed, and what the core
 * is told when a member leaves. */
#include "syncer/server/conn.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "common/clock.h"
#include "common/log.h"
#include "common/mem.h"
#include "common/merged_share.h"
#include "syncer/server/fragments.h"
#include "syncer/server/history.h"
#include "syncer/server/incoming.h"
#include "syncer/server/lifetime.h"
#include "syncer/server/socket.h"
#include "syncer/server/tape.h"
#include "syncer/versions/frames.h"

bool sy_conns_open(struct sy_server *server)
{
    struct sy_conns *conns = server->conns;
    conns->max = server->members_max + SY_CONNECTIONS_SPARE;
    conns->by_member = calloc(server->members_max, sizeof(struct sy_conn *));
    conns->left_by_goodbye = calloc(server->members_max, sizeof *conns->left_by_goodbye);
    return conns->by_member != NULL && conns->left_by_goodbye != NULL;
}

void sy_conns_close(struct sy_server *server)
{
    free(server->conns->by_member);
    free(server->conns->left_by_goodbye);
}

void sy_conn_bind(struct sy_conn *conn, uint32_t member)
{
    conn->member = member;
    conn->server->conns->by_member[member] = conn;
}

void sy_conns_note_refusal(struct sy_server *server, const char *uid, const char *text)
{
    snprintf(server->conns->refusal, sizeof server->conns->refusal, "%.64s" DL_WARNING_REFUSED "%s", uid, text);
    server->conns->refusal_ns = server->now_ns;
    server->counters.refusals++;
}

struct sy_conn *sy_conn_new(struct sy_server *server, struct lws *wsi)
{
    struct sy_conn *conn = dl_alloc_aligned(sizeof *conn);
    bool *wanted = calloc(server->fragments->capacity, sizeof *wanted);
    bool *offered = calloc(server->fragments->capacity, sizeof *offered);
    bool *lacked = calloc(server->fragments->capacity, sizeof *lacked);
    struct sy_frames **parked = calloc(server->fragments->capacity, sizeof(struct sy_frames *));
    struct sy_announced *announced = calloc(server->fragments->capacity, sizeof *announced);
    /* Room for one push per fragment, and for one of an earlier round whose chunks are still being dropped. */
    uint32_t transfers_max = 2 * server->fragments->capacity + 2;
    struct sy_transfer *transfers = calloc(transfers_max, sizeof *transfers);
    if (conn == NULL || wanted == NULL || offered == NULL || lacked == NULL || parked == NULL || announced == NULL ||
        transfers == NULL) {
        free(conn);
        free(wanted);
        free(offered);
        free(lacked);
        free(parked);
        free(announced);
        free(transfers);
        return NULL;
    }
    conn->server = server;
    conn->wsi = wsi;
    conn->wanted = wanted;
    conn->offered = offered;
    conn->lacked = lacked;
    conn->parked = parked;
    conn->announced = announced;
    conn->transfers = transfers;
    conn->transfers_max = transfers_max;
    conn->member = SY_NO_MEMBER;
    conn->incarnation = SY_STORE_NO_INCARNATION;
    conn->leaving_member = SY_NO_MEMBER;
    conn->opened_ns = server->now_ns;
    conn->heard_ns = server->now_ns;
    lws_get_peer_simple(wsi, conn->peer, sizeof conn->peer);
    sy_receive_init(&conn->receive);
    conn->parser = (struct dl_ws_parser){.message_max = SY_MESSAGE_MAX, .from_client = true};
    conn->next = server->conns->first;
    if (conn->next != NULL) {
        conn->next->prev = conn;
    }
    server->conns->first = conn;
    server->conns->count++;
    server->counters.connections++;
    return conn;
}

/* Drops the pushes that are not complete: they end with their connection. Complete ones stay in their round. */
static void abort_transfers(struct sy_conn *conn)
{
    sy_socket_drop_chunk(conn, NULL);
    for (uint32_t i = 0; i < conn->transfer_count; i++) {
        if (conn->transfers[i].push != NULL) {
            sy_incoming_drop(conn->server, conn->transfers[i].push);
            conn->transfers[i].push = NULL;
        }
    }
    conn->transfer_count = 0;
}

static const char *leave_name(int why)
{
    static const char *const names[] = {"goodbye", "preempted", "lost", "superseded", "protocol"};
    return why >= 0 && why < (int)DL_COUNT_OF(names) ? names[why] : "ended";
}

/* Ends the connection's membership if it has one. `why` < 0: the core knows already. */
static void let_go(struct sy_conn *conn, int why, const char *text)
{
    struct sy_server *server = conn->server;
    abort_transfers(conn);
    if (conn->member == SY_NO_MEMBER) {
        return;
    }
    uint32_t member = conn->member;
    conn->member = SY_NO_MEMBER;
    if (server->conns->by_member[member] == conn) {
        server->conns->by_member[member] = NULL;
    }
    server->conns->left_by_goodbye[member] = why == SY_LEAVE_GOODBYE || why == SY_LEAVE_PREEMPTED;
    struct sy_member_view view = {0};
    bool seen = sy_core_member(server->core, member, &view);
    sy_past_left(conn, member, why, text);
    if (sy_tape_note(conn, why < 0 ? "end" : leave_name(why), seen ? view.step : 0, text)) {
        dl_info("left learner=%u role=%s uid=%s why=%s step=%" PRIu64 " text=\"%s\"", conn->learner,
                conn->role == DL_ROLE_LEARNER ? "learner" : "evaluator", conn->uid, leave_name(why),
                seen ? view.step : 0, text);
    }
    if (why >= 0) {
        conn->leaving_member = member;
        conn->leaving_why = (enum sy_leave)why;
        server->conns->leaves_waiting = true;
        server->run_actions(server);
    }
}

/* Tells the core of one member that left. The core works on one event at a time, so a leave that comes up while its
 * actions are carried out waits here until they are done. */
void sy_conn_tell_leaves(struct sy_server *server)
{
    if (!server->conns->leaves_waiting) {
        return;
    }
    server->conns->leaves_waiting = false;
    for (struct sy_conn *conn = server->conns->first; conn != NULL; conn = conn->next) {
        if (conn->leaving_member != SY_NO_MEMBER) {
            uint32_t member = conn->leaving_member;
            conn->leaving_member = SY_NO_MEMBER;
            server->conns->leaves_waiting = true; /* There may be more; sy_server_actions calls again. */
            sy_core_on_leave(server->core, server->now_ns, member, conn->leaving_why);
            return;
        }
    }
}

void sy_conn_end(struct sy_conn *conn, int why, uint16_t close_code, const char *text)
{
    if (conn->state == SY_CONN_CLOSING) {
        return;
    }
    if (why == SY_LEAVE_PROTOCOL) {
        conn->server->counters.protocol_errors++;
        dl_warn_few(&conn->server->refusals, "closing a connection peer=%s learner=%d reason=\"%s\"", conn->peer,
                    conn->member == SY_NO_MEMBER ? -1 : (int)conn->learner, text);
    }
    let_go(conn, why, text);
    conn->state = SY_CONN_CLOSING;
    conn->close_code = close_code;
    snprintf(conn->close_text, sizeof conn->close_text, "%s", text);
    sy_conn_drop_updates(conn);
    if (conn->wsi != NULL) {
        lws_set_timeout(conn->wsi, PENDING_TIMEOUT_USER_REASON_BASE, SY_CLOSE_SECONDS);
        lws_callback_on_writable(conn->wsi);
    }
}

void sy_conn_closed(struct sy_conn *conn)
{
    struct sy_server *server = conn->server;
    let_go(conn, SY_LEAVE_LOST, SY_LOST_TEXT);
    sy_tape_leave(conn);
    sy_conn_release_queues(conn);
    sy_conn_release_left(conn);
    sy_receive_release(&conn->receive);
    dl_backlog_release(&conn->session.backlog);
    if (conn->prev != NULL) {
        conn->prev->next = conn->next;
    } else {
        server->conns->first = conn->next;
    }
    if (conn->next != NULL) {
        conn->next->prev = conn->prev;
    }
    server->conns->count--;
    free(conn->transfers);
    dl_buf_release(&conn->failover.arriving);
    dl_buf_release(&conn->bookmark);
    free(conn->wanted);
    free(conn->offered);
    free(conn->lacked);
    free(conn->parked);
    free(conn->announced);
    free(conn);
}

void sy_conn_drop_updates(struct sy_conn *conn)
{
    conn->wanted_count = conn->offered_count = conn->lacked_count = conn->parked_count = 0;
    conn->announced_count = conn->supply_count = 0;
    sy_frames_drop(dl_take(conn->sending));
    for (uint32_t i = 0; i < conn->server->fragments->count; i++) {
        conn->wanted[i] = conn->offered[i] = conn->lacked[i] = false;
        sy_frames_drop(dl_take(conn->parked[i]));
        sy_frames_drop(dl_take(conn->announced[i].frames));
        sy_frames_drop(dl_take(conn->announced[i].supply));
    }
}

void sy_conn_release_left(struct sy_conn *conn)
{
    sy_frames_drop(conn->left.frames);
    free(conn->left.copy);
    conn->left = (struct sy_left){0};
}

void sy_conn_release_queues(struct sy_conn *conn)
{
    while (conn->first != NULL) {
        struct sy_control *control = conn->first;
        conn->first = control->next;
        free(control);
    }
    conn->last = NULL;
    conn->control_count = 0;
    conn->control_bytes = 0;
    free(dl_take(conn->farewell));
    sy_conn_drop_updates(conn);
}

void sy_conn_wake(struct sy_conn *conn)
{
    if (conn->wsi != NULL) {
        lws_callback_on_writable(conn->wsi);
    }
}

void sy_conn_heard(struct sy_conn *conn)
{
    struct sy_server *server = conn->server;
    if (conn->state == SY_CONN_CLOSING) {
        return; /* The connection is being closed, so nothing that the peer says now matters. */
    }
    if (conn->wsi != NULL) {
        lws_validity_confirmed(conn->wsi);
    }
    if (conn->member != SY_NO_MEMBER) {
        conn->heard_ns = server->now_ns;
        sy_core_on_heard(server->core, server->now_ns, conn->member);
    }
}

void sy_server_progress(struct sy_conn *conn, uint32_t fragment)
{
    struct sy_server *server = conn->server;
    sy_core_on_progress(server->core, server->now_ns, conn->member, fragment);
    sy_lifetime_on_progress(server);
}
