/* op_guest_job: the job of `diloco submit --join`, whose learners train a job elsewhere.
 *
 * Pure; any thread. */
#ifndef OP_SUBMIT_GUEST_H
#define OP_SUBMIT_GUEST_H

#include "common/spec/spec.h"

struct op_guest_job {
    const char *written; /* The user's manifest, which may be the inviting job's. NULL: there is none. */
    const char *home, *site;
    uint32_t learners; /* Without a manifest. */
};

/* Returns the job as JSON, without the fields that only the inviting job can have. The caller frees it. */
DL_MUST_CHECK enum dl_rc op_guest_job_document(const struct op_guest_job *job, char **out, struct dl_err *err);

#endif
