/* What new and resumed submissions both ask of their namespace. One thread; every wait is bounded. */
#ifndef OP_CLI_SUBMIT_CLUSTER_H
#define OP_CLI_SUBMIT_CLUSTER_H

#include "operator/cli/cluster.h"
#include "operator/submit/manifests.h"

/* Checks that the claim and the Secret of the options exist. */
DL_MUST_CHECK enum dl_rc op_submit_check_options(struct op_cluster *cluster, const struct op_submission *submission,
                                                 struct dl_err *err);

/* Adapts the requests to the namespace's LimitRanges and ResourceClaimTemplates, if it may read them. Returns what
 * the submission borrows from then on, which the caller frees. */
cJSON *op_submit_fit(struct op_cluster *cluster, struct op_submission *submission);

/* `uid` gets the new object's, and may be NULL. */
DL_MUST_CHECK enum dl_rc op_submit_create(struct op_cluster *cluster, const struct op_resource *resource,
                                          const cJSON *object, char uid[OP_POD_UID_MAX], struct dl_err *err);

/* Names a new folder for one run within the bucket's URL `shared`. */
DL_MUST_CHECK enum dl_rc op_submit_bucket_url(const char *shared, char out[DL_SPEC_WEIGHTS_MAX], struct dl_err *err);

#endif
