/* The command line of diloco-worker, read and explained after one table of options. */
#include "worker/train/args.h"

#include <string.h>

#include "common/env.h"
#include "common/mem.h"
#include "common/text/options.h"

#define CONNECTED (WK_LEARN | WK_EVALUATE)
#define ALL (CONNECTED | WK_GENERATE | WK_DATA)

static bool take_level(const struct dl_option *option, const char *text)
{
    struct dl_err ignored;
    return dl_log_level_parse(text, option->context, &ignored) == DL_OK;
}

static bool take_settings(const struct dl_option *option, const char *text)
{
    *(bool *)option->context = strcmp(text, "manifest") == 0;
    return *(bool *)option->context || strcmp(text, "syncer") == 0;
}

/* Writes the options of `command`, which their `id` names. For 0 it writes all, to find the command among them. */
static void list_options(struct wk_args *args, enum wk_command command, struct dl_option *out)
{
    const struct dl_option all[] = {
        {"job", "FILE", "the job's manifest, YAML or JSON", .text = &args->job, .id = CONNECTED | WK_DATA,
         .is_required = true, .variable = DL_ENV_JOB_FILE},
        {"endpoints", "URL[,URL..]", "ws:// or wss:// host:port of syncer shard 0, 1, ..", .text = &args->endpoints,
         .id = CONNECTED, .is_required = true, .variable = DL_ENV_ENDPOINTS},
        {"token-file", "FILE", "file with the job's token", .text = &args->token_file, .id = CONNECTED,
         .variable = DL_ENV_TOKEN_FILE},
        {"learner", "N", "wanted learner id; default: any that is free", .integer = &args->learner, .least = -1,
         .most = INT32_MAX, .id = WK_LEARN, .variable = DL_ENV_LEARNER},
        {"uid", "UID", "unique name of this process; default: derived from host and process id", .text = &args->uid,
         .id = CONNECTED, .variable = DL_ENV_UID},
        {"incarnation", "N",
         "start count of this learner: a higher one replaces a lower one at once; default: not counted",
         .unsigned_64 = &args->incarnation, .id = CONNECTED, .variable = DL_ENV_INCARNATION},
        {"serve-listen", "ADDRESS",
         "address:port where joiners may fetch this learner's state, or off; default: the "
         "address by which it reaches the syncer, a free port",
         .text = &args->serve_listen, .id = WK_LEARN, .variable = DL_ENV_SERVE_LISTEN},
        {"serve-address", "HOST", "host or host:port to advertise to peers", .text = &args->serve_address,
         .id = WK_LEARN, .variable = DL_ENV_SERVE_ADDRESS},
        {"threads", "N",
         "compute threads; default: spec.training.threads, else the cores that this process may use "
         "(evaluate, generate: 1)",
         .integer = (int32_t *)&args->threads, .least = 1, .most = 256, .id = CONNECTED | WK_GENERATE,
         .variable = DL_ENV_THREADS},
        {"export", "DIR", "folder for model.safetensors, config.json and evaluations.jsonl",
         .text = &args->export_folder, .id = WK_EVALUATE, .is_required = true},
        {"tls-ca", "FILE", "CA bundle (PEM) for wss://; default: the system's", .text = &args->tls_ca, .id = CONNECTED,
         .variable = DL_ENV_CA_FILE},
        {"tls-cert", "FILE", "PEM file with a client certificate", .text = &args->tls_cert, .id = CONNECTED,
         .variable = DL_ENV_CERT_FILE},
        {"tls-key", "FILE", "PEM file with its key", .text = &args->tls_key, .id = CONNECTED,
         .variable = DL_ENV_KEY_FILE},
        {"step-seconds", "S", "minimum duration of an inner step, to pace a learner; default: 0",
         .number = &args->step_seconds, .most = 86400, .id = WK_LEARN, .variable = DL_ENV_STEP_SECONDS},
        {"settings", "FROM", "where batch size and optimizer settings come from: syncer or manifest; default: syncer",
         .take = take_settings, .context = &args->own_settings, .id = WK_LEARN},
        {"grace-seconds", "S", "after SIGTERM or SIGINT the process has ended within S; default: 10",
         .number = &args->grace_seconds, .least = 0.1, .most = 3600, .id = CONNECTED},
        {"weights", "DIR", "folder with model.safetensors and config.json", .text = &args->weights, .id = WK_GENERATE,
         .is_required = true},
        {"prompt", "TEXT", "text to continue (token IDs, unless the vocabulary is bytes); default: a line break",
         .text = &args->prompt, .id = WK_GENERATE},
        {"tokens", "N", "tokens to generate; default: 400", .integer = (int32_t *)&args->tokens, .least = 1,
         .most = 1e9, .id = WK_GENERATE},
        {"temperature", "T", "0: always the likeliest token; default: 0.8", .number = &args->temperature, .most = 100,
         .id = WK_GENERATE},
        {"top-k", "K", "only among the K likeliest tokens; default: 40; 0: all", .integer = (int32_t *)&args->top_k,
         .most = 1e9, .id = WK_GENERATE},
        {"top-p", "P", "cumulative probability for nucleus sampling; default: 1", .number = &args->top_p, .most = 1,
         .id = WK_GENERATE},
        {"seed", "S", "the same seed makes the same text; default: 1", .unsigned_64 = &args->seed, .id = WK_GENERATE},
        {"log-level", "L", "debug, info, warn or error; default: info", .take = take_level, .context = &args->log_level,
         .id = ALL},
        {"version", .flag = &args->version, .id = ALL},
    };
    for (size_t i = 0; i < DL_COUNT_OF(all); i++) {
        *out = all[i];
        out->is_required &= command != 0;
        out->variable = command != 0 ? out->variable : NULL;
        out += command == 0 || (all[i].id & command) != 0;
    }
    *out = (struct dl_option){0};
}

static const struct {
    const char *name;
    enum wk_command command;
    const char *help;
} commands[] = {
    {"learn", WK_LEARN, "trains as a learner of a job until the job is over"},
    {"evaluate", WK_EVALUATE, "measures the global model's validation loss during training, and exports it at the end"},
    {"generate", WK_GENERATE, "generates text with exported weights"},
    {"data", WK_DATA, "validates a job's data and describes it as JSON"},
};

void wk_args_help(enum wk_command command)
{
    struct wk_args unused;
    struct dl_option options[DL_OPTIONS_MAX];
    fputs(command == 0 ? "usage: diloco-worker learn|evaluate|generate|data [options]\n" : "", stdout);
    for (size_t i = 0; i < DL_COUNT_OF(commands); i++) {
        if (command == 0 || command == commands[i].command) {
            printf("%sdiloco-worker %s: ", command == 0 ? "\n" : "", commands[i].name);
            list_options(&unused, commands[i].command, options);
            dl_options_help(commands[i].help, options);
        }
    }
    puts("\n  --help, --version\n\n"
         "Exit status: 0 finished or stopped as asked, 1 failed (may be tried again), 2 wrong arguments or input,\n"
         "3 refused by the syncer, 4 timed out, 6 the job ended without it.");
}

static enum wk_command find_command(const char *name)
{
    for (size_t i = 0; i < DL_COUNT_OF(commands); i++) {
        if (strcmp(name, commands[i].name) == 0) {
            return commands[i].command;
        }
    }
    return 0;
}

static enum dl_rc check(const struct wk_args *args, const struct dl_option *options, struct dl_err *err)
{
    for (const struct dl_option *o = options; o->name != NULL; o++) {
        if (o->text != NULL && o->text != &args->prompt && *o->text != NULL && **o->text == 0) {
            return dl_err_set(err, DL_EINVAL, "--%s is empty: give %s (%s)", o->name, o->value, o->help);
        }
    }
    if ((args->tls_cert == NULL) != (args->tls_key == NULL)) {
        return dl_err_set(err, DL_EINVAL, "--tls-cert and --tls-key go together; one of them is missing");
    }
    return DL_OK;
}

enum dl_rc wk_args_parse(int argc, char **argv, struct wk_args *args, struct dl_err *err)
{
    struct dl_option options[DL_OPTIONS_MAX];
    struct dl_operands operands = {0};
    *args = (struct wk_args){.learner = -1,
                             .log_level = DL_LOG_INFO,
                             .grace_seconds = 10,
                             .tokens = 400,
                             .top_k = 40,
                             .temperature = 0.8,
                             .top_p = 1,
                             .seed = 1,
                             .prompt = "\n"};
    args->command = argc > 1 ? find_command(argv[1]) : 0;
    list_options(args, 0, options);
    enum dl_rc rc = dl_options_parse(options, argc, argv, &operands, err);
    args->help = operands.wants_help;
    if (rc != DL_OK || args->help || args->version) {
        return rc;
    }
    const char *name = operands.count > 0 ? operands.items[0] : "";
    if ((args->command = find_command(name)) == 0) {
        return dl_err_set(err, DL_EINVAL, "'%s' is no command; use learn, evaluate, generate or data (see --help)",
                          name);
    }
    if (operands.count > 1) {
        return dl_err_set(err, DL_EINVAL, "'%s' is one argument too many (see --help)", operands.items[1]);
    }
    list_options(args, args->command, options);
    return dl_options_parse(options, argc, argv, &operands, err) == DL_OK ? check(args, options, err)
                                                                          : dl_err_wrap(err, "%s", name);
}
