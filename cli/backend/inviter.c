/* Reads and changes a job's grants with signed orders, and writes invitations (inviter.h). */
#include "cli/backend/inviter.h"

#include <string.h>
#include <unistd.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/os/file.h"

#define CA_BYTES_MAX (DL_INVITATION_BYTES_MAX / 2)
#define SIZING_NS (900 * DL_NS_PER_SECOND) /* A GPU node has to boot, and to pull its image. */
#define SIZING_POLL_US 1000000
#define WITH_VOUCHES "grantsWithVouches" /* Only a job that takes vouches answers with this member. */

/* Sends an order to one shard, and reads its grants. The caller deletes `*response`. */
static enum dl_rc send_order(struct op_inviter *job, uint32_t shard, const struct dl_grant *grant,
                             struct dl_grants *grants, cJSON **response, struct dl_err *err)
{
    char order[DL_GRANT_ORDER_BYTES], path[DL_GRANT_ORDER_BYTES + 32];
    DL_AUTO_FREE char *text = NULL;
    dl_grant_order_make(job->secret, grant, dl_credential_now(), order);
    snprintf(path, sizeof path, "invitations?order=%s", order);
    /* A job has its address before its syncers listen. A revocation does not wait, so that it reaches the others. */
    enum dl_rc rc = job->target.ops->ask(&job->target, shard, path, !grant->is_revoked, &text, err);
    if (rc != DL_OK) {
        return !job->target.ops->is_local || rc != DL_EINVAL
                   ? rc
                   : dl_err_wrap(err, "syncer %u must be running, in a version that supports invitations", shard);
    }
    rc = dl_json_parse(text, strlen(text), response, err);
    const char *lines = dl_json_text(*response, WITH_VOUCHES, dl_json_text(*response, "grants", ""));
    return rc == DL_OK ? dl_grants_parse(lines, grants, err) : rc;
}

enum dl_rc op_inviter_store(struct op_inviter *job, const struct dl_grant *grant, struct dl_err *err)
{
    enum dl_rc result = DL_OK;
    for (uint32_t shard = 0; shard < job->spec->syncer.shards && (result == DL_OK || grant->is_revoked); shard++) {
        struct dl_grants grants = {0};
        cJSON *response = NULL;
        enum dl_rc rc = send_order(job, shard, grant, &grants, &response, err);
        const struct dl_grant *stored = dl_grants_find(&grants, grant->serial);
        const char *why = dl_json_text(response, "error", "");
        bool is_stored =
            stored != NULL && stored->is_revoked == grant->is_revoked &&
            (grant->is_revoked || (stored->expires >= grant->expires && (stored->is_vouched || !grant->is_vouched)));
        if (rc == DL_OK && (!is_stored || why[0] != 0)) {
            rc = dl_err_set(err, DL_EIO, "syncer %u did not store the change: %s", shard,
                            why[0] != 0 ? why : "try again");
        }
        cJSON_Delete(response);
        result = rc != DL_OK ? rc : result;
    }
    return result;
}

/* An invitation names the shards and is stored on their volumes, so it must wait until the operator has chosen both. */
static enum dl_rc await_sizing(struct op_cluster *cluster, struct dl_err *err)
{
    int64_t until_ns = dl_now_ns() + SIZING_NS;
    for (bool has_told = false;; usleep(SIZING_POLL_US)) {
        OP_AUTO_JOB job = {0};
        if (op_cluster_job(cluster, &job, err) != DL_OK || op_job_require_syncers(&job, err) != DL_OK) {
            return err->rc;
        }
        bool is_sizing = dl_json_bool(dl_json_member(job.status, "syncer"), "sizing", false);
        if (!is_sizing && job.status != NULL) {
            return DL_OK;
        }
        if (dl_now_ns() > until_ns) {
            return dl_err_set(err, DL_ETIMEOUT,
                              "job %s has no final syncers yet, and `diloco status ddj/%s` says why. A job that sets "
                              "syncer.shards and syncer.storage.size can invite before its first learner has started",
                              job.name, job.name);
        }
        if (is_sizing && !has_told) {
            fputs("waiting until the job's first learner has reported the model, which decides the shards\n", stderr);
            has_told = true;
        }
    }
}

enum dl_rc op_inviter_open(const char *run, const struct op_cluster_place *place, bool will_invite,
                           struct op_inviter *job, struct dl_err *err)
{
    *job = (struct op_inviter){0};
    cJSON *response = NULL;
    enum dl_rc rc = op_target_open(run, place, &job->target, err);
    rc = rc == DL_OK && will_invite && !job->target.ops->is_local ? await_sizing(job->target.cluster, err) : rc;
    rc = rc == DL_OK ? job->target.ops->secret(&job->target, job->secret, err) : rc;
    rc = rc == DL_OK ? send_order(job, 0, &(struct dl_grant){0}, &job->grants, &response, err) : rc;
    job->takes_vouches = cJSON_HasObjectItem(response, WITH_VOUCHES);
    job->manifest = strdup(dl_json_text(response, "manifest", ""));
    cJSON_Delete(response);
    if (job->manifest == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the job");
    }
    return rc == DL_OK ? dl_spec_parse_stored(job->manifest, strlen(job->manifest), "the syncer's job", &job->spec, err)
                       : rc;
}

void op_inviter_close(struct op_inviter *job)
{
    explicit_bzero(job->secret, sizeof job->secret);
    dl_spec_free(job->spec);
    free(job->manifest);
    op_target_close(&job->target);
}

static enum dl_rc read_ca(const char *path, char **out, struct dl_err *err)
{
    size_t size = 0;
    enum dl_rc rc = dl_file_read(path, CA_BYTES_MAX, out, &size, err);
    if (rc == DL_OK && (strstr(*out, "-----BEGIN CERTIFICATE-----") == NULL || strstr(*out, "PRIVATE KEY") != NULL)) {
        return dl_err_set(err, DL_EINVAL, "--ca %s must hold PEM certificates and no private key", path);
    }
    return rc;
}

static enum dl_rc write_text(struct op_inviter *job, const char *ca_path, struct op_invitation_draft *draft,
                             struct dl_err *err)
{
    DL_AUTO_FREE char *ca = NULL;
    const struct dl_grant *grant = &draft->grant;
    const struct dl_credential credential = {
        .holder = DL_HOLDER_SITE, .id = grant->first, .generation = grant->serial, .expires = grant->expires};
    struct dl_invitation invitation = {.shards = job->spec->syncer.shards,
                                       .first_learner = grant->first,
                                       .learners = grant->learners,
                                       .expires = grant->expires,
                                       .manifest = job->manifest};
    snprintf(invitation.job, sizeof invitation.job, "%s", job->spec->name);
    snprintf(invitation.site, sizeof invitation.site, "%s", grant->site);
    memcpy(invitation.url, draft->url, sizeof invitation.url);
    enum dl_rc rc = ca_path != NULL ? read_ca(ca_path, &ca, err) : DL_OK;
    rc = rc == DL_OK ? dl_credential_make(job->secret, &credential, invitation.token, err) : rc;
    if (rc != DL_OK) {
        return rc;
    }
    invitation.ca = ca;
    draft->text = dl_invitation_text(&invitation);
    return draft->text != NULL && strlen(draft->text) < DL_INVITATION_BYTES_MAX
               ? DL_OK
               : dl_err_set(err, DL_EINVAL, "the invitation would exceed 1 MiB: list folders in training.data.paths");
}

enum dl_rc op_inviter_draft(struct op_inviter *job, const struct op_invitation_request *request,
                            struct op_invitation_draft *out, struct dl_err *err)
{
    const struct dl_learners_spec *learners = &job->spec->learners;
    uint64_t now = dl_credential_now();
    *out = (struct op_invitation_draft){.grant = {.learners = request->learners,
                                                  .serial = dl_generation_now(),
                                                  .expires = now + (uint64_t)request->seconds}};
    snprintf(out->grant.site, sizeof out->grant.site, "%s", request->site);
    enum dl_rc rc = dl_grants_place(&job->grants, learners->max, now, &out->grant, err);
    rc = rc == DL_OK ? job->target.ops->public_url(&job->target, request->url, out->url, err) : rc;
    rc = rc == DL_OK ? write_text(job, request->ca, out, err) : rc;
    if (rc == DL_OK && learners->replicas + request->learners > learners->max) {
        fprintf(stderr, "warning: learners.max is %u and the job has %u learners of its own, so not all can join\n",
                learners->max, learners->replicas);
    }
    return rc;
}
