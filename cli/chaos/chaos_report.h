/* op_chaos_report: what `diloco chaos` and the report of a run say about disturbances and how the job took them.
 *
 * Reads files of the run to compare with; else pure. One thread. Layer cli. */
#ifndef OP_LOCAL_CHAOS_REPORT_H
#define OP_LOCAL_CHAOS_REPORT_H

#include <stdio.h>

#include "cli/chaos/chaos_record.h"
#include "common/text/json.h"

#define OP_CHAOS_FILE "chaos.json" /* The report for programs, in the run's folder. */

/* Reads what the undisturbed run in `folder` had reached after as many tokens, and how much of its time it used.
 * DL_ENOTFOUND: there is no such run, or it has measured no loss. */
DL_MUST_CHECK enum dl_rc op_chaos_compare(struct op_chaos_record *record, const char *folder, struct dl_err *err);

/* "learner-2": what a disturbance struck. */
const char *op_disturbance_who(const struct op_disturbance *disturbance, char out[32]);

/* For people, as lines of text. */
void op_chaos_report_text(const struct op_chaos_record *record, const struct op_chaos *plan, FILE *out);
/* For programs, with the text in it; the caller frees. NULL: no memory. */
char *op_chaos_report_json(const struct op_chaos_record *record, const struct op_chaos *plan, bool is_over);

#endif
