/* The transitions of the learner's side of a session (session.h). */
#include "common/transport/session.h"

#define STALLS_MAX 8 /* A connection that carries nothing is left to the link, which backs off. */

void dl_net_session_end(struct dl_net_session *session)
{
    dl_backlog_release(&session->backlog);
    *session = (struct dl_net_session){0};
}

void dl_net_session_on_welcome(struct dl_net_session *session, uint64_t id)
{
    if (id != 0) {
        session->state = DL_NET_SESSION_ACTIVE;
        session->id = id;
        session->backlog.keeps = true;
    }
}

bool dl_net_session_on_cut(struct dl_net_session *session)
{
    if (session->state != DL_NET_SESSION_ACTIVE || session->stalls == STALLS_MAX) {
        return false;
    }
    session->state = DL_NET_SESSION_CUT;
    return true;
}

enum dl_rc dl_net_session_on_resume(struct dl_net_session *session, const struct dl_wire_resume *answer,
                                    struct dl_err *err)
{
    if (session->state != DL_NET_SESSION_RESUMING || answer->session != session->id) {
        return dl_err_set(err, DL_EPROTO, "protocol error: RESUME of a session that nobody asked for");
    }
    if (!dl_backlog_rewind(&session->backlog, answer->received)) {
        return dl_err_set(err, DL_ENET, "the connection was cut with more than %u MiB on their way",
                          DL_BACKLOG_BYTES >> 20);
    }
    uint64_t delivered = session->received + answer->received;
    session->stalls = delivered == session->delivered ? session->stalls + 1 : 0;
    session->delivered = delivered;
    session->state = DL_NET_SESSION_ACTIVE;
    return DL_OK;
}

bool dl_net_session_is_behind(const struct dl_net_session *session)
{
    return session->state == DL_NET_SESSION_CUT || session->state == DL_NET_SESSION_RESUMING ||
           session->backlog.again != NULL;
}
