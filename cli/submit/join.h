/* op_submit_join: the part of `diloco submit --join` that concerns the inviting job.
 *
 * One thread; every wait is bounded. */
#ifndef OP_SUBMIT_JOIN_H
#define OP_SUBMIT_JOIN_H

#include "cli/backend/inviter.h"

struct op_submit_join {
    /* The options; NULL: not given. */
    const char *target, *namespace, *site, *learners, *url, *ca;
    /* What follows from them. */
    char context[PATH_MAX], job[sizeof "ddj/" + DL_SPEC_NAME_MAX];
    uint32_t count; /* 0: as many as the manifest runs. */
    struct op_inviter home;
    struct op_invitation_draft invitation;
};

/* Makes the joining job from `manifest`, which may be NULL. The caller frees `*document` and `*spec`. */
DL_MUST_CHECK enum dl_rc op_submit_join_load(const struct op_submit_join *join, const char *manifest, char **document,
                                             struct dl_spec **spec, struct dl_spec_warnings *warnings,
                                             struct dl_err *err);

/* Gets a valid invitation for the job `spec` into `join->invitation`. */
DL_MUST_CHECK enum dl_rc op_submit_join_invite(struct op_submit_join *join, const struct op_cluster_place *here,
                                               const struct dl_spec *spec, struct dl_err *err);
void op_submit_join_revoke(struct op_submit_join *join); /* For an invitation that no job has got. */
void op_submit_join_release(struct op_submit_join *join);

#endif
