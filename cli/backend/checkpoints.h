/* Creates and removes the checkpoints of a target whose syncers run. One thread; every wait is bounded. */
#ifndef OP_TARGET_CHECKPOINTS_H
#define OP_TARGET_CHECKPOINTS_H

#include "cli/backend/target.h"
#include "cli/run_folder/checkpoints.h"

/* Returns once the checkpoint is durable in every shard. `name` may be empty. */
DL_MUST_CHECK enum dl_rc op_target_make_checkpoint(struct op_target *target, const char *name,
                                                   char id[OP_CHECKPOINT_ID_BYTES], struct dl_err *err);
/* Returns at once for a job without a bucket. */
DL_MUST_CHECK enum dl_rc op_target_await_upload(struct op_target *target, const char *id, struct dl_err *err);
DL_MUST_CHECK enum dl_rc op_target_drop_checkpoint(struct op_target *target, const char *wanted, struct dl_err *err);

#endif
