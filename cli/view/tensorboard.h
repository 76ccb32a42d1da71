/* op_tensorboard: a run's figures as an event file, which TensorBoard reads (`tensorboard --logdir runs`).
 *
 * Such a file is a row of records: length, checksum, an `Event` in Protocol Buffers' encoding, checksum. A resumed run
 * adds another file. One thread. */
#ifndef OP_LOCAL_TENSORBOARD_H
#define OP_LOCAL_TENSORBOARD_H

#include <stdint.h>
#include <stdio.h>

#include "common/err.h"

struct op_tensorboard { /* All zero: no file. */
    FILE *file;
    int64_t due_ns; /* The caller's: when figures are to be added next. */
};

struct op_scalar {
    const char *tag; /* "loss/training" */
    double value;    /* NaN: not known, and left out. */
};

/* Makes `folder` and a new file in it. DL_EIO; the text names the path. */
DL_MUST_CHECK enum dl_rc op_tensorboard_open(struct op_tensorboard *board, const char *folder, int64_t wall_ns,
                                             struct dl_err *err);
/* Adds figures of one moment. `step` is TensorBoard's axis; here it counts tokens. DL_EIO: the file is closed, and
 * later calls do nothing. */
DL_MUST_CHECK enum dl_rc op_tensorboard_add(struct op_tensorboard *board, int64_t wall_ns, uint64_t step,
                                            const struct op_scalar *scalars, uint32_t count, struct dl_err *err);
void op_tensorboard_close(struct op_tensorboard *board);

#endif
