/* Credentials, bans, and what a connection may do. */
#ifndef SY_SERVER_ACCESS_H
#define SY_SERVER_ACCESS_H

#include "syncer/server/access_state.h"
#include "syncer/server/process.h"

#define SY_GENERATION_NOW UINT64_MAX

/* Checks the credential in a request's header Authorization. DL_EDENIED: `err` says why, for the client. */
DL_MUST_CHECK enum dl_rc sy_access_check(const struct sy_server *server, struct lws *wsi, struct dl_credential *out,
                                         struct dl_err *err);
/* Why this credential was withdrawn, so that it opens no page either; NULL: it was not. */
const char *sy_access_withdrawn(const struct sy_server *server, const struct dl_credential *credential);
/* Returns why a connection with this credential may not become a WebSocket; NULL: it may. */
const char *sy_access_upgrade(const struct sy_server *server, const struct dl_credential *credential);
/* Whether the connection's credential covers what HELLO says. Id and generation are taken from the credential. */
bool sy_access_hello(const struct sy_conn *conn, struct dl_wire_hello *hello, struct dl_wire_refuse *refuse_with);
/* Only syncers begin checkpoints. A marker that comes from a learner has to show the proof that one of them made. */
void sy_access_prove(const struct sy_server *server, struct dl_wire_marker *marker);
bool sy_access_is_proved(const struct sy_server *server, const struct dl_wire_marker *marker);
/* It has joined, so that earlier generations of it are of no use any more. */
void sy_access_joined(struct sy_conn *conn, const struct dl_wire_hello *hello);
/* Why the connection's credential has stopped being valid; NULL: it has not. */
const char *sy_access_lapsed(const struct sy_conn *conn);
/* Whether it was banned and has not joined with a later credential since. */
bool sy_access_is_banned(const struct sy_server *server, enum dl_role role, uint32_t id);
/* Bans the credentials of a learner or evaluator up to this generation, or all but those that a person makes from now
 * on (dl_generation_now); who uses them is cut off. Holds at once; an error says that it may not survive a restart. */
DL_MUST_CHECK enum dl_rc sy_access_ban(struct sy_server *server, enum dl_role role, uint32_t id, uint64_t generation,
                                       struct dl_err *err);
/* Writes what has changed to the state folder. */
DL_MUST_CHECK enum dl_rc sy_access_save(struct sy_server *server, struct dl_err *err);
DL_MUST_CHECK enum dl_rc sy_access_restore(struct sy_server *server, struct dl_err *err);
/* Returns what sy_access_save writes. The caller frees it. NULL: no memory. */
char *sy_access_text(const struct sy_server *server);

#endif
