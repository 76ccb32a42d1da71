/* The writing of WebSocket connections; transmit.c decides what is sent. Functions that return false have found the
 * connection broken. */
#ifndef SY_SERVER_WRITER_H
#define SY_SERVER_WRITER_H

#include "syncer/server/conn_state.h"

/* Sends a frame, whose header goes into the LWS_PRE bytes before `bytes`. `frames` owns the bytes; NULL: they are only
 * valid during the call. */
bool sy_write_frame(struct sy_conn *conn, enum dl_ws_opcode opcode, uint8_t *bytes, size_t size,
                    struct sy_frames *frames);
/* The same for a message of the protocol, which is counted and kept for a session's next socket. */
bool sy_write_message(struct sy_conn *conn, uint8_t *bytes, size_t size, struct sy_frames *frames);
/* These send more of `conn->left` and of `conn->sending`. With TLS they may leave it to sy_write_batches. */
bool sy_write_left(struct sy_conn *conn);
bool sy_write_chunks(struct sy_conn *conn);
/* Call after each turn of the loop (syncer/net/bulk.h). */
void sy_write_batches(struct sy_server *server);

#endif
