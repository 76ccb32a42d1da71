/* op_data_check: what a job's data are, as its learners will see them.
 *
 * Asks the worker program, which opens them as it does to train: so a check cannot say "fine" where the run then fails.
 * Starts a process and waits for it, for as long as reading the data takes. Layer: cli. */
#ifndef OP_LOCAL_DATA_CHECK_H
#define OP_LOCAL_DATA_CHECK_H

#include <stdint.h>

#include "common/err.h"
#include "common/spec/spec.h"

struct op_data {
    char kind[16]; /* "text", "uint16", "llm.c", ... */
    uint32_t files, validation_files;
    uint64_t tokens, training_sequences;
    uint32_t validation_sequences;
    char identity[192];    /* data_identity.h */
    uint32_t weight_files; /* Files of training.initialWeights; 0: the job names none. */
};

/* `worker`: the program's path. DL_EINVAL: the data cannot be trained on; the text says why and what to do. */
DL_MUST_CHECK enum dl_rc op_data_check(const char *worker, const struct dl_spec *spec, struct op_data *out,
                                       struct dl_err *err);

#define OP_DATA_FILE "data" /* The identity, in a run's folder. */

/* Whether a run that was on `kept` may go on with `now`: the same data, or a higher revision. DL_EINVAL: the text says
 * what differs and what to do. */
DL_MUST_CHECK enum dl_rc op_data_compare(const char *kept, const char *now, struct dl_err *err);

#endif
