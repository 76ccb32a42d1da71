/* The vocabulary of plan.h: names, default limits, and what a spec asks for. planner.c makes the plans. */
#include "operator/reconcile/plan.h"

#include <assert.h>
#include <string.h>

#include "common/exit_codes.h"
#include "common/mem.h"
#include "common/spec/job_names.h"
#include "common/status/status.h"

#define SECOND INT64_C(1000000000)

const struct op_limits op_limits_default = {
    .learner_crashes_max = 6,
    .syncer_crashes_max = 6,
    .evaluator_crashes_max = 6,
    .backoff_first_ns = SECOND,
    .backoff_max_ns = 120 * SECOND,
    .healthy_ns = 300 * SECOND,
    .clean_exit_ns = SECOND,
    .expect_ns = 30 * SECOND,
    .finish_ns = 60 * SECOND,
    .grace_ns = 0,
    .settle_ns = 15 * SECOND,
};

static const char *const kind_names[] = {"syncer", "learner", "evaluator"};
static const char *const reason_names[OP_REASON_COUNT] = {
    "None",
    "Wanted",
    "Replacement",
    "ScaleDown",
    "Unschedulable",
    "NodeLost",
    "Suspended",
    "Completed",
    "StopRequested",
    "DeadlineExceeded",
    "TimedOut",
    "SyncerFailed",
    "BadInput",
    "Refused",
    "CrashLoop",
    "EvaluatorFailed",
    "GangBroken",
    "Waiting",
    "TemplateChanged",
    "SyncerNeedsQuota",
    "Resize",
    "NotJoined",
    "NodeTerminating",
    "LearnerNeedsRoom",
    "SyncerAway",
    "EvaluatorNeedsRoom",
    "OtherJobNeedsQuota",
    "NothingToEvaluate",
    "ScriptFailed",
    "ExportFailed",
    "ImageDiffers",
    "OtherPodNeedsDevices",
    "GPUBroken",
    "ClaimOverQuota",
};
const char *const op_edit_work_names[] = {"none", "merged", "rolledBack", NULL};
const char *const op_halt_names[] = {"none", "invalid", "fails", "absent", "refused", "loss", NULL};
static_assert(OP_JOB_FAILED + 1 == DL_JOB_PHASE_COUNT, "each phase has a name");

const char *op_kind_name(enum op_kind kind)
{
    return kind_names[kind];
}

const char *op_reason_name(enum op_reason reason)
{
    return reason_names[reason];
}

const char *op_job_phase_name(enum op_job_phase phase)
{
    return dl_job_phase_names[phase];
}

/* Linux's numbers, as they stand in containers' exit codes too: ILL, TRAP, ABRT, BUS, FPE, SEGV, SYS. A program brings
 * these upon itself; all others come from outside. */
static bool is_fault_signal(int number)
{
    static const int faults[] = {4, 5, 6, 7, 8, 11, 31};
    bool is_fault = false;
    for (size_t i = 0; i < DL_COUNT_OF(faults); i++) {
        is_fault = is_fault || number == faults[i];
    }
    return is_fault;
}

bool op_end_is_crash(enum op_end end, int code)
{
    switch (end) {
    case OP_END_EXIT: return code > 128 ? is_fault_signal(code - 128) : code != DL_EXIT_OK && code != DL_EXIT_SAVED;
    case OP_END_SIGNAL: return is_fault_signal(code);
    case OP_END_OVER_LIMIT:
    case OP_END_OUT_OF_MEMORY: return true;
    case OP_END_EVICTED:
    case OP_END_PREEMPTED:
    case OP_END_NODE_LOST:
    case OP_END_NODE_SHUTDOWN:
    case OP_END_STUCK:
    case OP_END_DELETED: return false;
    }
    return true;
}

struct op_final_main op_final_main_of(const struct dl_job_status *first_shard)
{
    /* Syncers of 0.8.0 neither name their release nor pass the role on. */
    bool has_ended = first_shard->result != DL_STATUS_RESULT_NONE;
    struct op_final_main found = {.passes_on = has_ended && first_shard->version[0] != 0};
    for (uint32_t i = 0; has_ended && i < first_shard->learner_count; i++) {
        if (first_shard->learners[i].is_main) {
            found.learner = first_shard->learners[i].learner + 1;
            found.is_remote = first_shard->learners[i].is_remote;
        }
    }
    return found;
}

uint32_t op_wanted_pool_index(const struct op_wanted *wanted, const char *name)
{
    for (uint32_t i = 0; i < wanted->pool_count; i++) {
        if (strcmp(wanted->pools[i].name, name) == 0) {
            return i;
        }
    }
    return OP_POOL_NONE;
}

void op_wanted_shape_pool(const struct dl_pool_spec *from, struct op_wanted_pool *pool)
{
    pool->gang_pending_ns = (int64_t)from->gang.pending_seconds * INT64_C(1000000000);
    pool->sizes = (struct op_sizes){.min = from->min_pods != 0 ? from->min_pods : from->pods_per_learner,
                                    .max = from->pods_per_learner,
                                    .step = from->pods_step};
    pool->is_queued = from->gang.scheduler == DL_GANG_KUEUE;
    pool->is_all_or_none = from->gang.scheduler != DL_GANG_NONE;
}

void op_wanted_from_spec(const struct dl_spec *spec, uint32_t replicas, struct op_wanted *wanted)
{
    *wanted = (struct op_wanted){.limits = op_limits_default};
    wanted->shards = spec->syncer.shards;
    wanted->evaluator = true;
    wanted->learners_max = spec->learners.max;
    wanted->pool_count = spec->learners.pool_count;
    wanted->quorum = dl_count_resolve(spec->sync.quorum, replicas);
    wanted->suspend = spec->suspend;
    wanted->deadline_ns = spec->active_deadline_seconds * INT64_C(1000000000);
    uint32_t left = DL_MIN(replicas, spec->learners.max);
    for (uint32_t i = 0; i < spec->learners.pool_count; i++) {
        const struct dl_pool_spec *from = &spec->learners.pools[i];
        struct op_wanted_pool *pool = &wanted->pools[i];
        bool is_last = i + 1 == spec->learners.pool_count;
        memcpy(pool->name, from->name, sizeof pool->name);
        pool->replicas = is_last ? left : DL_MIN(left, from->replicas);
        left -= pool->replicas;
        pool->scavenges = from->scavenge.enabled;
        pool->scavenge_max = from->scavenge.max;
        pool->pending_ns = (int64_t)from->scavenge.pending_seconds * INT64_C(1000000000);
        pool->cooldown_ns = (int64_t)from->scavenge.cooldown_seconds * INT64_C(1000000000);
        for (uint32_t k = 0; k < spec->learners.pool_count; k++) {
            if (strcmp(spec->learners.pools[k].name, from->fallback.pool) == 0) {
                pool->fallback_pool = k;
                pool->fallback_max = from->fallback.max;
            }
        }
        op_wanted_shape_pool(from, pool);
    }
}
