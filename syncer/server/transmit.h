/* Sends messages and versions of fragments. */
#ifndef SY_SERVER_TRANSMIT_H
#define SY_SERVER_TRANSMIT_H

#include "syncer/server/process.h"

/* Control messages that may wait on one connection. When there are more it reads too slowly, and is closed. */
#define SY_CONTROL_QUEUE_MAX 4096
#define SY_CONTROL_QUEUE_BYTES_MAX (1u << 20)

struct sy_transmit {
    /* Control messages are encoded in this. The largest is a WELCOME with all fragments. */
    uint8_t buffer[DL_WIRE_HEADER_BYTES + DL_WIRE_CONTROL_PAYLOAD_MAX];
};

/* Answers a HELLO with a refusal, and ends the connection. */
void sy_conn_refuse(struct sy_conn *conn, const struct dl_wire_refuse *refuse);
/* Queues a control message. Ends the connection when too many wait. */
void sy_conn_send(struct sy_conn *conn, const struct dl_wire_message *message);
/* Queues a message that goes out after everything else. */
void sy_conn_send_last(struct sy_conn *conn, const struct dl_wire_message *message);
/* The learner is to have the newest durable version of a fragment. If that is being sent already it is finished. A
 * version that is not durable is given up, and sent again later when it is durable. */
void sy_conn_want(struct sy_conn *conn, uint32_t local);
/* The same for a learner that has joined or come back, and has not been sent the fragment yet: it goes
 * before all others. */
void sy_conn_lacks(struct sy_conn *conn, uint32_t local);
/* The fragment's next version may be sent except for its last chunk, since it is not durable yet. */
void sy_conn_offer(struct sy_conn *conn, uint32_t local);
/* The socket takes more: writes one message. Returns false when the connection is to be closed now. */
bool sy_conn_writeable(struct sy_conn *conn);

#endif
