/* The commands that `diloco status`, `scale`, `kill`, `chaos` and `stop` send to a run. */
#ifndef OP_LOCAL_COMMANDS_H
#define OP_LOCAL_COMMANDS_H

#include "cli/supervisor/context.h"

/* The callback of op_control_turn; `context` is the op_supervisor. The caller frees the answer. */
char *op_commands_answer(void *context, const char *line);

#endif
