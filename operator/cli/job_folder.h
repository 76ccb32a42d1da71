/* op_job_folder: the folder in ./runs that holds the logs, weights and manifests of a job in a cluster. Does I/O. */
#ifndef OP_CLI_JOB_FOLDER_H
#define OP_CLI_JOB_FOLDER_H

#include "operator/submit/manifests.h"

#define OP_JOB_FOLDER_MAX (DL_SPEC_NAME_MAX + 32)

/* Returns `out`: runs/JOB, or runs/JOB-NUMBER if that holds another run, as it may on another machine. */
const char *op_job_folder(const cJSON *job, char out[OP_JOB_FOLDER_MAX]);

/* Writes or replaces manifests.yaml, which alone leads back to the run's folder in the bucket once the cluster is lost.
 * Prints where it is, or a warning. */
void op_job_folder_save_manifests(const char *folder, const struct op_submission *submission, const cJSON *job);

#endif
