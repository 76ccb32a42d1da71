/* A connection's life and its membership in the core. */
#ifndef SY_SERVER_CONN_H
#define SY_SERVER_CONN_H

#include "syncer/server/process.h"

/* Time for a refusal to go out and for the peer's close frame to come, before the connection is cut. */
#define SY_CLOSE_SECONDS 5
/* Largest message that a learner may send; its type may allow less. */
#define SY_MESSAGE_MAX (DL_WIRE_HEADER_BYTES + DL_WIRE_HELLO_PAYLOAD_MAX)
#define SY_LOST_TEXT "the connection closed without a goodbye"

/* WebSocket connections that may be open beyond learners and evaluators: those that have not said HELLO yet. */
#define SY_CONNECTIONS_SPARE 64

bool sy_conns_open(struct sy_server *server); /* False: no memory. */
void sy_conns_close(struct sy_server *server);
/* From now on the connection speaks for `member`. */
void sy_conn_bind(struct sy_conn *conn, uint32_t member);
/* Keeps a refusal for the status and the history. */
void sy_conns_note_refusal(struct sy_server *server, const char *uid, const char *text);
/* Makes the state of a connection that is being upgraded. NULL: no memory. */
struct sy_conn *sy_conn_new(struct sy_server *server, struct lws *wsi);
/* The connection is gone: frees its state, and tells the core when it still had a member. */
void sy_conn_closed(struct sy_conn *conn);
/* Ends a connection because of a fault, or because it is not wanted any more; logs `text`, which the peer
 * gets, too. `why` is an enum sy_leave of which the core is told; negative: the core knows already. What is
 * queued is still sent. */
void sy_conn_end(struct sy_conn *conn, int why, uint16_t close_code, const char *text);
/* Tells the core of one leave that came up while its actions were carried out. */
void sy_conn_tell_leaves(struct sy_server *server);
/* Asks for a turn to write, if there is a socket. */
void sy_conn_wake(struct sy_conn *conn);
/* Something came from the peer, so it is alive. */
void sy_conn_heard(struct sy_conn *conn);
/* Forgets all versions that are being sent or wait. */
void sy_conn_drop_updates(struct sy_conn *conn);
/* Frees all that waits to be sent. */
void sy_conn_release_queues(struct sy_conn *conn);
/* The connection is gone, and with it the rest of a frame. */
void sy_conn_release_left(struct sy_conn *conn);
/* Data of a fragment have moved on a connection, which extends the deadlines at the end of the job. */
void sy_server_progress(struct sy_conn *conn, uint32_t fragment);

#endif
