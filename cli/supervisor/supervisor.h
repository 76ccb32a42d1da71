/* op_supervisor: a job as processes on this machine. The same planner as in a cluster decides; here its changes are
 * processes.
 *
 * One thread, one poll loop: signals through a signalfd, syncers' /status through libcurl, commands through a socket.
 * No child outlives it. Layer cli. */
#ifndef OP_LOCAL_SUPERVISOR_H
#define OP_LOCAL_SUPERVISOR_H

#include "cli/supervisor/options.h"
#include "common/err.h"

/* Runs the job to its end and writes its report. `*exit_code` is one of common/exit_codes.h. An error is returned only
 * for what kept the run from being set up or supervised; every process is gone then, too. With `join`, DL_EGONE
 * means that the invitation was refused, and DL_ETIMEOUT that the job is unreachable. */
DL_MUST_CHECK enum dl_rc op_supervise(const struct op_run_options *options, int *exit_code, struct dl_err *err);

#endif
