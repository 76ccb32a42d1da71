/* Checks what a new job needs of its cluster before any node is rented: storage, quota, and a node for the syncers.
 *
 * What the user may not read is skipped. One thread; every wait is bounded. */
#ifndef OP_SUBMIT_READINESS_H
#define OP_SUBMIT_READINESS_H

#include "cli/cluster/cluster.h"

struct op_readiness {
    const cJSON *job;    /* As it would be created. */
    uint64_t parameters; /* The size of a custom model; 0: unknown. */
    uint32_t code_parts; /* ConfigMaps that are created with it. */
    bool keeps_name;     /* So the job would use claims that have its name. */
};

/* Prints warnings. DL_EINVAL: the syncers could never start, and the error names the fix. Any other failure is the
 * connection's. */
DL_MUST_CHECK enum dl_rc op_readiness_check(struct op_cluster *cluster, const struct op_readiness *wanted,
                                            struct dl_err *err);

#endif
