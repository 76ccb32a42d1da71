/* op_process: starting programs such that none outlives this one.
 *
 * A child is the leader of its own process group (a Ctrl-C at the terminal is not its concern), gets SIGKILL when this
 * process dies in whatever way, reads from /dev/null and appends its output to files. One thread: the child's life is
 * bound to the thread that starts it. Layer cli. */
#ifndef OP_LOCAL_PROCESS_H
#define OP_LOCAL_PROCESS_H

#include <stdint.h>
#include <sys/types.h>

#include "common/err.h"

struct op_process {
    char *const *argv;        /* argv[0] is a path. */
    char *const *environment; /* NULL: this process's own. */
    const char *folder;       /* Where the program begins; NULL: here. Paths of logs are seen from here. */
    const char *out_path;     /* Standard output. */
    const char *err_path;     /* Standard error; may be the same file. */
};

/* Returns once the program runs, or with the reason why it cannot: DL_ENOTFOUND, DL_EDENIED, DL_EIO, DL_ENOMEM. */
DL_MUST_CHECK enum dl_rc op_process_start(const struct op_process *process, pid_t *pid, struct dl_err *err);

/* Waits for its end and gets the status of waitpid. DL_ETIMEOUT: it took longer, and was killed with its group. */
DL_MUST_CHECK enum dl_rc op_process_wait(pid_t pid, int64_t limit_ns, int *status, struct dl_err *err);

#endif
