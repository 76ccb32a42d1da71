/* Names the job's problem when a syncer reports trouble with its volume or its bucket. Pure; any thread. */
#ifndef OP_RECONCILE_STORAGE_PROBLEM_H
#define OP_RECONCILE_STORAGE_PROBLEM_H

#include "common/status/status.h"
#include "operator/reconcile/pod.h"
#include "operator/reconcile/problem_kind.h"

/* Returns why a syncer's last run had no state to start from, or OP_PROBLEM_NONE if that is not why it ended. */
enum op_problem_kind op_missing_state(const struct op_pod *pod);

/* Returns the kind of problem as which a syncer's warning is shown. */
enum op_problem_kind op_warning_kind(enum dl_warning_code code);

struct op_stored_shape {        /* What a checkpoint in the bucket needs. */
    uint32_t shards, fragments; /* The fragments are 0 if they were tuned. */
    uint64_t parameters;
};
/* Returns false unless the pod is a syncer that has left DL_RESULT_NEEDS_SIZING. */
bool op_stored_shape_read(const struct op_pod *pod, struct op_stored_shape *out);

#endif
