/* The names and limits of a job's artifacts: the files that its syncers keep for its scripts.
 *
 *   results/PATH                  what scripts write to their results folder
 *   replaced/TIME/PATH            a result that a pod overwrote without having seen it, or that a rollback set aside
 *   logs/PROCESS.TIME.log         the end of one container's output
 *   crashes/PROCESS.TIME.log      the same for a container that failed
 *   revisions/ID.json             the image, code, command and packages that have trained
 *   revisions/requirements-ID.txt the versions that a program's first learner has installed
 *   cache/...                     archives of installed requirements and compiled kernels. They are never exported.
 *   training/...                  the optimizer state, striped over all shards. It is never exported.
 *
 * Shard 0 has all the others. docs/protocol.md describes the requests. */
#ifndef DL_COMMON_ARTIFACTS_H
#define DL_COMMON_ARTIFACTS_H

#include <stdint.h>

#define DL_ARTIFACTS_FOLDER "artifacts" /* In a state folder, an export and a bucket. */
#define DL_ARTIFACTS_RUN_FILE ".run"    /* In an export's folder of artifacts: the id of their run. */
/* Beside it, and in every other folder of artifacts: their index (syncer/artifacts/index.h). The line of a file begins
 * with "F" and a tab, and ends with a tab and its name. */
#define DL_ARTIFACTS_INDEX_FILE ".index"
/* In a local run: when a script failed, in ns, one line each. A last line without a newline is the supervisor's
 * heartbeat. It counts as a failure once the file is not locked, since the scripts die with their supervisor. */
#define DL_ARTIFACTS_FAILURES_FILE ".failures"
/* In a local run: for each start of a script, by its uid, the results that it had open for writing when it
 * got a signal (common/open_files.h). The list holds for writes up to its own modification time. The
 * script's next step removes it. */
#define DL_ARTIFACTS_SIGNALED_FOLDER ".signaled"
#define DL_ARTIFACTS_RESULTS "results"
#define DL_ARTIFACTS_LOGS "logs"
#define DL_ARTIFACTS_CRASHES "crashes"
#define DL_ARTIFACTS_REFUSALS ".not-stored.txt" /* Ends the name of a list of refused results, from 0.4.0. */

/* Results and replaced results each get this much more: two copies of the model in 16 bits. */
#define DL_ARTIFACTS_BYTES_PER_PARAMETER 4
#define DL_ARTIFACTS_RESULTS_BYTES (UINT64_C(1024) << 20)
#define DL_ARTIFACTS_REPLACED_BYTES (UINT64_C(256) << 20)
#define DL_ARTIFACTS_LOG_BYTES (UINT64_C(64) << 20)  /* For logs, and again for crashes. */
#define DL_ARTIFACTS_CACHE_BYTES (UINT64_C(8) << 30) /* It uses only room that nothing else needs. */
#define DL_ARTIFACTS_BYTES (DL_ARTIFACTS_RESULTS_BYTES + DL_ARTIFACTS_REPLACED_BYTES + 2 * DL_ARTIFACTS_LOG_BYTES)
#define DL_ARTIFACTS_FILES_MAX 4096 /* In each of the folders above. */

#endif
