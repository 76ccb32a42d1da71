/* Shows the learners that the syncers do not know yet, each with the phase of its start. */
#ifndef OP_CLUSTER_STARTING_H
#define OP_CLUSTER_STARTING_H

#include "cli/cluster/cluster.h"

struct op_starting { /* The job's pods, which are listed only every few seconds. Zero at first; free `pods`. */
    struct op_cluster_pod *pods;
    uint32_t count;
    int64_t due_ns;
};

/* Adds those learners to a view that op_cluster_read has filled. Adds none without the permission to list pods. */
void op_starting_add(struct op_starting *starting, struct op_cluster *cluster, struct op_view *view);

#endif
