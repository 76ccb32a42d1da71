/* The sockets of upgraded connections. */
#ifndef SY_SERVER_SOCKET_H
#define SY_SERVER_SOCKET_H

#include "syncer/net/bulk.h"
#include "syncer/server/process.h"

/* Starts the reading of connections. `*fd` is readable while some connection has bytes: libwebsockets'
 * loop waits for it. */
DL_MUST_CHECK enum dl_rc sy_sockets_open(struct sy_server *server, int *fd, struct dl_err *err);
void sy_sockets_stop(struct sy_server *server);  /* Ends the threads that help to read. */
void sy_sockets_close(struct sy_server *server); /* Call after libwebsockets has closed the descriptor. */
/* The upgrade is answered: from now on reader.c reads the connection, and libwebsockets does
 * not. False: no memory. */
bool sy_socket_take(struct sy_conn *conn);
/* Nothing more is read or written. libwebsockets closes the connection soon. */
void sy_socket_finish(struct sy_conn *conn);
/* Forgets the socket, and the part of a message that has come on it. The connection may take another one. */
void sy_socket_detach(struct sy_conn *conn);
/* Drops the chunk that is being received. On return no thread writes to its place any more. */
void sy_socket_drop_chunk(struct sy_conn *conn, const struct sy_transfer *transfer); /* NULL: of any. */
/* Counts what other threads have received for the connection. Returns true when there was something
 * since the last call. */
bool sy_socket_hear(struct sy_conn *conn);
/* The next connection that has bytes, or NULL. Pass the result of reading it to sy_socket_served. */
struct sy_conn *sy_sockets_next(struct sy_sockets *sockets);
/* The same with TLS: returns the number of connections for one batch. */
uint32_t sy_sockets_next_batch(struct sy_sockets *sockets, struct sy_conn *conns[SY_BULK_TASKS_MAX]);
struct sy_bulk *sy_sockets_bulk(struct sy_sockets *sockets);
void sy_socket_served(struct sy_conn *conn, enum dl_rc rc);
/* Hands the rest of a chunk to a receiver thread (false: none takes it), and takes the socket back for good. */
bool sy_socket_lend(struct sy_conn *conn);
void sy_socket_end_loan(struct sy_conn *conn);

#endif
