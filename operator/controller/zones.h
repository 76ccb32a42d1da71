/* Reads the zones of a job's pods from their nodes, tells them to the syncers, and watches the traffic between them.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_ZONES_H
#define OP_CONTROLLER_ZONES_H

#include "common/zones.h"
#include "operator/controller/turn.h"

struct op_job_zones {
    int64_t crossing_ns; /* Monotonic; since when most traffic crosses zones. 0: it does not. */
    bool is_told;        /* An event has said so. */
    bool takes_budget, has_budget;
    double interval_bytes; /* What a learner exchanges in an interval, for each parameter. */
    uint32_t interval;
};

void op_zones_on_spec(struct op_job *job, const struct dl_spec *spec);
/* Call after the job is planned. Sets the turn's `crossing`. */
void op_zones_follow(struct turn *t);

#endif
