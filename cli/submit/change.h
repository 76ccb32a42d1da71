/* op_submit_resume: `diloco submit --resume`, up to the point where the job can be followed.
 *
 * New code is stored before the job names it, and the change is one patch, so an interruption leaves the job either as
 * it was or changed. The operator then replaces the learners. One thread; every wait is bounded. */
#ifndef OP_SUBMIT_CHANGE_H
#define OP_SUBMIT_CHANGE_H

#include "cli/submit/cluster.h"

struct op_resume_options {
    const char *job;
    const char *manifest, *checkpoint; /* Each may be NULL. */
    uint64_t budget;                   /* 0: as it is. */
    bool keeps_code, continues, is_dry_run;
};

/* `given` holds the command and the options of this call. */
DL_MUST_CHECK enum dl_rc op_submit_resume(struct op_cluster *cluster, const struct op_resume_options *options,
                                          const struct op_submission *given, struct op_submitted *out,
                                          struct dl_err *err);

#endif
