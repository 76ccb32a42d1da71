/* The names and limits of a job's artifacts: the files that its syncers keep for its scripts.
 *
 *   results/PATH                  what scripts write to their results folder
 *   replaced/TIME/PATH            a result that one pod overwrote without having seen it
 *   logs/PROCESS.TIME.log         the end of one container's output
 *   crashes/PROCESS.TIME.log      the same for a container that failed
 *   training/...                  the optimizer state, striped over all shards. It is never exported.
 *
 * Shard 0 has all the others. docs/protocol.md describes the requests. */
#ifndef DL_COMMON_ARTIFACTS_H
#define DL_COMMON_ARTIFACTS_H

#include <stdint.h>

#define DL_ARTIFACTS_FOLDER "artifacts" /* In a state folder, an export and a bucket. */
#define DL_ARTIFACTS_RUN_FILE ".run"    /* In an export's folder of artifacts: the id of their run. */
#define DL_ARTIFACTS_RESULTS "results"
#define DL_ARTIFACTS_LOGS "logs"
#define DL_ARTIFACTS_CRASHES "crashes"
#define DL_ARTIFACTS_REFUSALS ".not-stored.txt" /* Ends the name of a list of results that were refused. */

#define DL_ARTIFACTS_RESULTS_BYTES (UINT64_C(1024) << 20)
#define DL_ARTIFACTS_REPLACED_BYTES (UINT64_C(256) << 20)
#define DL_ARTIFACTS_LOG_BYTES (UINT64_C(64) << 20) /* For logs, and again for crashes. */
#define DL_ARTIFACTS_BYTES (DL_ARTIFACTS_RESULTS_BYTES + DL_ARTIFACTS_REPLACED_BYTES + 2 * DL_ARTIFACTS_LOG_BYTES)
#define DL_ARTIFACTS_FILES_MAX 4096 /* In each of the folders above. */

#endif
