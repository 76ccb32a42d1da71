/* Names the job's problem when a syncer reports trouble with its volume or its bucket. Pure; any thread. */
#ifndef OP_RECONCILE_STORAGE_PROBLEM_H
#define OP_RECONCILE_STORAGE_PROBLEM_H

#include "operator/reconcile/pod.h"

/* Returns the reason why a syncer's last run had no state to start from, or NULL if that is not why it ended. */
const char *op_missing_state_reason(const struct op_pod *pod);

/* Returns the reason under which a syncer's warning is shown. */
const char *op_warning_reason(const char *warning);

#endif
