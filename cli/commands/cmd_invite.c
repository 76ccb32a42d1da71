/* diloco invite, invitations, vouch and revoke: manage the remote sites of a run or of a job in a cluster. */
#include <string.h>
#include <unistd.h>

#include "cli/backend/inviter.h"
#include "cli/commands/options.h"
#include "common/clock.h"
#include "common/grants_file.h"
#include "common/mem.h"
#include "common/text/quantity.h"
#include "common/text/quote.h"
#include "common/text/time_text.h"

#define LIFETIME_SECONDS_MAX (3650 * 86400.0)
#define RIGHTS                                                                                                         \
    "The job must be running. In a cluster, you need permission to get its Secret, and pods/proxy or\n"                \
    "pods/portforward.\n"

static const char invite_help[] =
    "usage: diloco invite RUN|ddj/JOB --site NAME [options]\n"
    "\n"
    "Write an invitation, with which another site adds learners to the job: by `diloco join`, or by `kubectl apply`\n"
    "in its own cluster. The job needs `diloco run --listen` or syncer.expose.\n" RIGHTS;
static const char list_help[] = "usage: diloco invitations [RUN|ddj/JOB]\n"
                                "\n"
                                "List a job's invitations.\n" RIGHTS;
static const char revoke_help[] =
    "usage: diloco revoke RUN|ddj/JOB SITE|LEARNER\n"
    "\n"
    "Revoke all invitations of a site, or the one that covers a learner id, and disconnect their learners.\n"
    "The job may be running or stopped. In a cluster, a running job needs the permissions of `diloco invite`, and\n"
    "a stopped one those of `diloco rollback`.";
static const char vouch_help[] =
    "usage: diloco vouch RUN|ddj/JOB SITE [--code]\n"
    "\n"
    "Merge a site's pushes even if their direction disagrees with the others', as it does when its data differs.\n"
    "Norms and NaN are still checked, but the site can then damage the model. This covers the site's active\n"
    "invitations, until they are revoked.\n" RIGHTS;

struct arguments {
    const char *run, *site, *out, *url, *ca;
    uint32_t learners;
    double seconds;
    bool renews, accepts_code;
    struct op_cluster_place place;
};

static int with_job(const char *command, const struct arguments *arguments,
                    enum dl_rc (*act)(const struct arguments *, struct op_inviter *, struct dl_err *))
{
    struct op_inviter job;
    struct dl_err err = {.text = ""};
    enum dl_rc rc = op_inviter_open(arguments->run, &arguments->place, strcmp(command, "invite") == 0, &job, &err);
    rc = rc == DL_OK ? act(arguments, &job, &err) : rc;
    op_inviter_close(&job);
    return op_cli_end(command, rc, &err);
}

static const char *expiry_of(const struct dl_grant *grant, char text[DL_TIME_TEXT_MAX])
{
    return dl_time_text((int64_t)grant->expires * DL_NS_PER_SECOND, 0, text);
}

/* --- diloco invite ------------------------------------------------------------------------------------------------ */

static enum dl_rc invite(const struct arguments *arguments, struct op_inviter *job, struct dl_err *err)
{
    char name[DL_SITE_NAME_MAX + 16], until[DL_TIME_TEXT_MAX];
    const struct op_invitation_request request = {.site = arguments->site,
                                                  .url = arguments->url,
                                                  .ca = arguments->ca,
                                                  .learners = arguments->learners,
                                                  .seconds = arguments->seconds};
    struct op_invitation_draft draft;
    const struct dl_grant *grant = &draft.grant;
    snprintf(name, sizeof name, "%s.invitation", arguments->site);
    const char *path = arguments->out != NULL ? arguments->out : name;
    enum dl_rc rc = op_inviter_draft(job, &request, &draft, err);
    rc = rc == DL_OK ? op_cli_write_private(path, draft.text, err) : rc;
    free(draft.text);
    if (rc != DL_OK) {
        return rc == DL_EEXISTS ? dl_err_wrap(err, "choose another --out") : rc;
    }
    if (op_inviter_store(job, grant, err) != DL_OK) {
        unlink(path);
        return err->rc;
    }
    printf("%s: site %s may run %u learner%s through %s until %s\n"
           "Send the file as you would a password. The site runs: diloco join %s [-- PROGRAM ARGS...]\n",
           path, grant->site, grant->learners, grant->learners == 1 ? "" : "s", draft.url, expiry_of(grant, until),
           DL_SHELL_WORD(basename(path)));
    if (arguments->url == NULL && job->target.ops->is_local) {
        puts("That is this machine's own address. If the site reaches it by another one, add --url to either command.");
    }
    return DL_OK;
}

/* An expired invitation is only revived if the site has no newer one. */
static enum dl_rc renew(const struct arguments *arguments, struct op_inviter *job, struct dl_err *err)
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
            if (op_inviter_store(job, &grant, err) != DL_OK) {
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
    const char *learners = "1", *lifetime = OP_INVITATION_LIFETIME;
    const struct dl_option options[] = {
        {"site", "NAME", "the site's name, e.g. lab-b", .text = &arguments.site},
        {"learners", "N", "how many learners it may run (default: 1)", .text = &learners},
        {"for", "TIME", "lifetime, e.g. 90m, 12h or 30d (default: 30d)", .text = &lifetime},
        {"renew", NULL, "extend the site's invitations to that time from now; the site keeps its file and learners",
         .flag = &arguments.renews},
        {"out", "FILE", "where to write it (default: NAME.invitation)", .text = &arguments.out},
        {"url", "URL", "the job's address as the site sees it, e.g. https://train.example.org", .text = &arguments.url},
        {"ca", "FILE", "the CA of a proxy that terminates TLS, unless it is a public one", .text = &arguments.ca},
        {0},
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

/* --- diloco invitations, diloco revoke, diloco vouch -------------------------------------------------------------- */

static enum dl_rc list(const struct arguments *arguments, struct op_inviter *job, struct dl_err *err)
{
    (void)arguments;
    (void)err;
    printf("%-20s %8s  %-9s  %-7s  %s\n", "site", "learners", "ids", "state", "expires");
    for (uint32_t i = 0; i < job->grants.count; i++) {
        char ids[32], until[DL_TIME_TEXT_MAX];
        const struct dl_grant *grant = &job->grants.items[i];
        const char *state = dl_grant_is_active(grant, dl_credential_now()) ? "active" : "expired";
        snprintf(ids, sizeof ids, "%u-%u", grant->first, grant->first + grant->learners - 1);
        printf("%-20s %8u  %-9s  %-7s  %s%s\n", grant->site, grant->learners, ids,
               grant->is_revoked ? "revoked" : state, expiry_of(grant, until), grant->is_vouched ? "  vouched" : "");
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

static enum dl_rc revoke_grants(const struct arguments *arguments, struct op_inviter *job, struct dl_err *err)
{
    uint32_t count = 0;
    enum dl_rc rc = DL_OK;
    for (uint32_t i = 0; i < job->grants.count; i++) {
        struct dl_grant grant = job->grants.items[i];
        if (!dl_grant_is_named(&grant, arguments->site)) {
            continue;
        }
        count++;
        grant.is_revoked = true;
        if (op_inviter_store(job, &grant, err) == DL_OK) {
            dl_grant_print_revoked(&grant, stdout);
        } else {
            rc = dl_err_wrap(err, "not revoked on every shard, so repeat this command");
        }
    }
    return count > 0 ? rc
                     : dl_err_set(err, DL_ENOTFOUND, "there is no invitation for '%s': see `diloco invitations`",
                                  arguments->site);
}

static enum dl_rc vouch(const struct arguments *arguments, struct op_inviter *job, struct dl_err *err)
{
    if (!job->takes_vouches && !arguments->accepts_code) {
        return dl_err_set(err, DL_EINVAL, "this job checks the direction of every learner, because sync.trust is open");
    }
    bool has_any = false;
    for (uint32_t i = 0; i < job->grants.count; i++) {
        struct dl_grant grant = job->grants.items[i];
        if (strcmp(grant.site, arguments->site) != 0 || !dl_grant_is_active(&grant, dl_credential_now())) {
            continue;
        }
        has_any = true;
        *(arguments->accepts_code ? &grant.accepts_code : &grant.is_vouched) = true;
        if (op_inviter_store(job, &grant, err) != DL_OK) {
            return dl_err_wrap(err, "not stored on every shard, so repeat this command");
        }
        printf("%s: site %s, learners %u-%u\n", arguments->accepts_code ? "code accepted" : "vouched", grant.site,
               grant.first, grant.first + grant.learners - 1);
    }
    return has_any ? DL_OK
                   : dl_err_set(err, DL_ENOTFOUND, "site '%s' has no active invitation: see `diloco invitations`",
                                arguments->site);
}

/* Returns -1 to continue, or the exit status. */
static int parse_site(struct op_syntax syntax, int argc, char **argv, struct arguments *arguments)
{
    syntax.place = &arguments->place;
    syntax.operands_min = syntax.operands_max = 2;
    syntax.usage = "name a run or ddj/JOB, and a site";
    struct op_parsed parsed;
    if (!op_cli_parse(&syntax, argc, argv, &parsed)) {
        return parsed.code;
    }
    arguments->run = parsed.first;
    arguments->site = parsed.operands.items[1];
    return -1;
}

int op_cmd_revoke(int argc, char **argv)
{
    struct arguments arguments = {0};
    struct dl_err err = {.text = ""};
    int code = parse_site((struct op_syntax){.command = "revoke", .help = revoke_help}, argc, argv, &arguments);
    if (code >= 0) {
        return code;
    }
    OP_AUTO_TARGET target = {0};
    enum dl_rc rc = op_target_open(arguments.run, &arguments.place, &target, &err);
    rc = rc == DL_OK ? target.ops->revoke_at_rest(&target, arguments.site, &err) : rc;
    if (rc == DL_AGAIN) {
        return with_job("revoke", &arguments, revoke_grants);
    }
    return op_cli_end("revoke", rc, &err);
}

int op_cmd_vouch(int argc, char **argv)
{
    struct arguments arguments = {0};
    const struct dl_option options[] = {
        {"code", NULL,
         "instead, let the site train with code that you have abandoned in a rollback, until the next rollback",
         .flag = &arguments.accepts_code},
        {0},
    };
    int code = parse_site((struct op_syntax){.command = "vouch", .help = vouch_help, .options = options}, argc, argv,
                          &arguments);
    return code >= 0 ? code : with_job("vouch", &arguments, vouch);
}
