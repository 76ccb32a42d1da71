/* Prints a job's outcome for people, in the same words for every command. One thread. */
#ifndef OP_VIEW_OUTCOME_TEXT_H
#define OP_VIEW_OUTCOME_TEXT_H

#include <stdio.h>

#include "cli/view/terminal.h"

/* Prints what the headline leaves out: the error, the last output, the restarts and the latest lost learners. */
void op_outcome_print_causes(const struct op_outcome *outcome, FILE *out);
/* Prints the learners' warnings, or else the audit with its own. */
void op_outcome_print_warnings(const struct op_outcome *outcome, bool of_audit, FILE *out);
void op_outcome_say_warning(const struct dl_warning *warning, struct op_terminal *terminal);
/* Announces the warnings that are new to `told`. Those of the audit at the job's end are left to its last lines. */
void op_outcome_announce(const struct op_outcome *outcome, struct op_told *told, struct op_terminal *terminal);

#endif
