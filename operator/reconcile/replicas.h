/* Decides whether spec.learners.replicas follows the pools.
 *
 * A manifest may omit that field, which then means the sum over the pools. The scale subresource needs it, so the
 * operator writes the sum into the spec, and into the annotation OP_ANNOTATION_POOL_SUM. `kubectl scale` and
 * autoscalers may change the field afterwards. Their value stays until the sum differs from the annotation.
 *
 * Pure; any thread. */
#ifndef OP_RECONCILE_REPLICAS_H
#define OP_RECONCILE_REPLICAS_H

#include "operator/reconcile/labels.h"

enum op_replicas_step {
    OP_REPLICAS_KEEP,
    OP_REPLICAS_DERIVE,  /* The sum counts. Write it into the field and the annotation. */
    OP_REPLICAS_RELEASE, /* The manifest now states the field. Remove the annotation. */
};

struct op_replicas {
    enum op_replicas_step step;
    uint32_t pool_sum;
};

/* `job` is the whole object, parsed by dl_json_parse. */
struct op_replicas op_replicas_decide(const cJSON *job);

#endif
