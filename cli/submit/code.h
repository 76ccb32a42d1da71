/* op_submit_code: moves a submission's code between the working folder and the job's ConfigMaps.
 *
 * One thread; every wait is bounded. */
#ifndef OP_SUBMIT_CODE_H
#define OP_SUBMIT_CODE_H

#include "cli/cluster/cluster.h"
#include "cli/submit/manifests.h"

/* Packs the working folder, which must hold the script of `command`, into `submission->code`. */
DL_MUST_CHECK enum dl_rc op_submit_code_pack(struct op_submission *submission, char *const *command,
                                             struct dl_err *err);
/* Whether the working folder has the script, module or program that `command` runs. */
bool op_submit_code_is_here(char *const *command);

/* Creates the ConfigMaps that the job does not have yet. */
DL_MUST_CHECK enum dl_rc op_submit_code_store(struct op_cluster *cluster, const struct op_submission *submission,
                                              const char *job_uid, struct dl_err *err);
/* Reads code back from the ConfigMaps in the array `names`. */
DL_MUST_CHECK enum dl_rc op_submit_code_load(struct op_cluster *cluster, const cJSON *names, struct op_archive *out,
                                             struct dl_err *err);
/* Deletes the ConfigMaps in `names` that the job owns, and that neither its pods nor the JSON text `wanted` name.
 * `names` keeps those that are worth another try. */
void op_submit_code_prune(struct op_cluster *cluster, cJSON *names, const char *job_uid, const char *wanted);

#endif
