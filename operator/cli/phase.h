/* op_phase: what a job's phase allows, and what to use instead. `job` is its object, from dl_json_parse.
 *
 * Pure; any thread. */
#ifndef OP_CLI_PHASE_H
#define OP_CLI_PHASE_H

#include "common/text/json.h"

const char *op_phase_of(const cJSON *job);
bool op_phase_is(const cJSON *job, const char *phase);
/* The job is over or suspended, so only its volumes are left to read. */
bool op_phase_is_at_rest(const cJSON *job);
/* Whether its own syncers serve learners that run a command of the user's. */
bool op_phase_has_scripts(const cJSON *job);
/* Whether the status describes the current spec. */
bool op_phase_is_current(const cJSON *job);

/* DL_EINVAL: this is a site's job, which has no weights or syncers of its own. */
DL_MUST_CHECK enum dl_rc op_phase_require_home(const cJSON *job, struct dl_err *err);
/* DL_EINVAL: the same, or the job is at rest. The error says how to continue it. */
DL_MUST_CHECK enum dl_rc op_phase_require_syncers(const cJSON *job, struct dl_err *err);
/* Returns the options with which `diloco submit --resume` continues a job at rest. */
const char *op_phase_resume_options(const cJSON *job);

#endif
