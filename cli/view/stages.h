/* op_stages: learners' steps a second in each stage of the interval warm-up, beside those after it.
 *
 * Rates are compared as long as the same learners are there: another one more or less changes what the machine gives to
 * each. Pure; owned by one thread. Layer cli. */
#ifndef OP_LOCAL_STAGES_H
#define OP_LOCAL_STAGES_H

#include <stdbool.h>
#include <stdint.h>

#include "cli/view/pace.h"

#define OP_STAGES_MAX (DL_WARMUP_STAGES_MAX + 1) /* The last one is what comes after the warm-up. */
#define OP_STAGE_STEPS_MIN 10                    /* Steps of a learner without which a stage says nothing. */

struct op_stages {
    struct dl_warmup plan;
    bool is_over; /* The learners have changed. */
    uint32_t learners;
    struct op_stage_entry { /* From the first to the last moment at which a learner's step was seen to change. */
        uint64_t who, step, first_step, last_step;
        int64_t first_ns, last_ns; /* first_ns < 0: not yet. */
    } entries[OP_STAGES_MAX][OP_PACE_LEARNERS_MAX];
};

void op_stages_sample(struct op_stages *stages, const struct dl_job_status *status, int64_t now_ns);

/* The least ratio of a stage's rate to that after the warm-up. False: there was no warm-up, or too little was seen. */
bool op_stages_least(const struct op_stages *stages, double *ratio);

#endif
