/* The subcommands of `diloco`. Each gets its own arguments (argv[0] is the subcommand) and returns a code of
 * common/exit_codes.h. Errors go to standard error, one line: what was attempted, why it failed, what to do. */
#ifndef OP_CLI_CLI_H
#define OP_CLI_CLI_H

#include <stdbool.h>
#include <stdint.h>

#include "common/err.h"
#include "common/exit_codes.h"

#define OP_CLI_RUN (-1) /* In place of an exit code: the arguments are valid, and the command is to run. */

extern bool op_cli_is_kubectl; /* Started as kubectl's plugin: names are those of jobs in a cluster. */

int op_cmd_run(int argc, char **argv);
int op_cmd_submit(int argc, char **argv);
int op_cmd_logs(int argc, char **argv);
int op_cmd_check(int argc, char **argv);
int op_cmd_status(int argc, char **argv);
int op_cmd_top(int argc, char **argv);
int op_cmd_dashboard(int argc, char **argv);
int op_cmd_scale(int argc, char **argv);
int op_cmd_kill(int argc, char **argv);
int op_cmd_chaos(int argc, char **argv);
int op_cmd_stop(int argc, char **argv);
int op_cmd_replay(int argc, char **argv);
int op_cmd_selftest(int argc, char **argv);
int op_cmd_sim(int argc, char **argv);
int op_cmd_generate(int argc, char **argv);
int op_cmd_checkpoint(int argc, char **argv);
int op_cmd_rollback(int argc, char **argv);
int op_cmd_export(int argc, char **argv);
int op_cmd_token(int argc, char **argv);
int op_cmd_ban(int argc, char **argv);
int op_cmd_invite(int argc, char **argv);
int op_cmd_invitations(int argc, char **argv);
int op_cmd_vouch(int argc, char **argv);
int op_cmd_revoke(int argc, char **argv);
int op_cmd_join(int argc, char **argv);

/* Prints "diloco <command>: <text>" and returns the exit code that fits `err->rc`. */
int op_cli_fail(const char *command, const struct dl_err *err);

static inline int op_cli_end(const char *command, enum dl_rc rc, const struct dl_err *err)
{
    return rc == DL_OK ? DL_EXIT_OK : op_cli_fail(command, err);
}

/* Prints `text` if any argument asks for help. */
bool op_cli_wants_help(int argc, char **argv, const char *text);

/* Prints a usage error and returns DL_EXIT_USAGE. */
int op_cli_usage(const char *command, const char *fmt, ...) DL_PRINTF(2, 3);

/* Parses a whole number from 1 to `most`. */
bool op_cli_count(const char *text, uint32_t most, uint32_t *out);

/* Writes `text` and a newline to a new file that only its owner can read. DL_EEXISTS: the file is there. */
DL_MUST_CHECK enum dl_rc op_cli_write_private(const char *path, const char *text, struct dl_err *err);

#endif
