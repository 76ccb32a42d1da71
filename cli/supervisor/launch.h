/* Starts a child's processes, with their command line and environment. */
#ifndef OP_LOCAL_LAUNCH_H
#define OP_LOCAL_LAUNCH_H

#include "cli/process/devices.h"
#include "cli/supervisor/context.h"
#include "cli/supervisor/ranks.h"

struct op_local_launch {
    uint32_t devices; /* GPUs of this machine. */
    uint32_t share;   /* GPUs of each learner. It stays when the run is scaled, since running learners keep theirs. */
    struct op_launcher launcher;
    int guard_fd; /* Holds the process that ends a trainer's processes when this one dies (op_strays); -1: none. */
};

/* Call once before the first start, if the run has a custom trainer. */
DL_MUST_CHECK enum dl_rc op_launch_prepare_trainer(struct op_supervisor *s, struct dl_err *err);
/* The same, once the number of learners is known. Warns of GPUs that are left over. */
void op_launch_divide_devices(struct op_supervisor *s);
/* Starts the child's `rank_count` processes. After a failure none is left. */
DL_MUST_CHECK enum dl_rc op_launch(struct op_supervisor *s, struct op_child *child, struct dl_err *err);
/* The GPUs that a trainer's process is told to use. False: it is told nothing, since there are too few, or the user has
 * chosen. */
bool op_launch_devices(const struct op_supervisor *s, const struct op_child *child, char out[OP_DEVICES_TEXT_MAX]);
/* The number of this run's GPUs if there are some, but fewer than the child's ranks; otherwise 0. */
uint32_t op_launch_too_few_devices(const struct op_supervisor *s, const struct op_child *child);
/* The GPUs that a child holds. Processes that share a GPU have a part of it each. */
double op_launch_gpus(const struct op_supervisor *s, const struct op_child *child);
void op_launch_log(const struct op_supervisor *s, const struct op_child *child, uint32_t rank, char out[OP_PATH_MAX]);

#endif
