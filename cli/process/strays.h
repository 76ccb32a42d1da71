/* op_strays: ends processes of a run that nobody holds any more.
 *
 * A program of the user's own may start others: a shell script starts Python, torchrun starts ranks in sessions of
 * their own. When the one that the supervisor knows is killed, they would train on. All of them have inherited an
 * environment that names the run (common/env.h), and by that they are found.
 *
 * Reads /proc; needs no privileges, and sees processes of the same user only. Layer cli. */
#ifndef OP_LOCAL_STRAYS_H
#define OP_LOCAL_STRAYS_H

#include <sys/types.h>

#include "common/err.h"

/* Kills every process, but this one, that was started with all of `items` ("NAME=value", NULL at the end) in its
 * environment. Returns how many were found. */
unsigned int op_strays_kill(const char *const *items);

/* Starts a process that does the same when this one is gone, in whatever way. `*fd`: close it to have it end;
 * O_CLOEXEC. Call it while this process has one thread. */
DL_MUST_CHECK enum dl_rc op_strays_guard(const char *const *items, int *fd, struct dl_err *err);

#endif
