/* diloco-export: the program that writes a job's weights, lists its checkpoints or takes it back to one, from the state
 * folders of its shards. */
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "common/auth/credential.h"
#include "common/bucket/bucket.h"
#include "common/env.h"
#include "common/exit_codes.h"
#include "common/grants_file.h"
#include "common/mem.h"
#include "common/os/folder.h"
#include "common/os/stop_signals.h"
#include "common/storage_notices.h"
#include "common/text/options.h"
#include "common/text/time_text.h"
#include "common/version.h"
#include "syncer/backup/listing.h"
#include "syncer/export/at_rest.h"
#include "syncer/export/fetch.h"
#include "syncer/export/rollback.h"
#include "syncer/export/serve.h"

#define SERVE_POLL_US 100000
#define TERMINATION_LOG "/dev/termination-log" /* Kubernetes copies it into the pod's status. */

static const char help[] =
    "usage: diloco-export --state-dir DIR [--state-dir DIR ...] --out DIR [--checkpoint ID]\n"
    "       diloco-export --state-dir DIR [--state-dir DIR ...] --list | --roll-back ID [--check]\n"
    "       diloco-export --state-dir DIR [--state-dir DIR ...] --name NAME | --remove ID\n"
    "       diloco-export --state-dir DIR [--state-dir DIR ...] --revoke SITE|LEARNER\n"
    "       diloco-export --state-dir DIR --shard S/N --token-file FILE --serve HOST:PORT\n"
    "       diloco-export --exports DIR --token-file FILE --serve HOST:PORT\n"
    "       diloco-export --from HOST:PORT [--from HOST:PORT ...] --token-file FILE --out DIR [--checkpoint ID]\n"
    "\n"
    "Export a job's weights as safetensors in Hugging Face layout, manage its checkpoints, or roll it back.\n"
    "Exporting is safe while the syncers run and does not block merges.";

struct arguments {
    struct sy_export_options options;
    const char *servers[DL_SPEC_SHARDS_MAX];
    uint32_t server_count;
    const char *back_to, *name, *removed, *revoked, *listen, *token_file, *upload, *exports;
    bool is_list, is_check;
    char secret[DL_SECRET_BYTES_MAX];
};

static int complain(const struct dl_err *err)
{
    fprintf(stderr, "diloco-export: %s\n", err->text);
    return err->rc == DL_ENOTFOUND || err->rc == DL_EINVAL || err->rc == DL_EEXISTS ? DL_EXIT_USAGE : DL_EXIT_FAILED;
}

static int usage(const char *text)
{
    fprintf(stderr, "diloco-export: %s (--help lists all options)\n", text);
    return DL_EXIT_USAGE;
}

static int list(const struct sy_export_options *options)
{
    struct sy_export_checkpoint *all = NULL;
    uint32_t count = 0;
    struct dl_err err;
    if (sy_export_list(options, &all, &count, &err) != DL_OK) {
        return complain(&err);
    }
    if (count == 0) {
        puts("no checkpoints");
    } else {
        printf("%-8s %-20s %-20s %10s %14s %8s %-9s %s\n", "ID", "NAME", "TIME", "ROUNDS", "TOKENS", "VAL-LOSS",
               "STATE", "VERSIONS");
    }
    for (uint32_t i = 0; i < count; i++) {
        char when[DL_TIME_TEXT_MAX];
        const char *state = sy_export_state(&all[i], options->dir_count);
        char loss[24] = "-";
        if (!isnan(all[i].loss)) {
            snprintf(loss, sizeof loss, "%.4f", all[i].loss);
        }
        printf("%-8s %-20s %-20s %10" PRIu64 " %14" PRIu64 " %8s %-9s %s\n", all[i].id_text,
               all[i].name[0] != 0   ? all[i].name
               : all[i].is_automatic ? "(automatic)"
                                     : "-",
               dl_time_text(all[i].wall_ns, 0, when), all[i].rounds, all[i].tokens, loss, state,
               all[i].clock != NULL ? all[i].clock : "?");
    }
    sy_export_free(all, count);
    return DL_EXIT_OK;
}

/* Tells the user, and the operator if this is a pod, that the weights are not at their usual place. */
static void report_subfolder(const char *place)
{
    DL_AUTO_FD int log = open(TERMINATION_LOG, O_WRONLY | O_APPEND | O_CLOEXEC);
    fprintf(stderr, DL_EXPORT_BESIDE "%s\n", place);
    if (log >= 0) {
        dprintf(log, DL_EXPORT_BESIDE "%s\n", place);
    }
}

static enum dl_rc upload(const char *job_file, const char *folder, struct dl_err *err)
{
    struct dl_spec *spec = NULL;
    struct dl_bucket_final made;
    enum dl_rc rc = dl_spec_load(job_file, &spec, NULL, err);
    rc = rc == DL_OK ? dl_bucket_upload_final(spec, folder, &made, err) : rc;
    if (rc == DL_OK && made.is_subfolder) {
        report_subfolder(made.url);
    }
    dl_spec_free(spec);
    return rc;
}

static int export(struct arguments *arguments)
{
    const struct sy_export_options *options = &arguments->options;
    const struct sy_fetch_options fetch = {.shards = arguments->server_count,
                                           .secret = arguments->secret,
                                           .checkpoint = options->checkpoint,
                                           .out = options->out,
                                           .policy = options->policy,
                                           .has_succeeded = options->has_succeeded,
                                           .get = sy_fetch_get_direct,
                                           .context = arguments->servers};
    struct sy_exported made;
    struct dl_err err;
    enum dl_rc rc = fetch.shards > 0 ? sy_fetch_weights(&fetch, &made, &err) : sy_export_weights(options, &made, &err);
    if (rc == DL_OK) {
        sy_exported_print(&made, made.folder);
        if (strcmp(made.folder, options->out) != 0) {
            report_subfolder(made.folder);
        }
        rc = arguments->upload != NULL ? upload(arguments->upload, made.folder, &err) : DL_OK;
    }
    free(made.clock);
    return rc == DL_OK ? DL_EXIT_OK : complain(&err);
}

static int serve(const struct arguments *arguments)
{
    /* The operator's reader and a user's download may share a volume. Their host names are their pod names. */
    char host[HOST_NAME_MAX + 1] = "", name[sizeof host + sizeof "reader-"];
    snprintf(name, sizeof name, "reader-%s", gethostname(host, sizeof host) == 0 ? host : "");
    struct sy_listing listing = {.state_dir = arguments->options.dirs[0]};
    bool decides = arguments->exports == NULL && arguments->options.first_shard == 0; /* Only shard 0 keeps a list. */
    const struct sy_export_server_options options = {.listen = arguments->listen,
                                                     .state_dir = arguments->options.dirs[0],
                                                     .exports = arguments->exports,
                                                     .secret = arguments->secret,
                                                     .name = name,
                                                     .shard = arguments->options.first_shard,
                                                     .complete_list = decides ? sy_listing_poll : NULL,
                                                     .context = &listing};
    struct sy_export_server *server = NULL;
    struct dl_err err;
    if (sy_export_server_start(&options, &server, &err) != DL_OK) {
        return complain(&err);
    }
    while (!dl_stop_signal_is_pending() && !sy_export_server_is_idle(server)) {
        usleep(SERVE_POLL_US);
    }
    sy_export_server_stop(server);
    sy_listing_release(&listing);
    return DL_EXIT_OK;
}

static int roll_back(const struct sy_export_options *options, bool is_check)
{
    char id[SY_EXPORT_TEXT_MAX];
    struct dl_err err;
    if (sy_rollback(options, is_check, id, &err) != DL_OK) {
        return complain(&err);
    }
    printf(is_check ? "%s\n" : "rolled back to checkpoint %s\n", id);
    return DL_EXIT_OK;
}

static int edit_checkpoints(struct arguments *arguments)
{
    char id[SY_EXPORT_TEXT_MAX];
    struct dl_err err;
    struct sy_export_options *options = &arguments->options;
    options->checkpoint = arguments->removed != NULL ? arguments->removed : options->checkpoint;
    enum dl_rc rc = arguments->removed != NULL ? sy_at_rest_remove(options, id, &err)
                                               : sy_at_rest_make(options, arguments->name, id, &err);
    if (rc != DL_OK) {
        return complain(&err);
    }
    printf("%s %s\n", arguments->removed != NULL ? "removed" : "checkpoint", id);
    return DL_EXIT_OK;
}

static int revoke_site(const struct sy_export_options *options, const char *name)
{
    struct dl_err err;
    for (uint32_t i = 0; i < options->dir_count; i++) {
        enum dl_rc rc = dl_grants_revoke_stored(options->dirs[i], name, i == 0 ? stdout : NULL, &err);
        /* An interrupted `diloco invite` may have reached only the first shards. */
        if (rc != DL_OK && (rc != DL_ENOTFOUND || options->first_shard + i == 0)) {
            return complain(&err);
        }
    }
    return DL_EXIT_OK;
}

/* Reads "1/3". */
static bool read_shard(const char *text, struct sy_export_options *options)
{
    char more;
    return sscanf(text, "%4" SCNu32 "/%4" SCNu32 "%c", &options->first_shard, &options->shards, &more) == 2 &&
           options->first_shard < options->shards && options->shards <= DL_SPEC_SHARDS_MAX;
}

/* Returns what is wrong with the combination of options, or NULL. */
static const char *find_conflict(const struct arguments *arguments)
{
    const struct sy_export_options *options = &arguments->options;
    bool is_rollback = arguments->back_to != NULL, is_server = arguments->listen != NULL;
    bool is_export = options->out != NULL, is_remote = arguments->server_count > 0;
    if (arguments->name != NULL || arguments->removed != NULL) {
        bool has_more = is_remote || is_export || is_rollback || is_server || arguments->is_list ||
                        arguments->is_check || arguments->revoked != NULL ||
                        (arguments->removed != NULL && (arguments->name != NULL || options->checkpoint != NULL));
        bool has_folders = options->shards > 0 ? options->dir_count == 1 : options->dir_count > 0;
        return has_folders && !has_more ? NULL : "--name and --remove each go with --state-dir and --shard only";
    }
    if (arguments->revoked != NULL) {
        bool has_more = is_remote || is_export || is_rollback || is_server || arguments->is_list || arguments->is_check;
        return options->dir_count > 0 && !has_more ? NULL : "--revoke goes with --state-dir and --shard only";
    }
    if (arguments->exports != NULL) {
        bool has_more = options->dir_count > 0 || is_remote || is_export || is_rollback || arguments->is_list;
        return is_server && arguments->token_file != NULL && !has_more
                   ? NULL
                   : "--exports goes with --serve and --token-file only";
    }
    if ((options->dir_count > 0) == is_remote || arguments->is_list + is_rollback + is_server + is_export != 1) {
        return "either --state-dir or --from is needed, and one of --out, --list, --roll-back and --serve";
    }
    if (!is_export && (options->checkpoint != NULL || is_remote || arguments->upload != NULL)) {
        return "--checkpoint goes with --out, as do --from and --upload";
    }
    if (!is_rollback && (arguments->is_check || (options->shards > 0 && !is_server))) {
        return "--check and --shard go with --roll-back (--shard also with --serve)";
    }
    if ((options->shards > 0 || is_server) && options->dir_count != 1) {
        return "--shard goes with one --state-dir, as does --serve";
    }
    return (is_server || is_remote) != (arguments->token_file != NULL) ? "--token-file goes with --serve and --from"
                                                                       : NULL;
}

/* Returns -1 to continue, or the exit status. */
static int parse(int argc, char **argv, struct arguments *out)
{
    const char *shard = NULL;
    bool wants_version = false;
    const struct dl_option options[] = {
        {"state-dir", "DIR", "a shard's state folder; repeat it for each shard, in order", .text = out->options.dirs,
         .count = &out->options.dir_count, .count_max = DL_SPEC_SHARDS_MAX},
        {"from", "HOST:PORT", "read a shard from its export server instead; repeat it for each shard, in order",
         .text = out->servers, .count = &out->server_count, .count_max = DL_SPEC_SHARDS_MAX},
        {"out", "DIR", "output folder; created if missing, and refused if it holds another run's weights",
         .text = &out->options.out},
        {"checkpoint", "ID",
         "a checkpoint's id, name or versions (see --list), or `good` for the newest one that has proved sound "
         "(default: the newest versions)",
         .text = &out->options.checkpoint},
        {"upload", "JOB", "also upload the output to the bucket that this job file names", .text = &out->upload},
        {"list", NULL, "list the checkpoints, newest first", .flag = &out->is_list},
        {"roll-back", "ID",
         "roll the job back to a checkpoint; stop its syncers and learners first (for a local run, use `diloco run "
         "--resume RUN --checkpoint ID`)",
         .text = &out->back_to},
        {"check", NULL, "only verify that the rollback is possible, and print the checkpoint's id",
         .flag = &out->is_check},
        {"shard", "S/N",
         "the folder holds shard S (from 0) of N, and the others are on other machines; --check all of them before you "
         "roll one back",
         .text = &shard},
        {"name", "NAME",
         "make a checkpoint while no syncer runs; with --shard, the others need the id that shard 0 prints as "
         "--checkpoint",
         .text = &out->name},
        {"remove", "ID", "remove a checkpoint while no syncer runs", .text = &out->removed},
        {"revoke", "SITE", "revoke a site's invitations while no syncer runs, as `diloco revoke` does",
         .text = &out->revoked},
        {"serve", "HOST:PORT", "run an export server for the folder, until SIGTERM or an hour without requests",
         .text = &out->listen},
        {"exports", "DIR", "serve the exports in this folder instead of a shard's state", .text = &out->exports},
        {"token-file", "FILE", "the job's secret, for --serve and --from", .text = &out->token_file},
        {"version", .flag = &wants_version},
        {.before = "Exit status: 0 success, 1 failure, 2 invalid arguments or nothing found."},
    };
    struct dl_operands operands;
    struct dl_err err;
    if (dl_options_parse(options, argc, argv, &operands, &err) != DL_OK) {
        return usage(err.text);
    }
    if (operands.wants_help || wants_version) {
        wants_version ? (void)puts("diloco-export " DL_VERSION) : dl_options_help(help, options);
        return DL_EXIT_OK;
    }
    if (shard != NULL && !read_shard(shard, &out->options)) {
        return usage("--shard wants a shard and their number, as in 1/3");
    }
    const char *conflict = operands.count > 0 ? "unexpected argument" : find_conflict(out);
    return conflict != NULL ? usage(conflict) : -1;
}

static int run(struct arguments *arguments)
{
    if (arguments->name != NULL || arguments->removed != NULL) {
        return edit_checkpoints(arguments);
    }
    if (arguments->back_to != NULL) {
        arguments->options.checkpoint = arguments->back_to;
        return roll_back(&arguments->options, arguments->is_check);
    }
    return arguments->is_list ? list(&arguments->options) : export(arguments);
}

/* The volume's own checkpoints can be used without the bucket. But the bucket may have any checkpoint that the volume
 * lacks, and any name. */
static int run_without_list(struct arguments *arguments, const struct dl_err *unlisted)
{
    struct sy_export_options lookup = arguments->options;
    struct sy_export_checkpoint found;
    struct dl_err err;
    lookup.checkpoint = arguments->back_to != NULL   ? arguments->back_to
                        : arguments->removed != NULL ? arguments->removed
                                                     : lookup.checkpoint;
    struct sy_export_checkpoint *all = NULL;
    uint32_t count = 0;
    if (sy_export_list(&lookup, &all, &count, &err) != DL_OK) {
        return complain(&err);
    }
    sy_export_free(all, count);
    if (arguments->is_list) {
        fputs("warning: only the checkpoints on the volumes are read\n", stderr);
        (void)list(&arguments->options);
    }
    bool is_possible =
        arguments->name != NULL
            ? arguments->name[0] == 0
            : !arguments->is_list && sy_export_find(&lookup, arguments->removed == NULL, &found, &err) != DL_ENOTFOUND;
    return is_possible ? run(arguments) : complain(unlisted);
}

/* Whoever supervises the job knows best, since a script can still fail it. Otherwise the syncers have the last word. */
static bool has_succeeded(const struct sy_export_options *options)
{
    char path[PATH_MAX];
    const char *told = getenv(DL_ENV_EXPORT_FINISHED);
    bool have_all = options->dir_count > 0;
    for (uint32_t s = 0; s < options->dir_count; s++) {
        have_all = have_all && access(dl_path_join(options->dirs[s], DL_SUCCEEDED_FILE, path), F_OK) == 0;
    }
    return told != NULL ? strcmp(told, "1") == 0 : have_all;
}

int main(int argc, char **argv)
{
    static struct arguments arguments;
    struct dl_err err;
    int code = parse(argc, argv, &arguments);
    if (code >= 0) {
        return code;
    }
    arguments.options.policy = dl_export_policy_of_environment();
    arguments.options.has_succeeded = has_succeeded(&arguments.options);
    if (arguments.token_file != NULL) {
        if (dl_secret_read(arguments.token_file, arguments.secret, &err) != DL_OK) {
            return complain(&err);
        }
        dl_stop_signals_block(); /* Both sides of a transfer release their snapshots before they exit. */
    }
    if (arguments.revoked != NULL) {
        return revoke_site(&arguments.options, arguments.revoked);
    }
    if (arguments.listen != NULL) {
        return serve(&arguments);
    }
    bool exports_newest = arguments.options.out != NULL && arguments.options.checkpoint == NULL;
    bool needs_list = !exports_newest && arguments.options.dir_count > 0 && arguments.options.first_shard == 0;
    if (!needs_list || sy_listing_complete(arguments.options.dirs[0], &err) == DL_OK) {
        return run(&arguments);
    }
    return run_without_list(&arguments, &err);
}
