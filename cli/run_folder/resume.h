/* op_resume: keeps a resume that cannot work from changing the run. Most reasons are found by reading the state first.
 * Others, such as a damaged fragment or a port in use, show only when a syncer starts; the files that were replaced by
 * then are restored from a backup in memory. Does file I/O; one thread. */
#ifndef OP_RUN_RESUME_H
#define OP_RUN_RESUME_H

#include "cli/run_folder/rundir.h"
#include "common/spec/spec.h"

/* Checks, without writing, that every shard's state can be resumed with `spec`. */
DL_MUST_CHECK enum dl_rc op_resume_check(const struct op_rundir *dir, const struct dl_spec *spec, struct dl_err *err);

struct op_resume_backup; /* Opaque. */
DL_MUST_CHECK enum dl_rc op_resume_backup_new(const struct op_rundir *dir, struct op_resume_backup **out,
                                              struct dl_err *err);
void op_resume_backup_free(struct op_resume_backup *backup); /* NULL is fine. */

enum op_resume_scope {
    OP_RESUME_JOB, /* job.json. */
    OP_RESUME_ALL, /* Also the other settings, the status and the report. */
};
DL_MUST_CHECK enum dl_rc op_resume_restore(const struct op_resume_backup *backup, const struct op_rundir *dir,
                                           enum op_resume_scope scope, struct dl_err *err);

/* Whether the run's last start has completed its training and its script, even if the export then failed. */
bool op_resume_is_complete(const struct op_rundir *dir);

#endif
