/* What all subcommands share: errors, exit codes and small parsers (see cli.h). */
#include "cli/commands/cli.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

bool op_cli_is_kubectl;

int op_cli_fail(const char *command, const struct dl_err *err)
{
    fprintf(stderr, "diloco %s: %s\n", command, err->text);
    /* What cannot be set up is the input's fault; what breaks down later is not. */
    switch (err->rc) {
    case DL_EINVAL:
    case DL_ENOTFOUND:
    case DL_EEXISTS:
    case DL_EDENIED:
    case DL_EUNSUPPORTED: return DL_EXIT_USAGE;
    case DL_ETIMEOUT: return DL_EXIT_TIMEOUT;
    case DL_OK:
    case DL_AGAIN:
    case DL_ENOMEM:
    case DL_EIO:
    case DL_ENET:
    case DL_ECONFLICT:
    case DL_EGONE:
    case DL_EPROTO:
    case DL_ECORRUPT:
    case DL_EFULL: break;
    }
    return DL_EXIT_FAILED;
}

int op_cli_usage(const char *command, const char *fmt, ...)
{
    va_list args;
    fprintf(stderr, "diloco %s: ", command);
    va_start(args, fmt);
    vfprintf(stderr, fmt, args);
    va_end(args);
    fprintf(stderr, "; see `diloco %s --help`\n", command);
    return DL_EXIT_USAGE;
}

bool op_cli_count(const char *text, uint32_t most, uint32_t *out)
{
    char *end = NULL;
    unsigned long count = strtoul(text, &end, 10);
    *out = (uint32_t)count;
    return *end == 0 && count >= 1 && count <= most;
}

bool op_cli_wants_help(int argc, char **argv, const char *text)
{
    for (int i = 1; i < argc; i++) {
        if (strcmp(argv[i], "--help") == 0 || strcmp(argv[i], "-h") == 0) {
            puts(text);
            return true;
        }
    }
    return false;
}
