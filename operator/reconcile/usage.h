/* op_usage: the GPU hours that a job has held, by pool, and what they went into.
 *
 * A pod holds its GPUs from its binding to a node until it has ended. A learner starts until its first step, and trains
 * while it is connected. The time of work that never reached the model, or that a rollback has undone, then moves from
 * training to lost. The rest of what is held is the time of evaluators, and of learners that are cut off or ending.
 *
 * The record is a part of the job's outcome. After a restart it catches up on the pods that still exist.
 *
 * Pure; any thread. Zeroed memory is an empty record. */
#ifndef OP_RECONCILE_USAGE_H
#define OP_RECONCILE_USAGE_H

#include "common/status/status.h"

#define OP_USAGE_EVALUATOR "(evaluator)"           /* In place of a pool's name. */
#define OP_USAGE_POOLS_MAX (DL_SPEC_POOLS_MAX + 2) /* The last takes all further names. */

struct op_pool_usage {
    char pool[DL_SPEC_NAME_MAX];
    double held, training, starting, lost; /* GPU hours. */
    double tokens;                         /* Computed in the hours of `training` and `lost`. */
    double gpus, gpus_gone;                /* Held at the last count; of those, not seen in this one. Not stored. */
};

struct op_usage {
    double counted_until, now; /* Seconds since 1970. */
    bool has_tokens;
    double tokens_merged, tokens_lost; /* The syncers' totals at the last count. */
    uint32_t count;
    struct op_pool_usage pools[OP_USAGE_POOLS_MAX];
};

struct op_gpu_holder { /* A pod, or a local process. */
    const char *pool;
    double gpus;
    int64_t since_ns; /* By the wall clock. */
    bool is_learner, is_running;
    const struct dl_learner_status *seen; /* NULL: the syncers do not list it. */
};

/* One count: begin, add each holder, end. `view` NULL: the syncers are not heard. */
void op_usage_begin(struct op_usage *usage, int64_t wall_ns);
void op_usage_add(struct op_usage *usage, const struct op_gpu_holder *holder, const struct dl_job_status *view);
void op_usage_end(struct op_usage *usage, const struct dl_job_status *view);

void op_usage_put(const struct op_usage *usage, const char *key, struct dl_json_out *out); /* Unless it is empty. */
void op_usage_parse(const cJSON *object, struct op_usage *usage);

#endif
