/* op_dashboard: the dashboard of one or several jobs, served on this machine alone.
 *
 * A browser takes neither the syncers' own certificates nor the job's tokens. So this server asks the syncers with what
 * they want to see, and has a token of its own for the browser. Of a run that is over, or whose syncer does not answer,
 * it shows what the syncer has written last.
 *
 * One thread; while one job is asked, others wait, each with a bound. */
#ifndef OP_TARGET_DASHBOARD_H
#define OP_TARGET_DASHBOARD_H

#include "cli/backend/target.h"

#define OP_DASHBOARD_JOBS_MAX 16

struct op_dashboard; /* Opaque. */

/* Listens on `address` (host:port; port 0: any). Borrows the targets. */
DL_MUST_CHECK enum dl_rc op_dashboard_new(struct op_target *targets, uint32_t count, const char *address,
                                          struct op_dashboard **out, struct dl_err *err);
void op_dashboard_free(struct op_dashboard *dashboard); /* NULL is fine. */
/* What to open in a browser; borrowed. The token is in it. */
const char *op_dashboard_address(const struct op_dashboard *dashboard);
/* Answers requests for `milliseconds`, or until one was answered. */
void op_dashboard_turn(struct op_dashboard *dashboard, int milliseconds);

#endif
