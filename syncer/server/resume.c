/* Suspends and resumes the sessions of learners whose connections are cut again and again (resume.h). */
#include "syncer/server/resume.h"

#include <inttypes.h>
#include <sys/random.h>

#include "common/clock.h"
#include "common/log.h"
#include "common/mem.h"
#include "syncer/server/conn.h"
#include "syncer/server/lifetime.h"
#include "syncer/server/socket.h"

/* A learner reconnects at once, which takes a few round trips. If it has died instead, the core hears so much later. */
#define SUSPENDED_NS (10 * DL_NS_PER_SECOND)

void sy_resume_grant(struct sy_conn *conn, const struct dl_wire_hello *hello, struct dl_wire_welcome *welcome)
{
    struct sy_session *session = &conn->session;
    uint64_t id = 0;
    /* With another epoch it was a restart that ended the transfer, and copying every message would only cost time. */
    if (hello->cut_epoch == 0 || hello->cut_epoch != welcome->epoch ||
        getrandom(&id, sizeof id, 0) != (ssize_t)sizeof id) {
        return;
    }
    welcome->session = session->id = id;
    session->backlog.keeps = true;
    dl_info("a transfer was cut, so further ones are resumed learner=%u peer=%s", welcome->learner, conn->peer);
}

bool sy_resume_suspend(struct sy_conn *conn)
{
    if (conn->session.id == 0 || conn->state != SY_CONN_JOINED || conn->server->lifetime->is_destroyed) {
        return false;
    }
    sy_socket_detach(conn);
    sy_conn_release_left(conn);
    conn->session.expires_ns = conn->server->now_ns + SUSPENDED_NS;
    return true;
}

void sy_resume_on_request(struct sy_conn *conn, const struct dl_wire_resume *request)
{
    conn->session.request = *request;
    sy_conn_wake(conn);
}

static bool has_same_credential(const struct sy_conn *a, const struct sy_conn *b)
{
    return a->credential.holder == b->credential.holder && a->credential.id == b->credential.id &&
           a->credential.generation == b->credential.generation;
}

struct sy_conn *sy_resume_find(struct sy_conn *conn)
{
    const struct dl_wire_resume *request = &conn->session.request;
    if (request->session == 0 || conn->state != SY_CONN_OPEN) {
        return NULL;
    }
    struct sy_conn *found = conn->server->conns->first;
    while (found != NULL && !(found->state == SY_CONN_JOINED && found->session.id == request->session &&
                              has_same_credential(found, conn))) {
        found = found->next;
    }
    if (found != NULL && dl_backlog_rewind(&found->session.backlog, request->received)) {
        return found;
    }
    const char *why = found == NULL ? "the session is over" : "it was cut with too much on its way to be resumed";
    if (found != NULL) {
        sy_conn_end(found, SY_LEAVE_LOST, LWS_CLOSE_STATUS_NORMAL, why);
    }
    sy_conn_end(conn, -1, LWS_CLOSE_STATUS_NORMAL, why);
    return NULL;
}

void sy_resume_take_over(struct sy_conn *suspended, struct sy_conn *conn)
{
    struct lws *wsi = conn->wsi;
    sy_socket_detach(conn);
    sy_conn_closed(conn);
    if (suspended->wsi != NULL) { /* A proxy may keep its side open. */
        sy_socket_finish(suspended);
        sy_socket_detach(suspended);
        sy_conn_release_left(suspended);
    }
    suspended->wsi = wsi;
    suspended->transfer_ns = suspended->server->now_ns;
    suspended->session.is_answer_due = true;
    dl_debug("resumed learner=%u messages_again=%" PRIu64, suspended->learner, suspended->session.backlog.kept);
}

void sy_resume_expire(struct sy_server *server, int64_t now_ns)
{
    for (struct sy_conn *conn = server->conns->first, *next; conn != NULL; conn = next) {
        next = conn->next;
        if (conn->wsi == NULL && (conn->state != SY_CONN_JOINED || now_ns >= conn->session.expires_ns)) {
            sy_conn_closed(conn);
        }
    }
}
