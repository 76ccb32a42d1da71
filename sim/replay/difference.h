/* sim_difference: describes the first difference between a replay and the tape for people. Pure, except that it may
 * read a version's file. */
#ifndef DL_REPLAY_DIFFERENCE_H
#define DL_REPLAY_DIFFERENCE_H

#include <stdbool.h>

#include "common/tensor/layout.h"
#include "sim/replay/record.h"

#define SIM_VALUE_MAX 64

struct sim_difference {
    bool found;
    uint64_t round, version;
    uint32_t fragment;
    char what[160]; /* "weight of learner 2", "values", "entry 17 of learner 1 (uid)". */
    /* Empty: the difference is not about values, or it is not known where they differ. */
    char tensor[DL_TENSOR_NAME_MAX];
    uint64_t index; /* Index of the value in the tensor. */
    char tape[SIM_VALUE_MAX], replay[SIM_VALUE_MAX];
};

/* Notes a difference if it is the first one. Always returns DL_ECONFLICT. */
enum dl_rc sim_differs(struct sim_difference *difference, const struct sim_commit *commit, const char *tape,
                       const char *replay, struct dl_err *err, const char *fmt, ...) DL_PRINTF(6, 7);

/* The computed values have `hash`, and those of `commit` have another one. Finds the first tensor and value that
 * differ, if the commit's file is still kept. Always returns DL_ECONFLICT. */
enum dl_rc sim_values_differ(struct sim_difference *difference, const struct sim_record *record,
                             const struct sim_commit *commit, const float *values, uint64_t hash, struct dl_err *err);

#endif
