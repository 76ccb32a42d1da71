/* Finds the job that a submission joins, and has it invite the submission's site (see join.h). */
#include "cli/submit/join.h"

#include <string.h>

#include "cli/submit/guest.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/sizing.h"
#include "common/text/quantity.h"

enum dl_rc op_submit_join_load(const struct op_submit_join *join, const char *manifest, char **document,
                               struct dl_spec **spec, struct dl_spec_warnings *warnings, struct dl_err *err)
{
    DL_AUTO_FREE char *written = NULL;
    size_t size = 0;
    if (manifest != NULL && dl_file_read(manifest, DL_JSON_BYTES_MAX, &written, &size, err) != DL_OK) {
        return err->rc;
    }
    const struct op_guest_job job = {.written = written,
                                     .home = op_cluster_job_name(join->job),
                                     .site = join->site,
                                     .learners = DL_MAX(join->count, 1u)};
    const char *origin = manifest != NULL ? manifest : "the joining job";
    if (op_guest_job_document(&job, document, err) != DL_OK) {
        return dl_err_wrap(err, "%s", origin);
    }
    return dl_spec_parse(*document, strlen(*document), origin, spec, warnings, err);
}

enum dl_rc op_submit_join_invite(struct op_submit_join *join, const struct op_cluster_place *here,
                                 const struct dl_spec *spec, struct dl_err *err)
{
    const struct op_cluster_place there = {.namespace = join->namespace != NULL ? join->namespace : here->namespace,
                                           .context = join->context,
                                           .kubeconfig = here->kubeconfig};
    struct op_invitation_request request = {.site = join->site,
                                            .url = join->url,
                                            .ca = join->ca,
                                            .learners = join->count > 0 ? join->count : dl_sizing_pool_learners(spec)};
    (void)!dl_seconds_parse(OP_INVITATION_LIFETIME, &request.seconds);
    enum dl_rc rc = op_inviter_open(join->job, &there, true, &join->home, err);
    rc = rc == DL_OK ? op_inviter_draft(&join->home, &request, &join->invitation, err) : rc;
    join->invitation.grant.is_vouched = join->home.takes_vouches; /* These are the owner's learners. */
    rc = rc == DL_OK ? op_inviter_store(&join->home, &join->invitation.grant, err) : rc;
    if (rc != DL_OK) {
        return dl_err_wrap(err, "--join %s", join->target);
    }
    printf("%s has invited site %s with %u learner%s for " OP_INVITATION_LIFETIME ", through %s\n", join->target,
           join->site, request.learners, request.learners == 1 ? "" : "s", join->invitation.url);
    return DL_OK;
}

void op_submit_join_revoke(struct op_submit_join *join)
{
    struct dl_err err;
    join->invitation.grant.is_revoked = true;
    if (op_inviter_store(&join->home, &join->invitation.grant, &err) != DL_OK) {
        fprintf(stderr, "warning: the unused invitation of site %s stays valid: %s\n", join->site, err.text);
    }
}

void op_submit_join_release(struct op_submit_join *join)
{
    free(join->invitation.text);
    op_inviter_close(&join->home);
}
