/* op_preflight: everything that can be found wrong before anything of a run is made. Does I/O; one thread. */
#ifndef OP_LOCAL_PREFLIGHT_H
#define OP_LOCAL_PREFLIGHT_H

#include <stdint.h>

#include "cli/run_folder/data_check.h"
#include "cli/run_folder/rundir.h"
#include "common/err.h"
#include "common/spec/spec.h"

struct op_programs {
    char syncer[OP_PATH_MAX];
    char worker[OP_PATH_MAX];
};

/* The programs in `bin_dir`, or beside this one when it is NULL. DL_ENOTFOUND names what is missing where. */
DL_MUST_CHECK enum dl_rc op_programs_find(const char *bin_dir, struct op_programs *out, struct dl_err *err);

/* One program beside this one. */
DL_MUST_CHECK enum dl_rc op_program_find(const char *name, char out[OP_PATH_MAX], struct dl_err *err);

#define OP_RUNS_FOLDER "runs" /* Where runs are kept that have no folder of their own choice. */

/* What is checked of a job whose learners run a program of the user's own: model and data are that program's. */
DL_MUST_CHECK enum dl_rc op_preflight_trainer(const struct dl_spec *spec, const char *folder, struct dl_err *err);

/* Data as learners can use them, memory enough, fixed ports free, job not suspended, quorum within learners.max; and
 * that the run can be kept in `folder`, which need not be there yet: writable, with file locks, and room for the model.
 * `*data` gets what the data are. DL_EINVAL and others: the text says what, and what to do. */
DL_MUST_CHECK enum dl_rc op_preflight(const struct dl_spec *spec, const struct op_programs *programs,
                                      const char *folder, struct op_data *data, struct dl_err *err);

/* Compute threads of each of `learners` on this machine: what the job says, else their share of the processors that
 * this process may use. */
uint32_t op_threads_of(const struct dl_spec *spec, uint32_t learners);

#endif
