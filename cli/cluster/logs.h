/* op_logs: prints a learner's output from a run folder, or from a job's pods and what they have left. One thread. */
#ifndef OP_CLIENT_LOGS_H
#define OP_CLIENT_LOGS_H

#include "cli/cluster/stored_logs.h"

DL_MUST_CHECK enum dl_rc op_logs_of_folder(const char *run, const struct op_logs_query *wanted, struct dl_err *err);
DL_MUST_CHECK enum dl_rc op_logs_of_job(struct op_cluster *cluster, const struct op_logs_query *wanted,
                                        struct dl_err *err);

#endif
