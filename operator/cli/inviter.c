/* Reads and changes a job's grants with signed orders, and writes invitations (inviter.h). */
#include "operator/cli/inviter.h"

#include <string.h>

#include "common/clock.h"
#include "common/grants_file.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/text/quote.h"
#include "operator/cli/cli.h"
#include "operator/cli/rollback.h"
#include "operator/run/shards.h"

#define CA_BYTES_MAX (DL_INVITATION_BYTES_MAX / 2)
#define POD_WAIT_NS (600 * DL_NS_PER_SECOND) /* A volume may have to be attached, or a node be started. */
#define WITH_VOUCHES "grantsWithVouches"     /* Only a job that takes vouches answers with this member. */

/* Sends an order to one shard, and reads its grants. The caller deletes `*response`. */
static enum dl_rc send_order(const struct op_inviter *job, uint32_t shard, const struct dl_grant *grant,
                             struct dl_grants *grants, cJSON **response, struct dl_err *err)
{
    char order[DL_GRANT_ORDER_BYTES], path[DL_GRANT_ORDER_BYTES + 32];
    DL_AUTO_FREE char *text = NULL;
    dl_grant_order_make(job->secret, grant, dl_credential_now(), order);
    snprintf(path, sizeof path, "/invitations?order=%s", order);
    /* A job has its address before its syncers listen. A revocation does not wait, so that it reaches the others. */
    enum dl_rc rc = job->cluster == NULL ? op_shard_ask(&job->dir, shard, false, path, &text, err)
                    : grant->is_revoked  ? op_cluster_ask_shard(job->cluster, shard, path + 1, &text, err)
                                         : op_cluster_await_shard(job->cluster, shard, path + 1, &text, err);
    if (rc != DL_OK) {
        return job->cluster != NULL || rc != DL_EINVAL
                   ? rc
                   : dl_err_wrap(err, "syncer %u must be running, in a version that supports invitations", shard);
    }
    rc = dl_json_parse(text, strlen(text), response, err);
    const char *lines = dl_json_text(*response, WITH_VOUCHES, dl_json_text(*response, "grants", ""));
    return rc == DL_OK ? dl_grants_parse(lines, grants, err) : rc;
}

enum dl_rc op_inviter_store(const struct op_inviter *job, const struct dl_grant *grant, struct dl_err *err)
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

enum dl_rc op_inviter_open(const char *run, const struct op_cluster_place *place, struct op_inviter *job,
                           struct dl_err *err)
{
    *job = (struct op_inviter){0};
    cJSON *response = NULL;
    const char *name = op_cli_job(run);
    enum dl_rc rc = op_cluster_place_check(place, name, err);
    if (rc == DL_OK && name != NULL) {
        rc = op_cluster_open_at(place, name, &job->cluster, err);
        rc = rc == DL_OK ? op_cluster_secret(job->cluster, job->secret, err) : rc;
    } else if (rc == DL_OK) {
        rc = op_rundir_open(run, &job->dir, err);
        rc = rc == DL_OK ? op_rundir_read_token(&job->dir, job->secret, err) : rc;
    }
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
    op_cluster_close(job->cluster);
}

/* --- a job at rest --- */

/* The run's lock keeps `diloco run --resume` out meanwhile. */
static enum dl_rc revoke_in_folder(const char *run, const char *name, struct dl_err *err)
{
    struct op_rundir dir;
    DL_AUTO_FD int lock = -1;
    enum dl_rc rc = op_rundir_open(run, &dir, err);
    rc = rc == DL_OK ? op_rundir_lock(&dir, &lock, err) : rc;
    if (rc != DL_OK) {
        return rc == DL_EEXISTS ? DL_AGAIN : rc;
    }
    for (uint32_t shard = 0; rc == DL_OK && shard < DL_SPEC_SHARDS_MAX; shard++) {
        char folder[32], path[OP_PATH_MAX];
        snprintf(folder, sizeof folder, "state/shard-%u", shard);
        op_rundir_path(&dir, folder, path);
        rc = dl_grants_revoke_stored(path, name, shard == 0 ? stdout : NULL, err);
        rc = rc == DL_ENOTFOUND && shard > 0 ? DL_OK : rc;
    }
    return rc;
}

enum dl_rc op_inviter_revoke_at_rest(const char *run, const struct op_cluster_place *place, const char *name,
                                     struct dl_err *err)
{
    struct op_cluster *cluster = NULL;
    const char *job = op_cli_job(run);
    enum dl_rc rc = op_cluster_place_check(place, job, err);
    if (rc != DL_OK || job == NULL) {
        return rc != DL_OK ? rc : revoke_in_folder(run, name, err);
    }
    rc = op_cluster_open_at(place, job, &cluster, err);
    rc = rc == DL_OK ? op_rollback_revoke(cluster, name, POD_WAIT_NS, err) : rc;
    op_cluster_close(cluster);
    return rc;
}

/* --- invitations --- */

static enum dl_rc url_of_cluster(struct op_cluster *cluster, char out[DL_INVITATION_URL_MAX], struct dl_err *err)
{
    cJSON *object = NULL;
    enum dl_rc rc = op_cluster_job(cluster, &object, err);
    const cJSON *status = cJSON_GetObjectItemCaseSensitive(object, "status");
    const char *url = dl_json_text(cJSON_GetObjectItemCaseSensitive(status, "syncer"), "url", "");
    if (rc == DL_OK && url[0] == 0) {
        rc = dl_err_set(err, DL_EINVAL,
                        "the job has no public address: set spec.syncer.expose and wait for "
                        "status.syncer.url, or pass --url");
    }
    rc = rc == DL_OK ? dl_invitation_url(url, out, err) : rc;
    cJSON_Delete(object);
    return rc;
}

static enum dl_rc find_url(const struct op_inviter *job, const char *given, char out[DL_INVITATION_URL_MAX],
                           struct dl_err *err)
{
    char address[OP_GATEWAY_ADDRESS_MAX], host[HOST_NAME_MAX + 1] = "", url[sizeof host + sizeof address];
    if (job->cluster != NULL) {
        return given != NULL ? dl_invitation_url(given, out, err) : url_of_cluster(job->cluster, out, err);
    }
    if (!op_shards_gateway(&job->dir, address)) {
        return dl_err_set(err, DL_EINVAL,
                          "the run does not listen for remote learners: stop it, then run "
                          "`diloco run --resume %s --listen '*:7443'`",
                          DL_SHELL_WORD(job->dir.path));
    }
    const char *port = strrchr(address, ':');
    if (port != NULL && strspn(address, "*0.:[]") > (size_t)(port - address)) { /* All interfaces. */
        (void)gethostname(host, sizeof host - 1);
    }
    snprintf(url, sizeof url, "%s%s", host, host[0] != 0 ? port : address);
    return dl_invitation_url(given != NULL ? given : url, out, err);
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

static enum dl_rc write_text(const struct op_inviter *job, const char *ca_path, struct op_invitation_draft *draft,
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

enum dl_rc op_inviter_draft(const struct op_inviter *job, const struct op_invitation_request *request,
                            struct op_invitation_draft *out, struct dl_err *err)
{
    const struct dl_learners_spec *learners = &job->spec->learners;
    uint64_t now = dl_credential_now();
    *out = (struct op_invitation_draft){.grant = {.learners = request->learners,
                                                  .serial = dl_generation_now(),
                                                  .expires = now + (uint64_t)request->seconds}};
    snprintf(out->grant.site, sizeof out->grant.site, "%s", request->site);
    enum dl_rc rc = dl_grants_place(&job->grants, learners->max, now, &out->grant, err);
    rc = rc == DL_OK ? find_url(job, request->url, out->url, err) : rc;
    rc = rc == DL_OK ? write_text(job, request->ca, out, err) : rc;
    if (rc == DL_OK && learners->replicas + request->learners > learners->max) {
        fprintf(stderr, "warning: learners.max is %u and the job has %u learners of its own, so not all can join\n",
                learners->max, learners->replicas);
    }
    return rc;
}
