/* Adds a job's results and logs (common/artifacts.h) to an export. Blocks; any thread. */
#ifndef SY_EXPORT_ARTIFACTS_H
#define SY_EXPORT_ARTIFACTS_H

#include <stdint.h>
#include <stdio.h>

/* Makes the claimed export folder `out` hold exactly the artifacts below the folder `from`, apart from files that no
 * export put there. Those of another run move to its subfolder. This never fails: each result that is lacking or was
 * set aside is named in `warnings`. */
void sy_export_artifacts(const char *from, const char *out, uint64_t run, FILE *warnings);

#endif
