/* Enforces each connection's deadlines, and sends its heartbeats. */
#include "syncer/server/watchdog.h"

#include <linux/sockios.h>
#include <math.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/socket.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/net/socket.h"
#include "syncer/server/access.h"
#include "syncer/server/conn.h"
#include "syncer/server/incoming.h"
#include "syncer/server/relayed.h"
#include "syncer/server/site_code.h"
#include "syncer/server/socket.h"
#include "syncer/server/sums.h"
#include "syncer/server/tape.h"
#include "syncer/server/transmit.h"

#define HELLO_NS (10 * DL_NS_PER_SECOND) /* Time from the upgrade until a complete HELLO must be here. */
/* A proxy takes nothing while a slow link drains its buffers, so it gets this many timeouts. */
#define PROXY_TIMEOUTS 10
#define SLOW_LINK_REPORTS 100 /* Extra heartbeats over a job's token budget on a slow link, at most. */

/* Tells whether the peer's kernel has taken any data since the last call: a slow link is no reason to close. */
static bool socket_moves(struct sy_conn *conn)
{
    uint64_t acked = 0;
    int waiting = 0;
    int fd = lws_get_socket_fd(conn->wsi);
    if (!dl_socket_acked_bytes(fd, &acked) || ioctl(fd, SIOCOUTQ, &waiting) != 0) {
        return false;
    }
    /* With an empty send queue it is not the peer that holds things up. */
    bool moves = acked != conn->acked_bytes || waiting == 0;
    conn->acked_bytes = acked;
    return moves;
}

static void add_losses(struct dl_wire_heartbeat *heartbeat, const struct sy_core_view *view)
{
    heartbeat->has_loss = (uint8_t)!isnan(view->loss);
    heartbeat->loss = heartbeat->has_loss ? view->loss : 0;
    heartbeat->has_validation_loss = view->evaluated;
    heartbeat->validation_loss = view->evaluated ? (float)view->last_evaluation.loss : 0;
}

/* Shows the learner that the syncer lives, with the job's progress. */
static void send_heartbeat(struct sy_conn *conn, const struct sy_core_view *view)
{
    conn->heartbeat_tokens = view->tokens;
    struct dl_wire_message message = {.type = DL_WIRE_HEARTBEAT};
    message.as.heartbeat = (struct dl_wire_heartbeat){.sequence = ++conn->heartbeats,
                                                      .step = view->furthest_step,
                                                      .tokens = view->tokens,
                                                      .lead = view->lead,
                                                      .main = (uint8_t)sy_core_main(conn->server->core, conn->member),
                                                      .sent_ns = (uint64_t)conn->server->now_ns};
    if (conn->server->options->shard == 0) {
        add_losses(&message.as.heartbeat, view);
    }
    sy_conn_send(conn, &message);
}

void sy_conn_report_spent_budget(struct sy_conn *conn)
{
    struct sy_core_view view;
    sy_core_view(conn->server->core, conn->server->now_ns, &view);
    uint64_t budget = conn->server->spec->training.token_budget;
    if (conn->heartbeats > 0 && conn->heartbeat_tokens < budget && view.tokens >= budget) {
        send_heartbeat(conn, &view);
    }
}

/* A short job reports its progress several times a second. A slow link has room only for the larger advances. */
static bool is_spared(const struct sy_conn *conn, int64_t now_ns, const struct sy_core_view *view)
{
    const struct dl_spec *spec = conn->server->spec;
    return (conn->update.flags & DL_UPDATE_QUANTIZED) != 0 && view->tokens >= conn->heartbeat_tokens &&
           now_ns - conn->heartbeat_ns < (int64_t)(spec->sync.heartbeat_seconds * 5e8) &&
           view->tokens <= conn->heartbeat_tokens + spec->training.token_budget / SLOW_LINK_REPORTS;
}

void sy_conn_tick(struct sy_conn *conn, int64_t now_ns, const struct sy_core_view *heartbeat)
{
    int64_t timeout_ns = (int64_t)(conn->server->spec->sync.timeout_seconds * 1e9);
    if (conn->left.bytes > 0 && conn->wsi != NULL) {
        /* Keeps libwebsockets from sending a ping of its own into the middle of a frame. */
        lws_validity_confirmed(conn->wsi);
    }
    if (conn->state == SY_CONN_OPEN) {
        if (now_ns - conn->opened_ns > HELLO_NS) {
            sy_conn_end(conn, SY_LEAVE_PROTOCOL, LWS_CLOSE_STATUS_POLICY_VIOLATION, "no HELLO in time");
        }
        return;
    }
    if (conn->state != SY_CONN_JOINED) {
        return;
    }
    if (sy_socket_hear(conn)) {
        conn->transfer_ns = now_ns;
        sy_conn_heard(conn);
    }
    /* Timeouts begin when TCP has had time to recover from packet loss. */
    bool is_quiet = now_ns - conn->heard_ns > timeout_ns / 2;
    if (conn->is_read && (is_quiet || conn->blocked_ns != 0 || sy_conn_awaits_push(conn))) {
        int64_t recovery_ns = dl_socket_recovery_ns(conn->fd);
        timeout_ns += recovery_ns;
        if (is_quiet && now_ns - conn->heard_ns < recovery_ns && conn->member != SY_NO_MEMBER) {
            sy_core_on_heard(conn->server->core, now_ns, conn->member);
        }
    }
    if (heartbeat != NULL && !is_spared(conn, now_ns, heartbeat)) {
        conn->heartbeat_ns = now_ns;
        sy_tape_tuning(conn, &heartbeat->tuning);
        if (conn->control_count == 0) { /* Messages that wait also show that the syncer lives. */
            send_heartbeat(conn, heartbeat);
        }
    }
    const char *lapsed = sy_access_lapsed(conn);
    if (lapsed != NULL) {
        /* A site cannot return under these ids, so nothing waits for it. */
        enum sy_leave why = conn->credential.holder == DL_HOLDER_SITE ? SY_LEAVE_SUPERSEDED : SY_LEAVE_LOST;
        sy_conn_end(conn, (int)why, LWS_CLOSE_STATUS_POLICY_VIOLATION, lapsed);
        return;
    }
    if (sy_site_code_is_abandoned(conn)) {
        sy_conn_end(conn, SY_LEAVE_LOST, LWS_CLOSE_STATUS_POLICY_VIOLATION, "the owner has abandoned its code");
    } else if (sy_conn_awaits_push(conn) && now_ns - conn->transfer_ns > timeout_ns) {
        sy_conn_end(conn, SY_LEAVE_LOST, LWS_CLOSE_STATUS_POLICY_VIOLATION, "a push stands still");
    } else if (sy_relayed_is_overdue(conn, now_ns, PROXY_TIMEOUTS * timeout_ns) || sy_sums_are_overdue(conn, now_ns)) {
        sy_conn_end(conn, SY_LEAVE_LOST, LWS_CLOSE_STATUS_POLICY_VIOLATION, "its relay does not answer");
    } else if (conn->blocked_ns != 0 && now_ns - conn->blocked_ns > timeout_ns / 2) {
        bool is_proxied = conn->credential.holder == DL_HOLDER_SITE;
        if (socket_moves(conn)) {
            conn->blocked_ns = now_ns;
        } else if (now_ns - conn->blocked_ns > (is_proxied ? PROXY_TIMEOUTS : 1) * timeout_ns) {
            conn->server->counters.slow_closed++;
            sy_conn_end(conn, SY_LEAVE_LOST, LWS_CLOSE_STATUS_POLICY_VIOLATION, "takes no data");
        }
    }
}
