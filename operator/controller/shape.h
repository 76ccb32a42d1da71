/* The shards and fragments that the operator has chosen for a job whose manifest omits them (setup.h).
 *
 * They are written into the spec, where commands and earlier operators read them. `kubectl replace` removes them again,
 * so the saved state is what counts, and the CRD accepts only the values that the status names.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_SHAPE_H
#define OP_CONTROLLER_SHAPE_H

#include "operator/controller/context.h"
#include "operator/controller/job.h"

struct op_job_shape {
    bool lacks_shards, lacks_fragments; /* The current spec omits them. */
};

void op_shape_on_spec(struct op_job *job, const cJSON *object);
/* Parses the job's manifest, with the chosen values in place of omitted ones. The caller frees `*out`. */
DL_MUST_CHECK enum dl_rc op_shape_parse(const struct op_job *job, struct dl_spec **out, struct dl_err *err);
/* Returns whether the spec has all chosen values, and otherwise writes them. The status must name them already. */
bool op_shape_publish(struct op_controller *c, struct op_job *job);

#endif
