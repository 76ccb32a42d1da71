/* One reconcile pass over one job. Nothing of it stays.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_TURN_H
#define OP_CONTROLLER_TURN_H

#include "operator/controller/cache.h"
#include "operator/controller/context.h"
#include "operator/controller/job.h"
#include "operator/reconcile/problems.h"

struct turn {
    struct op_controller *c;
    struct op_job *job;
    struct op_bucket *bucket; /* NULL: no pods. */
    struct op_bucket *spares; /* NULL: no spare pods. */
    int64_t now_ns, wall_ns;
    struct op_wanted wanted; /* The job's, restricted by its invitation and by remote learners. */
    struct op_plan plan;
    struct dl_spec *spec; /* Parsed only when something has to be rendered; NULL until then. */
    struct op_problem problem;
    struct op_problem asides[OP_ASIDES]; /* Further ones, which its message names. */
    struct op_problem crossing;          /* Much traffic crosses zones. */
    enum op_risk risk;
    enum op_availability availability;
    bool lacks_weights;         /* A syncer is loading them, or waiting for them. */
    struct op_problem failover; /* What a failover is waiting for. */
    bool is_failover_underway;  /* That is no obstacle. */
    bool is_finishing;          /* The budget is reached, so learners end by themselves. */
    bool is_exporting;
    bool is_provisional; /* The syncers may still be replaced (setup.h), */
    bool holds_set;      /* or are being replaced, so their StatefulSet and the job file are not applied. */
    bool has_other_key;  /* The job's secret was derived from a signing key that the operator no longer has. */
};

uint32_t op_turn_count_syncers(const struct turn *t);

#endif
