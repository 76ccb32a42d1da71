/* Keeps a job that is over as it is when its unchanged manifest is written again.
 *
 * `kubectl replace` removes what the operator has filled into the spec, which raises the job's generation although
 * nothing was edited (life.h). Tools wait for the status to name that generation.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_UNCHANGED_H
#define OP_CONTROLLER_UNCHANGED_H

#include "operator/controller/turn.h"

struct op_job_unchanged {
    int64_t observed_generation; /* In the status, as the watch last showed it. */
};

/* Takes in each version of the status. Returns whether the job has waited for it. */
bool op_unchanged_on_status(struct op_job *job, const cJSON *status);
void op_unchanged_keep(struct turn *t);

#endif
