/* Lets a session outlast a cut connection (docs/protocol.md, "Resuming a session"). Its struct sy_conn stays joined
 * without a socket for a moment, and then gets that of the learner's next connection. The core notices nothing. */
#ifndef SY_SERVER_RESUME_H
#define SY_SERVER_RESUME_H

#include "syncer/server/process.h"

/* Makes a connection resumable if this syncer has lost a transfer of that learner to a cut. Call before WELCOME. */
void sy_resume_grant(struct sy_conn *conn, const struct dl_wire_hello *hello, struct dl_wire_welcome *welcome);
/* The socket is gone. Returns false unless the connection stays, to be resumed. */
bool sy_resume_suspend(struct sy_conn *conn);
/* A RESUME has come on a new connection. It is carried out when that is writable. */
void sy_resume_on_request(struct sy_conn *conn, const struct dl_wire_resume *request);
/* Returns the connection that `conn` has asked to resume; NULL: it has not asked, or is refused. */
struct sy_conn *sy_resume_find(struct sy_conn *conn);
/* Gives `suspended` the socket of `conn`, which is freed. */
void sy_resume_take_over(struct sy_conn *suspended, struct sy_conn *conn);
/* Frees the suspended connections that have been ended, or were not resumed by `now_ns`. */
void sy_resume_expire(struct sy_server *server, int64_t now_ns);

#endif
