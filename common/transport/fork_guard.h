/* dl_fork_guard: makes fork() wait until no thread of the library is inside OpenSSL.
 *
 * OpenSSL's locks are global, and a child inherits them in the state that they had. Python's hashlib shares them: a
 * DataLoader worker that was forked while we held one would block forever in its first HMAC. Any thread. */
#ifndef DL_WORKER_FORK_GUARD_H
#define DL_WORKER_FORK_GUARD_H

#include <stdbool.h>

bool dl_fork_guard_enter(void);
void dl_fork_guard_leave(const bool *is_entered);

/* Delays forks until the end of the scope. The scope must not block, nest, or call back into the program, whose forking
 * thread may hold Python's interpreter lock. */
#define DL_DELAY_FORKS() __attribute__((cleanup(dl_fork_guard_leave), unused)) const bool guard_ = dl_fork_guard_enter()

#endif
