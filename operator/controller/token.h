/* The jobs' secrets, their pods' tokens, and the key that all of them are derived from.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_TOKEN_H
#define OP_CONTROLLER_TOKEN_H

#include "common/auth/credential.h"
#include "operator/controller/context.h"
#include "operator/controller/job.h"

#define OP_TOKEN_KEY_BYTES 32
#define OP_TOKEN_TEXT_MAX 72

struct op_key {
    enum { OP_KEY_UNKNOWN, OP_KEY_ASKED, OP_KEY_KNOWN } state;
    unsigned char bytes[OP_TOKEN_KEY_BYTES];
    struct op_retry retry;
};

struct op_job_token {
    int64_t key_generation; /* The generation in which a secret of another key was last looked for. */
};

/* Requests the key unless it is known, already requested, or `key_due_ns` lies ahead. */
void op_token_fetch_key(struct op_controller *c);
/* Writes the secret of a job. False: the key is not known yet; it has been asked for. */
bool op_token_of_job(struct op_controller *c, const char *job_uid, char out[OP_TOKEN_TEXT_MAX]);
/* The job's Secret was missing and has been created. */
void op_token_on_created(struct op_job *job);
/* Whether the job's Secret was derived from another key than the operator's. */
bool op_token_check_key(struct op_controller *c, struct op_job *job, bool *may_be_missing);
/* Writes a credential of the job. False: there is no key yet, or no memory. */
bool op_token_credential(struct op_controller *c, const char *job_uid, const struct dl_credential *credential,
                         char out[DL_SECRET_BYTES_MAX]);

#endif
