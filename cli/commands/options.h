/* Parses the command line of a subcommand: its own options, --help, and kubectl's options for finding a job. */
#ifndef OP_CLI_OPTIONS_H
#define OP_CLI_OPTIONS_H

#include "cli/backend/target.h"
#include "cli/commands/cli.h"
#include "common/text/options.h"

struct op_syntax {
    const char *command, *help;
    const struct dl_option *options; /* NULL: it has none of its own. */
    struct op_cluster_place *place;  /* Set: it takes kubectl's options. */
    char *const **program;           /* Set: gets the words behind `--`, or NULL. */
    int operands_min, operands_max;
    const char *usage; /* The error for another number of operands. */
};

struct op_parsed {
    struct dl_operands operands;
    const char *first; /* The first operand, or NULL. */
    int code;          /* The exit code of a command that is not to run. */
};

/* Returns whether the command is to run. Otherwise it has printed the help or an error. */
bool op_cli_parse(const struct op_syntax *syntax, int argc, char **argv, struct op_parsed *out);

#endif
