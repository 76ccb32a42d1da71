/* Parses the shared options together with a command's own (see options.h). */
#include "cli/commands/options.h"

#include <assert.h>
#include <stdio.h>
#include <string.h>

static enum dl_rc split_program(int *argc, char **argv, char *const **program, struct dl_err *err)
{
    int at = 1;
    while (at < *argc && strcmp(argv[at], "--") != 0) {
        at++;
    }
    if (at + 1 == *argc) {
        return dl_err_set(err, DL_EINVAL, "-- is followed by the program that trains, e.g. -- python3 train.py");
    }
    *program = at < *argc ? argv + at + 1 : NULL;
    *argc = at;
    return DL_OK;
}

bool op_cli_parse(const struct op_syntax *syntax, int argc, char **argv, struct op_parsed *out)
{
    struct dl_option all[DL_OPTIONS_MAX + 1] = {{0}};
    size_t count = 0;
    const struct dl_option *own = syntax->options;
    for (; own != NULL && own->name != NULL; own++) {
        assert(count + 3 < DL_OPTIONS_MAX);
        all[count++] = *own;
    }
    struct op_cluster_place *place = syntax->place;
    if (place != NULL) {
        place->is_implied = op_cli_is_kubectl;
        all[count++] = (struct dl_option){"namespace",           "NAME",
                                          "the job's namespace", .text = &place->namespace,
                                          .letter = 'n',         .before = "For a job in a cluster, as in kubectl:"};
        all[count++] = (struct dl_option){"context", "NAME", "the kubeconfig context", .text = &place->context};
        all[count++] = (struct dl_option){"kubeconfig", "FILE", "the kubeconfig file", .text = &place->kubeconfig};
    }
    all[count].before = own != NULL ? own->before : NULL;
    struct dl_err err;
    *out = (struct op_parsed){.code = DL_EXIT_OK};
    enum dl_rc rc = syntax->program != NULL ? split_program(&argc, argv, syntax->program, &err) : DL_OK;
    if (rc != DL_OK || dl_options_parse(all, argc, argv, &out->operands, &err) != DL_OK) {
        out->code = op_cli_usage(syntax->command, "%s", err.text);
    } else if (out->operands.wants_help) {
        dl_options_help(syntax->help, all);
    } else if (out->operands.count < syntax->operands_min || out->operands.count > syntax->operands_max) {
        out->code = op_cli_usage(syntax->command, "%s", syntax->usage);
    } else {
        out->first = out->operands.count > 0 ? out->operands.items[0] : NULL;
        return true;
    }
    return false;
}
