/* Records when a run's scripts have failed, so that exports can name the results that they may have been writing.
 * common/artifacts.h has the format. */
#ifndef OP_LOCAL_FAILURES_H
#define OP_LOCAL_FAILURES_H

#include "cli/supervisor/context.h"

/* Call with `has_failed` when a script fails, and without it at every turn. */
void op_failures_record(struct op_supervisor *s, bool has_failed);
/* Call when all scripts have ended. */
void op_failures_close(struct op_supervisor *s);

#endif
