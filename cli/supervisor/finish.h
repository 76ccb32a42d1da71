/* The end of a run, once all its processes are gone. */
#ifndef OP_LOCAL_FINISH_H
#define OP_LOCAL_FINISH_H

#include "cli/supervisor/context.h"

bool op_finish_needs_export(const struct op_supervisor *s);
/* Writes the weights to final/, and uploads those of a job that has succeeded. After a failure, `problem` is for the
 * run's status. */
bool op_finish_export(const struct op_supervisor *s, bool has_succeeded, char problem[OP_PLAN_TEXT_MAX]);
/* Writes the sample and the report, and prints the run's last lines. */
void op_finish(struct op_supervisor *s);
/* Prints what is known to be wrong with the result. */
void op_finish_tell_flaws(const struct op_supervisor *s);
int op_finish_code(const struct op_supervisor *s); /* The exit code of `diloco run`. */

#endif
