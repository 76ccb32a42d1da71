/* The gateway of `diloco run --listen`. */
#ifndef OP_LOCAL_LISTEN_H
#define OP_LOCAL_LISTEN_H

#include "cli/supervisor/context.h"

struct op_local_listen {
    struct sy_gateway *gateway; /* NULL: the run accepts no remote learners. */
};

DL_MUST_CHECK enum dl_rc op_listen_start(struct op_supervisor *s, struct dl_err *err);
void op_listen_route(struct op_supervisor *s); /* Once, when the syncers' addresses are known. */
void op_listen_stop(struct op_supervisor *s);

#endif
