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
    bool is_ours;                       /* The job began without syncer.shards, under an operator that chooses them. */
    uint32_t shards, fragments;         /* 0: the spec's value, or its default. */
    bool lacks_shards, lacks_fragments; /* The current spec omits them. */
};

/* `saved` is status.controllerState, or NULL. `is_new`: the job has yet to be sized for the first time. */
void op_shape_init(struct op_job *job, const cJSON *saved, bool is_new);
void op_shape_on_spec(struct op_job *job, const cJSON *object);
/* Parses the job's manifest, with the chosen values in place of omitted ones. The caller frees `*out`. */
DL_MUST_CHECK enum dl_rc op_shape_parse(const struct op_job *job, struct dl_spec **out, struct dl_err *err);
void op_shape_choose(struct op_job *job, uint32_t shards, uint32_t fragments);
/* Returns whether the spec has all chosen values, and otherwise writes them. The status must name them already. */
bool op_shape_publish(struct op_controller *c, struct op_job *job);
void op_shape_save(const struct op_job *job, struct dl_json_out *out);

#endif
