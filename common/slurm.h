/* Whether this process is part of a Slurm job. Slurm sends SIGTERM to every process of a job, launchers pass it on, and
 * it may come again at the end of a grace time. So there a second SIGTERM is no order to end at once. */
#ifndef DL_COMMON_SLURM_H
#define DL_COMMON_SLURM_H

#include <stdbool.h>
#include <stdlib.h>

static inline bool dl_is_under_slurm(void)
{
    return getenv("SLURM_JOB_ID") != NULL;
}

#endif
