/* Prints a job's outcome for people, in the same words for every command. One thread. */
#ifndef OP_VIEW_OUTCOME_TEXT_H
#define OP_VIEW_OUTCOME_TEXT_H

#include <stdio.h>

#include "cli/view/terminal.h"

/* Prints what the headline leaves out: the error, the last output, the restarts and the latest lost learners. */
void op_outcome_print_causes(const struct op_outcome *outcome, FILE *out);
void op_outcome_print_usage(const struct op_outcome *outcome, FILE *out); /* A line for each pool with GPUs. */
/* Prints the learners' warnings, or else the audit with its own. */
void op_outcome_print_warnings(const struct op_outcome *outcome, bool of_audit, FILE *out);
void op_outcome_say_warning(const struct dl_warning *warning, struct op_terminal *terminal);
/* Announces the warnings that are new to `told`. Those of the audit at the job's end are left to its last lines. */
void op_outcome_announce(const struct op_outcome *outcome, struct op_told *told, struct op_terminal *terminal);

#define OP_WARNING_KINDS_MAX 8u
struct op_status_warnings { /* The kinds of warning that a job's status has shown since it last had none. */
    uint64_t kinds[OP_WARNING_KINDS_MAX];
    uint32_t count;
};
/* Call with each status. It holds one warning at a time, so the same one comes back whenever another has passed. */
bool op_status_warning_is_news(struct op_status_warnings *seen, const char *warning);

#endif
