/* op_crossing: compares where a job's pods run with the intention of one zone, and words the warning.
 *
 * Pure; any thread. */
#ifndef OP_RECONCILE_CROSSING_H
#define OP_RECONCILE_CROSSING_H

#include "common/zones.h"
#include "operator/reconcile/conditions.h"

#define OP_CROSSING_BYTES_MIN 1e9 /* Less in an hour costs a few cents. */

struct op_crossing {
    const struct dl_zones *zones;
    double learner_bytes_per_hour; /* As estimated for one learner and all shards. */
    double billed_bytes_per_hour;  /* As the syncers have measured it; 0: they have not. */
    bool has_trained;
    bool takes_budget; /* The job may set sync.trafficBudget. */
    bool has_budget;
};

/* Sets `*out` while over a third of the traffic crosses zones and no budget limits it, and clears it otherwise. */
void op_crossing_judge(const struct op_crossing *crossing, struct op_problem *out);

#endif
