/* One job: its identity, what its spec asks for, its record, its two pure cores, and a pointer to each module's
 * cache. Only the module of the same name writes that cache.
 *
 * Called by the loop's thread. */
#ifndef OP_CONTROLLER_JOB_H
#define OP_CONTROLLER_JOB_H

#include "operator/controller/context.h"
#include "operator/reconcile/failover.h"
#include "operator/reconcile/guest.h"
#include "operator/reconcile/record.h"

enum op_retry_kind {
    OP_RETRY_NONE,
    OP_RETRY_OWNED,
    OP_RETRY_REPLICAS,
    OP_RETRY_SHAPE,
    OP_RETRY_SETUP,
    OP_RETRY_ADMISSION, /* Refusals up to here keep the job from running, and the status reports the first. */
    OP_RETRY_FAILOVER,
    OP_RETRY_RESIZE,
    OP_RETRY_ROUTE,
    OP_RETRY_EXPORT,
    OP_RETRY_GENERATION,
    OP_RETRY_COUNT
};

struct op_job {
    char key[OP_KEY_MAX];
    char namespace[DL_SPEC_NAME_MAX], name[DL_SPEC_NAME_MAX], uid[OP_POD_UID_MAX];
    char resource_version[48];
    bool is_leaving; /* The job is being deleted; the cluster deletes what it owns. */

    /* From the spec (intake.c). */
    char *manifest; /* The spec as it was written, with name and namespace. */
    size_t manifest_size;
    uint64_t manifest_hash;
    uint64_t spec_digest; /* Unlike that hash, it does not depend on who has filled in a field. */
    int64_t generation;
    bool is_built_in, has_gangs, has_bucket;
    uint32_t replicas, learners_min;
    struct {
        enum dl_gang_scheduler scheduler;
    } gangs[OP_POOL_NONE + 1]; /* By pool. */
    uint64_t pool_digests[OP_POOL_NONE + 1], revisions[OP_POOL_NONE + 1], evaluator_revision;
    enum dl_update_strategy update_strategy;
    uint64_t built_in_parameters; /* 0 for a custom model. */
    struct op_budget budget;
    int64_t ttl_seconds, learner_patience_ns;
    enum dl_failover_mode failover_mode;
    enum dl_expose_type expose_type;
    char expose_host[DL_SPEC_TEXT_MAX];

    /* The inputs and the state of operator/reconcile. */
    struct op_job_record record;
    cJSON *inherited; /* The saved state of an earlier process, until the planner has loaded its part. */
    struct op_wanted wanted;
    struct op_syncer_set set;
    struct op_planner *planner;
    struct op_failover *failover_core;
    struct op_guest *guest; /* NULL: the job has no invitation. */

    /* Any module may report that the spec is invalid, or that the server has refused a request about a pod. */
    struct op_problem spec_problem, pod_problem;
    struct op_retry retries[OP_RETRY_COUNT];

    struct op_job_life *life;
    struct op_job_shape *shape;
    struct op_job_sizing *sizing;
    struct op_job_proven *proven;
    struct op_pins *images; /* images.c */
    struct op_job_token *token;
    struct op_job_progress *progress;
    struct op_job_resize *resize;
    struct op_job_owned *owned;
    struct op_job_setup *setup;
    struct op_job_admission *admission;
    struct op_job_workers *workers;
    struct op_job_waits *waits;
    struct op_job_neighbors *neighbors;
    struct op_job_spares *spares;
    struct op_job_ends *ends;
    struct op_job_syncers *syncers;
    struct op_job_export *export;
    struct op_job_status *status;
    struct op_job_unchanged *unchanged;
    struct op_job_zones *zones;
    struct op_job_reclaim *reclaim;
};

struct op_job *op_job_find(const struct op_controller *c, const char *key);
void op_job_event(struct op_controller *c, const struct op_job *job, bool is_warning, const char *reason,
                  const char *action, const char *fmt, ...) DL_PRINTF(6, 7);

#endif
