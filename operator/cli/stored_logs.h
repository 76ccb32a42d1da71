/* Prints the ends of logs that a job's first syncer has stored (common/artifacts.h), in any phase. One thread. */
#ifndef OP_CLI_STORED_LOGS_H
#define OP_CLI_STORED_LOGS_H

#include "operator/cli/cluster.h"

struct op_stored_logs_query {
    uint32_t learner, rank;
    bool is_any;        /* No learner was named, so the lowest one is printed, */
    bool prefers_crash; /* or with this the one that failed last. */
};

/* Prints each stored start of one learner, the oldest first. DL_ENOTFOUND: it has none. */
DL_MUST_CHECK enum dl_rc op_stored_logs_print(struct op_cluster *cluster, struct op_stored_logs_query query,
                                              struct dl_err *err);

#endif
