/* op_inviter: the owner's access to the invitations of a run or of a job in a cluster, through its syncers.
 *
 * One thread; every wait is bounded. */
#ifndef OP_TARGET_INVITER_H
#define OP_TARGET_INVITER_H

#include "cli/backend/target.h"
#include "common/auth/grants.h"

#define OP_INVITATION_LIFETIME "30d" /* The default. */

struct op_inviter {
    struct op_target target;
    char secret[DL_SECRET_BYTES_MAX];
    struct dl_grants grants; /* According to shard 0. */
    bool takes_vouches;      /* False with sync.trust open. */
    char *manifest;
    struct dl_spec *spec;
};

/* `run` is a run's folder or ddj/JOB. `will_invite`: it first waits while the operator may still replace the job's
 * syncers. Close `job` after a failure too. */
DL_MUST_CHECK enum dl_rc op_inviter_open(const char *run, const struct op_cluster_place *place, bool will_invite,
                                         struct op_inviter *job, struct dl_err *err);
void op_inviter_close(struct op_inviter *job);

struct op_invitation_request {
    const char *site;
    const char *url, *ca; /* NULL: the job's own address, and no CA file. */
    uint32_t learners;
    double seconds;
};

struct op_invitation_draft {
    struct dl_grant grant;
    char url[DL_INVITATION_URL_MAX];
    char *text; /* The invitation's file. The caller frees it. */
};

/* Writes an invitation, which is valid once its grant is stored. Warns if the job has no room for its learners. */
DL_MUST_CHECK enum dl_rc op_inviter_draft(struct op_inviter *job, const struct op_invitation_request *request,
                                          struct op_invitation_draft *out, struct dl_err *err);

/* A new grant stops at the first failure, since shard 0 decides conflicts. A revocation reaches every shard it can. */
DL_MUST_CHECK enum dl_rc op_inviter_store(struct op_inviter *job, const struct dl_grant *grant, struct dl_err *err);

#endif
