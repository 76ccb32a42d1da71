/* Prints the ends of logs that a job's first syncer has stored (common/artifacts.h), in any phase. One thread. */
#ifndef OP_CLIENT_STORED_LOGS_H
#define OP_CLIENT_STORED_LOGS_H

#include "cli/cluster/cluster.h"

struct op_logs_query {
    uint32_t learner, rank;
    bool follows, is_previous;
    bool is_any; /* No learner was named, so the lowest one is printed. A rollout can leave a job without learner 0. */
};

/* Prints each stored start of one learner, the oldest first. `prefers_crash`: without a name, it is the learner that
 * failed last. DL_ENOTFOUND: it has none. */
DL_MUST_CHECK enum dl_rc op_stored_logs_print(struct op_cluster *cluster, const struct op_logs_query *query,
                                              bool prefers_crash, struct dl_err *err);

#endif
