/* Warns of a claim that only one node can attach, in a job that may need it on several.
 *
 * A claim that the user may not read is skipped. One thread; every wait is bounded. */
#ifndef OP_SUBMIT_SHARED_CLAIMS_H
#define OP_SUBMIT_SHARED_CLAIMS_H

#include "cli/cluster/cluster.h"

/* `job` is the object as it would be created. */
void op_shared_claims_warn(struct op_cluster *cluster, const cJSON *job);

#endif
