/* The site's relay under `diloco join`. */
#ifndef OP_LOCAL_RELAY_H
#define OP_LOCAL_RELAY_H

#include "operator/local/context.h"

struct op_local_relay {
    struct sy_site_relay *site; /* NULL: this machine runs none. */
};

/* Starts it if this machine has several learners, and DILOCO_RELAY is not set. They do without one that fails. */
void op_relay_start(struct op_supervisor *s);
void op_relay_turn(struct op_supervisor *s);
void op_relay_stop(struct op_supervisor *s); /* Passes on the learners' last messages first. */

#endif
