/* op_pod_log: reads one pod's log through several requests, without repeating a line.
 *
 * Each line comes with a timestamp of fixed width. A request resumes at a whole second, so it repeats lines, which are
 * dropped here. One thread. */
#ifndef OP_CLIENT_POD_LOG_H
#define OP_CLIENT_POD_LOG_H

#include <stdio.h>

#include "cli/cluster/cluster.h"

#define OP_POD_LOG_STAMP_BYTES 40

struct op_pod_log {                       /* All zero at first, except `file`. */
    FILE *file;                           /* Borrowed. It gets the lines without their timestamps. */
    char written[OP_POD_LOG_STAMP_BYTES]; /* The timestamp of the last line that was written, */
    char resumed[OP_POD_LOG_STAMP_BYTES]; /* and what that was when this request began. */
    char stamp[OP_POD_LOG_STAMP_BYTES];
    size_t stamp_size;
    enum { OP_POD_LOG_IN_STAMP, OP_POD_LOG_IN_NEW_LINE, OP_POD_LOG_IN_OLD_LINE } state;
};

/* Returns the query for what follows the last written line. It borrows `log` and `pod`. */
struct op_log_query op_pod_log_resume(struct op_pod_log *log, const char *pod);

/* Whether this pod runs a learner or an evaluator script whose container has started, and so has a log. */
bool op_pod_has_log(const struct op_pod *pod);

#endif
