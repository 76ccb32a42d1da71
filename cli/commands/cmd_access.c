/* diloco token, diloco ban: who may take part in a run, or command it. */
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "cli/commands/options.h"
#include "common/auth/credential.h"
#include "common/clock.h"
#include "common/mem.h"
#include "common/spec/spec.h"
#include "common/text/quantity.h"

#define LIFETIME_SECONDS_MAX 1e12 /* What is added to the time of day stays a number of 64 bits. */

static const char token_help[] =
    "usage: diloco token [RUN|ddj/JOB] --learner N | --evaluator N | --admin | --read-only [options]\n"
    "\n"
    "Create an access token. A learner's new token replaces its old one as soon as it is used. For a job in a\n"
    "cluster, you need permission to get the job's Secret.";
static const char ban_help[] =
    "usage: diloco ban RUN|ddj/JOB LEARNER\n"
    "\n"
    "Disconnect a learner, or `evaluator`, and revoke its token. Its replacements are refused too, until you\n"
    "create a new token with `diloco token`. For a job in a cluster, you need permission to get the job's Secret\n"
    "and pods/proxy or pods/portforward.";

struct arguments {
    const char *run, *secret, *out, *lifetime, *id;
    struct op_cluster_place place; /* For a job in a cluster. */
    struct dl_credential credential;
};

/* "90m" in seconds; 0: it is no such time. */
static uint64_t parse_lifetime(const char *text)
{
    double seconds = 0;
    return dl_seconds_parse(text, &seconds) && seconds <= LIFETIME_SECONDS_MAX ? (uint64_t)seconds : 0;
}

static bool parse_id(const char *text, uint32_t *out)
{
    uint64_t value = 0;
    bool is_id = dl_whole_parse(text, DL_SPEC_LEARNERS_MAX - 1, &value);
    *out = (uint32_t)value;
    return is_id;
}

static int parse(int argc, char **argv, struct arguments *out)
{
    const char *learner = NULL, *evaluator = NULL;
    bool is_admin = false, is_reader = false;
    const struct dl_option options[] = {
        {"learner", "N", "for joining as learner N", .text = &learner, .is_single = true},
        {"evaluator", "N", "for joining as evaluator N", .text = &evaluator, .is_single = true},
        {"admin", NULL, "for commands to the syncers, such as POST /stop", .flag = &is_admin},
        {"read-only", NULL, "for dashboards and monitoring", .flag = &is_reader},
        {"for", "TIME", "lifetime, e.g. 90m, 12h or 30d (default: no expiry)", .text = &out->lifetime},
        {"out", "FILE", "write the token to a file that only you can read, instead of printing it", .text = &out->out},
        {"secret", "FILE", "instead of RUN: the secret of manually started syncers (their --token-file)",
         .text = &out->secret},
        {0},
    };
    const struct op_syntax syntax = {.command = "token",
                                     .help = token_help,
                                     .options = options,
                                     .place = &out->place,
                                     .operands_max = 1,
                                     .usage =
                                         "name one run, and one of --learner N, --evaluator N, --admin, --read-only"};
    struct op_parsed parsed;
    if (!op_cli_parse(&syntax, argc, argv, &parsed)) {
        return parsed.code;
    }
    int kinds = (learner != NULL) + (evaluator != NULL) + is_admin + is_reader;
    out->run = parsed.first;
    out->id = learner != NULL ? learner : evaluator;
    out->credential.holder = learner != NULL     ? DL_HOLDER_LEARNER
                             : evaluator != NULL ? DL_HOLDER_EVALUATOR
                             : is_admin          ? DL_HOLDER_ADMIN
                                                 : DL_HOLDER_READER;
    return kinds == 1 && (out->run == NULL || out->secret == NULL) ? OP_CLI_RUN
                                                                   : op_cli_usage("token", "%s", syntax.usage);
}

static enum dl_rc read_secret(const struct arguments *arguments, char out[DL_SECRET_BYTES_MAX], struct dl_err *err)
{
    if (arguments->secret != NULL) {
        return op_target_refuse_place(&arguments->place, err) == DL_OK ? dl_secret_read(arguments->secret, out, err)
                                                                       : err->rc;
    }
    OP_AUTO_TARGET target = {0};
    enum dl_rc rc = op_target_open(arguments->run, &arguments->place, &target, err);
    return rc == DL_OK ? target.ops->secret(&target, out, err) : rc;
}

enum dl_rc op_cli_write_private(const char *path, const char *text, struct dl_err *err)
{
    DL_AUTO_FD int fd = open(path, O_WRONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600);
    bool is_written = fd >= 0 && dprintf(fd, "%s\n", text) > 0;
    return is_written ? DL_OK : dl_err_errno(err, errno == EEXIST ? DL_EEXISTS : DL_EIO, errno, "write %s", path);
}

static enum dl_rc give_out(const char *token, const char *path, struct dl_err *err)
{
    if (path == NULL) {
        puts(token);
        return DL_OK;
    }
    unlink(path); /* An older file might be readable for others. */
    return op_cli_write_private(path, token, err);
}

int op_cmd_token(int argc, char **argv)
{
    struct arguments arguments = {0};
    struct dl_err err = {.text = ""};
    char secret[DL_SECRET_BYTES_MAX], token[DL_SECRET_BYTES_MAX];
    int code = parse(argc, argv, &arguments);
    if (code != OP_CLI_RUN) {
        return code;
    }
    struct dl_credential *credential = &arguments.credential;
    uint64_t now = (uint64_t)(dl_wall_ns() / DL_NS_PER_SECOND);
    uint64_t lifetime = arguments.lifetime != NULL ? parse_lifetime(arguments.lifetime) : 0;
    if (arguments.lifetime != NULL && lifetime == 0) {
        return op_cli_usage("token", "--for '%s': write 90m, 12h or 30d", arguments.lifetime);
    }
    if (arguments.id != NULL && !parse_id(arguments.id, &credential->id)) {
        return op_cli_usage("token", "'%s': ids are numbers from 0 to %d", arguments.id, DL_SPEC_LEARNERS_MAX - 1);
    }
    credential->expires = lifetime > 0 ? now + lifetime : 0;
    credential->generation = arguments.id != NULL ? dl_generation_now() : 0; /* A later one replaces this one. */
    enum dl_rc rc = read_secret(&arguments, secret, &err);
    rc = rc == DL_OK ? dl_credential_make(secret, credential, token, &err) : rc;
    rc = rc == DL_OK ? give_out(token, arguments.out, &err) : rc;
    explicit_bzero(secret, sizeof secret);
    return op_cli_end("token", rc, &err);
}

int op_cmd_ban(int argc, char **argv)
{
    struct op_cluster_place place = {0};
    OP_AUTO_TARGET target = {0};
    uint32_t id = 0;
    struct dl_err err = {.text = ""};
    const struct op_syntax syntax = {.command = "ban",
                                     .help = ban_help,
                                     .place = &place,
                                     .operands_min = 2,
                                     .operands_max = 2,
                                     .usage = "name a run, or ddj/JOB, and the number of a learner"};
    struct op_parsed parsed;
    if (!op_cli_parse(&syntax, argc, argv, &parsed)) {
        return parsed.code;
    }
    bool is_evaluator = strcmp(parsed.operands.items[1], "evaluator") == 0;
    if (!is_evaluator && !parse_id(parsed.operands.items[1], &id)) {
        return op_cli_usage("ban", "%s", syntax.usage);
    }
    if (op_target_open(parsed.first, &place, &target, &err) != DL_OK ||
        target.ops->ban(&target, is_evaluator, id, &err) != DL_OK) {
        return op_cli_fail("ban", &err);
    }
    if (is_evaluator) {
        puts("the evaluator is banned");
    } else {
        printf("%" PRIu32 " is banned\n", id);
    }
    return DL_EXIT_OK;
}
