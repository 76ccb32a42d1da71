/* dl_net_session: the learner's side of a session that outlasts a cut connection (docs/protocol.md, "Resuming a
 * session"). The link notices nothing of a cut that is resumed. Pure except for malloc; owned by the network thread.
 *
 *     none --WELCOME--> active --cut--> cut --connect--> resuming --RESUME--> active
 *
 * Any other end of the connection leads back to none. */
#ifndef DL_COMMON_TRANSPORT_SESSION_H
#define DL_COMMON_TRANSPORT_SESSION_H

#include "common/wire/backlog.h"
#include "common/wire/wire.h"

enum dl_net_session_state { DL_NET_SESSION_NONE, DL_NET_SESSION_ACTIVE, DL_NET_SESSION_CUT, DL_NET_SESSION_RESUMING };

struct dl_net_session {
    enum dl_net_session_state state;
    uint64_t id;
    uint64_t received; /* Messages, except for RESUME. */
    struct dl_backlog backlog;
    uint64_t delivered; /* Messages in both directions, at the last resumption. */
    uint32_t stalls;    /* Resumptions in a row with none delivered in between. */
};

void dl_net_session_end(struct dl_net_session *session);
void dl_net_session_on_welcome(struct dl_net_session *session, uint64_t id);
/* The connection has broken. False: the session cannot be resumed. */
bool dl_net_session_on_cut(struct dl_net_session *session);
DL_MUST_CHECK enum dl_rc dl_net_session_on_resume(struct dl_net_session *session, const struct dl_wire_resume *answer,
                                                  struct dl_err *err);
/* Whether new messages have to wait: for a connection, or behind those that are sent again. */
bool dl_net_session_is_behind(const struct dl_net_session *session);

#endif
