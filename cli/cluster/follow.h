/* op_follow: the live view of a job, until it ends or the user leaves. One thread. */
#ifndef OP_CLIENT_FOLLOW_H
#define OP_CLIENT_FOLLOW_H

#include "cli/cluster/cluster.h"
#include "cli/view/terminal.h"

/* Blocks SIGINT, SIGTERM and SIGWINCH, and returns a descriptor that receives them. */
int op_follow_open_signals(void);
/* Waits until the next frame is due. True: the user wants to leave. */
bool op_follow_wait(int signals, struct op_terminal *terminal);

enum op_follow_end {
    OP_FOLLOW_SUCCEEDED,
    OP_FOLLOW_STOPPED,
    OP_FOLLOW_FAILED,
    OP_FOLLOW_SCRIPT_FAILED, /* It has exported its weights all the same. */
    OP_FOLLOW_DELETED,
    OP_FOLLOW_DETACHED,
};

/* Shows a job in a cluster, with its problems and the last output of learners that crash or do not join. It saves their
 * output in the run folder `folder`, and rides out a connection that is lost for a few minutes. `is_plain`: print lines
 * even on a terminal. */
DL_MUST_CHECK enum dl_rc op_follow_job(struct op_cluster *cluster, const char *folder, bool is_plain,
                                       enum op_follow_end *out, struct dl_err *err);

#endif
