/* op_chaos_cluster: disturbs a job in a cluster by deleting its pods, and watches how it takes that.
 *
 * It needs the rights to list and delete pods, beside those of `diloco status`. One thread; every wait is bounded. */
#ifndef OP_CLIENT_CHAOS_H
#define OP_CLIENT_CHAOS_H

#include "cli/cluster/cluster.h"

/* Follows `plan` (op_chaos, the random form) until it is over or `signals`, a signalfd, has something to read. The
 * record (op_chaos_report_json) is the caller's to delete. */
DL_MUST_CHECK enum dl_rc op_chaos_cluster(struct op_cluster *cluster, const char *plan, int signals, cJSON **record,
                                          struct dl_err *err);

#endif
