/* The messages that connections bring. */
#ifndef SY_SERVER_INBOUND_H
#define SY_SERVER_INBOUND_H

#include "syncer/server/process.h"

struct sy_inbound {
    struct dl_wire_message scratch; /* Control messages are decoded to this. */
    /* By enum dl_role and id: until when the time that its HELLOs have taken is made up for. */
    int64_t hello_paid_ns[SY_ROLES][DL_SPEC_LEARNERS_MAX];
};

/* Takes the next bytes of a message; `last`: the message ends with them. */
void sy_conn_receive(struct sy_conn *conn, const uint8_t *bytes, size_t size, bool last);

#endif
