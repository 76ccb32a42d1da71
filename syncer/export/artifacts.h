/* Adds a job's results and logs (common/artifacts.h) to an export. Blocks; any thread. */
#ifndef SY_EXPORT_ARTIFACTS_H
#define SY_EXPORT_ARTIFACTS_H

#include <stdint.h>

#include "common/err.h"

/* Copies the artifacts below the folder `from` to the claimed export folder `out`. Those of another run move to its
 * subfolder. What cannot be included stays at its source, with a warning on standard error. */
DL_MUST_CHECK enum dl_rc sy_export_artifacts(const char *from, const char *out, uint64_t run, struct dl_err *err);

#endif
