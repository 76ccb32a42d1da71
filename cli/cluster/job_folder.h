/* op_job_folder: the folder in ./runs that holds the logs, weights and manifests of a job in a cluster. Does I/O. */
#ifndef OP_CLIENT_JOB_FOLDER_H
#define OP_CLIENT_JOB_FOLDER_H

#include "cli/cluster/job_object.h"

#define OP_JOB_FOLDER_MAX (DL_SPEC_NAME_MAX + 32)
#define OP_MANIFESTS_FILE "manifests.yaml"

/* Returns `out`: runs/JOB, or runs/JOB-NUMBER if that holds another run, as it may on another machine. */
const char *op_job_folder(const struct op_job_object *job, char out[OP_JOB_FOLDER_MAX]);

#endif
