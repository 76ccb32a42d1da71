/* op_submit_start: `diloco submit` for a new job, up to the point where it can be followed. One thread. */
#ifndef OP_SUBMIT_START_H
#define OP_SUBMIT_START_H

#include "cli/submit/cluster.h"
#include "cli/submit/join.h"

/* The submission's code is packed already. If `join` names a job, that first invites this cluster, which is `place`. */
DL_MUST_CHECK enum dl_rc op_submit_start(struct op_cluster *cluster, struct op_submission submission,
                                         struct op_submit_join *join, const struct op_cluster_place *place,
                                         struct op_submitted *out, struct dl_err *err);

#endif
