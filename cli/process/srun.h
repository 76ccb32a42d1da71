/* op_srun: signals the tasks of a Slurm job step through the srun that has started them. */
#ifndef OP_PROCESS_SRUN_H
#define OP_PROCESS_SRUN_H

#include <stdbool.h>
#include <sys/types.h>

/* srun answers SIGTERM by killing its tasks, and they outlive its own SIGKILL. So this has scancel signal them, and
 * waits a few seconds for that. False: `pid` is no srun of this Slurm job, and nothing was done. */
bool op_srun_signal(pid_t pid, int number);

#endif
