/* op_manifests: the objects of a submitted job. They are the user's job, whose learners run the submitted command, and
 * immutable ConfigMaps that hold the code. In a pod, release/images/start.py unpacks the code and runs the command.
 *
 * Pure; any thread. */
#ifndef OP_SUBMIT_MANIFESTS_H
#define OP_SUBMIT_MANIFESTS_H

#include <cjson/cJSON.h>

#include "cli/submit/archive.h"
#include "common/spec/spec.h"

/* The PyTorch version is the one that tests/pytorch.sh installs. The image has gcc, for torch.compile, but no git. */
#define OP_DEFAULT_IMAGE "pytorch/pytorch:2.16.0-cuda13.2-cudnn9-runtime"

#define OP_ANNOTATION_SUBMISSION "diloco.dev/submission" /* See resume.h. */
#define OP_CODE_VOLUME "diloco-code"
#define OP_DATA_VOLUME "diloco-data"
#define OP_SUBMIT_GPU "nvidia.com/gpu"

struct op_submission {
    const char *document;       /* The job as the user wrote it, in JSON, */
    const struct dl_spec *spec; /* and parsed. */
    const char *name;
    const char *namespace;  /* NULL: the objects name none. */
    char *const *command;   /* Ends with NULL. NULL: the pools keep their commands. */
    char *const *evaluator; /* The same for spec.evaluator.command. An empty list removes it. */
    const char *bucket_url; /* Replaces spec.bucket.url unless it is NULL. */
    const char *invitation; /* The file of an invitation, for a job that joins another; or NULL. */
    struct op_archive code;
    const char *image, *requirements, *data_claim, *secret; /* Each may be NULL. */
    uint32_t gpus;                                          /* 0: as in the template. */
    const char *record;                                     /* The value of OP_ANNOTATION_SUBMISSION, or NULL. */
    bool is_stored;                                         /* The document comes from the API server. */
    bool omits_storage;                                     /* Requests no ephemeral storage. */
};

/* Renders and validates the job; the caller frees it. DL_EINVAL: the options conflict with its templates. */
DL_MUST_CHECK enum dl_rc op_manifests_job(const struct op_submission *submission, cJSON **out, struct dl_err *err);

/* Writes the rendered job and the submission's code as YAML. */
DL_MUST_CHECK enum dl_rc op_manifests_print(const struct op_submission *submission, const cJSON *job, FILE *file,
                                            struct dl_err *err);
/* Warns of pools that have resource claims and no process count, or several pods per learner and the default image. */
void op_manifests_warn(const cJSON *job, FILE *file);

/* These return NULL if there is none. */
cJSON *op_manifests_pools(const cJSON *job);
const cJSON *op_manifests_pod(const cJSON *pool);
cJSON *op_manifests_learner(const cJSON *pool);
cJSON *op_manifests_secret_source(const cJSON *container, const char *secret); /* Its entry in envFrom. */

uint32_t op_manifests_part_count(const struct op_submission *submission);
/* Renders the ConfigMap with one part of the code. With a `job_uid`, it is deleted with the job. NULL: no memory. */
cJSON *op_manifests_part(const struct op_submission *submission, uint32_t index, const char *job_uid);
/* The same for the Secret with the invitation. */
cJSON *op_manifests_invitation(const struct op_submission *submission, const char *job_uid);

#endif
