/* What new and resumed submissions both ask of their namespace. One thread; every wait is bounded. */
#ifndef OP_SUBMIT_CLUSTER_H
#define OP_SUBMIT_CLUSTER_H

#include "cli/cluster/cluster.h"
#include "cli/cluster/job_folder.h"
#include "cli/submit/manifests.h"

struct op_submitted {
    char job[DL_SPEC_NAME_MAX + 16], folder[OP_JOB_FOLDER_MAX];
    bool expires; /* It has a TTL. */
    bool is_site;
};

/* Checks that the claim and the Secret of the options exist. */
DL_MUST_CHECK enum dl_rc op_submit_check_options(struct op_cluster *cluster, const struct op_submission *submission,
                                                 struct dl_err *err);

/* Adapts the requests to the namespace's LimitRanges, if it may read them. */
void op_submit_fit(struct op_cluster *cluster, struct op_submission *submission);

/* `uid` gets the new object's, and may be NULL. */
DL_MUST_CHECK enum dl_rc op_submit_create(struct op_cluster *cluster, const struct op_resource *resource,
                                          const cJSON *object, char uid[OP_POD_UID_MAX], struct dl_err *err);

/* Names a new folder for one run within the bucket's URL `shared`. */
DL_MUST_CHECK enum dl_rc op_submit_bucket_url(const char *shared, char out[DL_SPEC_WEIGHTS_MAX], struct dl_err *err);

/* Writes or replaces manifests.yaml, which alone leads back to the run's folder in the bucket once the cluster is lost.
 * Prints where it is, or a warning. */
void op_submit_save_manifests(const char *folder, const struct op_submission *submission, const cJSON *job);

/* Prints what is doubtful about a manifest. */
void op_submit_print_warnings(const struct dl_spec_warnings *warnings);

#endif
