/* diloco invite, invitations and revoke: manage the remote sites of a run or of a job in a cluster. */
#include <string.h>

#include "common/auth/grants.h"
#include "common/auth/invitation.h"
#include "common/clock.h"
#include "common/exit_codes.h"
#include "common/mem.h"
#include "common/os/file.h"
#include "common/text/quantity.h"
#include "common/text/quote.h"
#include "common/text/time_text.h"
#include "operator/cli/cli.h"
#include "operator/cli/options.h"
#include "operator/run/shards.h"

#define LIFETIME_SECONDS_MAX (3650 * 86400.0)
#define CA_BYTES_MAX (DL_INVITATION_BYTES_MAX / 2)
#define RIGHTS "The job must be running. In a cluster, you need permission to get its Secret and pods/proxy.\n"

static const char invite_help[] =
    "usage: diloco invite RUN|ddj/JOB --site NAME [options]\n"
    "\n"
    "Write an invitation, with which another site adds learners to the job: by `diloco join`, or by `kubectl apply`\n"
    "in its own cluster. The job needs `diloco run --listen` or syncer.expose.\n" RIGHTS "\n"
    "  --site NAME      the site's name, e.g. lab-b\n"
    "  --learners N     how many learners it may run (default: 1)\n"
    "  --for TIME       lifetime, e.g. 90m, 12h or 30d (default: 30d)\n"
    "  --renew          extend the site's invitations to that time from now; the site keeps its file and learners\n"
    "  --out FILE       where to write it (default: NAME.invitation)\n"
    "  --url URL        the job's address as the site sees it, e.g. https://train.example.org\n"
    "  --ca FILE        the CA of a proxy that terminates TLS, unless it is a public one\n"
    "\n" OP_CLUSTER_HELP;
static const char list_help[] = "usage: diloco invitations [RUN|ddj/JOB]\n"
                                "\n"
                                "List a job's invitations.\n" RIGHTS "\n" OP_CLUSTER_HELP;
static const char revoke_help[] =
    "usage: diloco revoke RUN|ddj/JOB SITE|LEARNER\n"
    "\n"
    "Revoke all invitations of a site, or the one that covers a learner id, and disconnect their learners.\n" RIGHTS
    "\n" OP_CLUSTER_HELP;

struct arguments {
    const char *run, *site, *out, *url, *ca;
    uint32_t learners;
    double seconds;
    bool renews;
    struct op_cluster_place place;
};

/* --- talking to the job's syncers --------------------------------------------------------------------------------- */

struct job {
    struct op_cluster *cluster; /* NULL: a run, in `dir`. */
    struct op_rundir dir;
    char secret[DL_SECRET_BYTES_MAX];
    struct dl_grants grants; /* According to shard 0. */
    char *manifest;
    struct dl_spec *spec;
};

/* Sends an order to one shard, and reads its grants. The caller deletes `*response`. */
static enum dl_rc send_order(const struct job *job, uint32_t shard, const struct dl_grant *grant,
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
        return job->cluster != NULL
                   ? rc
                   : dl_err_wrap(err, "syncer %u must be running, in a version that supports invitations", shard);
    }
    rc = dl_json_parse(text, strlen(text), response, err);
    return rc == DL_OK ? dl_grants_parse(dl_json_text(*response, "grants", ""), grants, err) : rc;
}

/* A new grant stops at the first failure, since shard 0 decides conflicts. A revocation reaches every shard it can. */
static enum dl_rc store_grant(const struct job *job, const struct dl_grant *grant, struct dl_err *err)
{
    enum dl_rc result = DL_OK;
    for (uint32_t shard = 0; shard < job->spec->syncer.shards && (result == DL_OK || grant->is_revoked); shard++) {
        struct dl_grants grants = {0};
        cJSON *response = NULL;
        enum dl_rc rc = send_order(job, shard, grant, &grants, &response, err);
        const struct dl_grant *stored = dl_grants_find(&grants, grant->serial);
        const char *why = dl_json_text(response, "error", "");
        bool is_stored = stored != NULL && stored->is_revoked == grant->is_revoked &&
                         (grant->is_revoked || stored->expires >= grant->expires);
        if (rc == DL_OK && (!is_stored || why[0] != 0)) {
            rc = dl_err_set(err, DL_EIO, "syncer %u did not store the change: %s", shard,
                            why[0] != 0 ? why : "try again");
        }
        cJSON_Delete(response);
        result = rc != DL_OK ? rc : result;
    }
    return result;
}

static enum dl_rc open_job(const struct arguments *arguments, struct job *job, struct dl_err *err)
{
    cJSON *response = NULL;
    const char *name = op_cli_job(arguments->run);
    enum dl_rc rc = op_cluster_place_check(&arguments->place, name, err);
    if (rc == DL_OK && name != NULL) {
        rc = op_cluster_open_at(&arguments->place, name, &job->cluster, err);
        rc = rc == DL_OK ? op_cluster_secret(job->cluster, job->secret, err) : rc;
    } else if (rc == DL_OK) {
        rc = op_rundir_open(arguments->run, &job->dir, err);
        rc = rc == DL_OK ? op_rundir_read_token(&job->dir, job->secret, err) : rc;
    }
    rc = rc == DL_OK ? send_order(job, 0, &(struct dl_grant){0}, &job->grants, &response, err) : rc;
    job->manifest = strdup(dl_json_text(response, "manifest", ""));
    cJSON_Delete(response);
    if (job->manifest == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for the job");
    }
    return rc == DL_OK ? dl_spec_parse_stored(job->manifest, strlen(job->manifest), "the syncer's job", &job->spec, err)
                       : rc;
}

static int with_job(const char *command, const struct arguments *arguments,
                    enum dl_rc (*act)(const struct arguments *, const struct job *, struct dl_err *))
{
    struct job job = {0};
    struct dl_err err = {.text = ""};
    enum dl_rc rc = open_job(arguments, &job, &err);
    rc = rc == DL_OK ? act(arguments, &job, &err) : rc;
    explicit_bzero(job.secret, sizeof job.secret);
    dl_spec_free(job.spec);
    free(job.manifest);
    op_cluster_close(job.cluster);
    return rc == DL_OK ? DL_EXIT_OK : op_cli_fail(command, &err);
}

static const char *expiry_of(const struct dl_grant *grant, char text[DL_TIME_TEXT_MAX])
{
    return dl_time_text((int64_t)grant->expires * DL_NS_PER_SECOND, 0, text);
}

/* --- diloco invite ------------------------------------------------------------------------------------------------ */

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

static enum dl_rc find_url(const struct job *job, const char *given, char out[DL_INVITATION_URL_MAX],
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

static enum dl_rc write_invitation(const struct arguments *arguments, const struct job *job,
                                   const struct dl_grant *grant, const char *path, struct dl_invitation *invitation,
                                   struct dl_err *err)
{
    DL_AUTO_FREE char *ca = NULL;
    const struct dl_credential credential = {
        .holder = DL_HOLDER_SITE, .id = grant->first, .generation = grant->serial, .expires = grant->expires};
    *invitation = (struct dl_invitation){.shards = job->spec->syncer.shards,
                                         .first_learner = grant->first,
                                         .learners = grant->learners,
                                         .expires = grant->expires,
                                         .manifest = job->manifest};
    snprintf(invitation->job, sizeof invitation->job, "%s", job->spec->name);
    snprintf(invitation->site, sizeof invitation->site, "%s", grant->site);
    enum dl_rc rc = find_url(job, arguments->url, invitation->url, err);
    rc = rc == DL_OK && arguments->ca != NULL ? read_ca(arguments->ca, &ca, err) : rc;
    rc = rc == DL_OK ? dl_credential_make(job->secret, &credential, invitation->token, err) : rc;
    if (rc != DL_OK) {
        return rc;
    }
    invitation->ca = ca;
    DL_AUTO_FREE char *text = dl_invitation_text(invitation);
    invitation->ca = NULL;
    if (text == NULL || strlen(text) >= DL_INVITATION_BYTES_MAX) {
        return dl_err_set(err, DL_EINVAL, "the invitation would exceed 1 MiB: list folders in training.data.paths");
    }
    return op_cli_write_private(path, text, err);
}

static enum dl_rc invite(const struct arguments *arguments, const struct job *job, struct dl_err *err)
{
    char name[DL_SITE_NAME_MAX + 16], until[DL_TIME_TEXT_MAX];
    struct dl_invitation invitation;
    const struct dl_learners_spec *learners = &job->spec->learners;
    uint64_t now = dl_credential_now();
    struct dl_grant grant = {
        .learners = arguments->learners, .serial = dl_generation_now(), .expires = now + (uint64_t)arguments->seconds};
    snprintf(grant.site, sizeof grant.site, "%s", arguments->site);
    snprintf(name, sizeof name, "%s.invitation", grant.site);
    const char *path = arguments->out != NULL ? arguments->out : name;
    enum dl_rc rc = dl_grants_place(&job->grants, learners->max, now, &grant, err);
    rc = rc == DL_OK ? write_invitation(arguments, job, &grant, path, &invitation, err) : rc;
    if (rc != DL_OK) {
        return rc == DL_EEXISTS ? dl_err_wrap(err, "choose another --out") : rc;
    }
    if (store_grant(job, &grant, err) != DL_OK) {
        unlink(path);
        return err->rc;
    }
    printf("%s: site %s may run %u learner%s through %s until %s\n"
           "Send the file as you would a password. The site runs: diloco join %s [-- PROGRAM ARGS...]\n",
           path, grant.site, grant.learners, grant.learners == 1 ? "" : "s", invitation.url, expiry_of(&grant, until),
           DL_SHELL_WORD(basename(path)));
    if (arguments->url == NULL && job->cluster == NULL) {
        puts("That is this machine's own address. If the site reaches it by another one, add --url to either command.");
    }
    if (learners->replicas + grant.learners > learners->max) {
        fprintf(stderr, "warning: learners.max is %u and the job has %u learners of its own, so not all can join\n",
                learners->max, learners->replicas);
    }
    return DL_OK;
}

/* An expired invitation is only revived if the site has no newer one. */
static enum dl_rc renew(const struct arguments *arguments, const struct job *job, struct dl_err *err)
{
    char until[DL_TIME_TEXT_MAX];
    uint64_t now = dl_credential_now();
    bool is_newest = true, has_any = false;
    for (uint32_t i = job->grants.count; i-- > 0;) {
        struct dl_grant grant = job->grants.items[i];
        if (strcmp(grant.site, arguments->site) != 0) {
            continue;
        }
        if (!grant.is_revoked && (is_newest || dl_grant_is_active(&grant, now))) {
            grant.expires = DL_MAX(grant.expires, now + (uint64_t)arguments->seconds);
            if (store_grant(job, &grant, err) != DL_OK) {
                return dl_err_wrap(err, "not renewed on every shard");
            }
            printf("renewed: site %s, learners %u-%u, until %s\n", grant.site, grant.first,
                   grant.first + grant.learners - 1, expiry_of(&grant, until));
            has_any = true;
        }
        is_newest = false;
    }
    return has_any ? DL_OK
                   : dl_err_set(err, DL_ENOTFOUND, "site '%s' has no invitation to renew: see `diloco invitations`",
                                arguments->site);
}

int op_cmd_invite(int argc, char **argv)
{
    struct arguments arguments = {0};
    const char *learners = "1", *lifetime = "30d";
    const struct dl_option options[] = {
        {"site", .text = &arguments.site}, {"learners", .text = &learners},
        {"for", .text = &lifetime},        {"renew", .flag = &arguments.renews},
        {"out", .text = &arguments.out},   {"url", .text = &arguments.url},
        {"ca", .text = &arguments.ca},     {0},
    };
    const struct op_syntax syntax = {.command = "invite",
                                     .help = invite_help,
                                     .options = options,
                                     .place = &arguments.place,
                                     .operands_min = 1,
                                     .operands_max = 1,
                                     .usage = "name one run or ddj/JOB, and --site NAME"};
    struct op_parsed parsed;
    if (!op_cli_parse(&syntax, argc, argv, &parsed)) {
        return parsed.code;
    }
    if (arguments.site == NULL) {
        return op_cli_usage("invite", "%s", syntax.usage);
    }
    if (!dl_site_name_is_valid(arguments.site)) {
        return op_cli_usage(
            "invite", "--site '%s': use up to %d lowercase letters, digits and inner hyphens, starting with a letter",
            arguments.site, DL_SITE_NAME_MAX - 1);
    }
    if (!op_cli_count(learners, DL_GRANT_IDS_MAX, &arguments.learners)) {
        return op_cli_usage("invite", "--learners '%s': use a number from 1 to %d", learners, DL_GRANT_IDS_MAX);
    }
    if (!dl_seconds_parse(lifetime, &arguments.seconds) || arguments.seconds < 1 ||
        arguments.seconds > LIFETIME_SECONDS_MAX) {
        return op_cli_usage("invite", "--for '%s': use a time from 1s to 3650d", lifetime);
    }
    if (arguments.renews &&
        (arguments.out != NULL || arguments.url != NULL || arguments.ca != NULL || strcmp(learners, "1") != 0)) {
        return op_cli_usage("invite", "--renew changes only the lifetime: for anything else, write a new invitation");
    }
    arguments.run = parsed.first;
    return with_job("invite", &arguments, arguments.renews ? renew : invite);
}

/* --- diloco invitations, diloco revoke ---------------------------------------------------------------------------- */

static enum dl_rc list(const struct arguments *arguments, const struct job *job, struct dl_err *err)
{
    (void)arguments;
    (void)err;
    printf("%-20s %8s  %-9s  %-7s  %s\n", "site", "learners", "ids", "state", "expires");
    for (uint32_t i = 0; i < job->grants.count; i++) {
        char ids[32], until[DL_TIME_TEXT_MAX];
        const struct dl_grant *grant = &job->grants.items[i];
        const char *state = dl_grant_is_active(grant, dl_credential_now()) ? "active" : "expired";
        snprintf(ids, sizeof ids, "%u-%u", grant->first, grant->first + grant->learners - 1);
        printf("%-20s %8u  %-9s  %-7s  %s\n", grant->site, grant->learners, ids, grant->is_revoked ? "revoked" : state,
               expiry_of(grant, until));
    }
    return DL_OK;
}

int op_cmd_invitations(int argc, char **argv)
{
    struct arguments arguments = {0};
    const struct op_syntax syntax = {.command = "invitations",
                                     .help = list_help,
                                     .place = &arguments.place,
                                     .operands_max = 1,
                                     .usage = "name one run or ddj/JOB"};
    struct op_parsed parsed;
    if (!op_cli_parse(&syntax, argc, argv, &parsed)) {
        return parsed.code;
    }
    arguments.run = parsed.first;
    return with_job("invitations", &arguments, list);
}

static enum dl_rc revoke_grants(const struct arguments *arguments, const struct job *job, struct dl_err *err)
{
    uint32_t learner = 0, count = 0;
    enum dl_rc rc = DL_OK;
    bool is_id = op_cli_count(arguments->site, DL_GRANT_IDS_MAX, &learner);
    for (uint32_t i = 0; i < job->grants.count; i++) {
        struct dl_grant grant = job->grants.items[i];
        if (is_id ? !dl_grant_covers(&grant, learner) : strcmp(grant.site, arguments->site) != 0) {
            continue;
        }
        count++;
        grant.is_revoked = true;
        if (store_grant(job, &grant, err) == DL_OK) {
            printf("revoked: site %s, learners %u-%u\n", grant.site, grant.first, grant.first + grant.learners - 1);
        } else {
            rc = dl_err_wrap(err, "not revoked on every shard, so repeat this command");
        }
    }
    return count > 0 ? rc
                     : dl_err_set(err, DL_ENOTFOUND, "there is no invitation for '%s': see `diloco invitations`",
                                  arguments->site);
}

int op_cmd_revoke(int argc, char **argv)
{
    struct arguments arguments = {0};
    const struct op_syntax syntax = {.command = "revoke",
                                     .help = revoke_help,
                                     .place = &arguments.place,
                                     .operands_min = 2,
                                     .operands_max = 2,
                                     .usage = "name a run or ddj/JOB, and a site"};
    struct op_parsed parsed;
    if (!op_cli_parse(&syntax, argc, argv, &parsed)) {
        return parsed.code;
    }
    arguments.run = parsed.first;
    arguments.site = parsed.operands.items[1];
    return with_job("revoke", &arguments, revoke_grants);
}
