/* Records when a run's scripts have failed or got a signal, so that exports can name the results that they may have
 * been writing. common/artifacts.h has the formats. */
#ifndef OP_LOCAL_FAILURES_H
#define OP_LOCAL_FAILURES_H

#include "cli/supervisor/context.h"

/* Call with `has_failed` when a script fails, and without it at every turn. */
void op_failures_record(struct op_supervisor *s, bool has_failed);
/* Call for each rank's process group before it gets a signal that it can handle, and when the script has ended. */
void op_failures_before_signal(const struct op_supervisor *s, const char *uid, pid_t group);
void op_failures_after_end(const struct op_supervisor *s, const char *uid);
/* Call when all scripts have ended. */
void op_failures_close(struct op_supervisor *s);

#endif
