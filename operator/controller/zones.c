/* Follows the zones of a job's pods (see zones.h). */
#include "operator/controller/zones.h"

#include <string.h>

#include "common/mem.h"
#include "common/sizing.h"
#include "common/spec/rule.h"
#include "operator/controller/progress.h"
#include "operator/controller/status.h"
#include "operator/reconcile/crossing.h"

#define SETTLE_NS (10 * OP_SECOND) /* Pods are placed one by one. */
#define MEASURED_SECONDS 600       /* Until then, the learners' first downloads dominate a syncer's rate. */
#define SAMPLE_PARAMETERS (UINT64_C(1) << 30)

void op_zones_on_spec(struct op_job *job, const struct dl_spec *spec)
{
    const struct dl_traffic traffic = dl_sizing_traffic(spec, SAMPLE_PARAMETERS, 0);
    job->zones->interval_bytes = (double)(traffic.up + traffic.down) / (double)SAMPLE_PARAMETERS;
    job->zones->interval = spec->sync.interval;
    job->zones->takes_budget = dl_sync_is_adaptive(&spec->sync);
    job->zones->has_budget = spec->sync.traffic_budget > 0;
}

/* A learner is where its first rank is, which relays all of its bytes. Its newest incarnation counts. */
static void read_zones(const struct turn *t, struct dl_zones *zones)
{
    uint64_t newest[DL_SPEC_LEARNERS_MAX] = {0};
    for (uint32_t i = 0; t->bucket != NULL && i < t->bucket->count; i++) {
        const struct op_pod *pod = &t->bucket->pods[i]->pod;
        const struct op_node *node = op_map_get(&t->c->cache->nodes, pod->node);
        if (node != NULL && pod->kind == OP_SYNCER && pod->id < t->job->wanted.shards) {
            zones->shards[pod->id] = dl_zones_add(zones, node->zone);
        } else if (node != NULL && pod->kind == OP_LEARNER && pod->rank == 0 && pod->id < DL_SPEC_LEARNERS_MAX &&
                   pod->incarnation >= newest[pod->id]) {
            newest[pod->id] = pod->incarnation;
            zones->learners[pod->id] = dl_zones_add(zones, node->zone);
        }
    }
}

static double mean_step_seconds(const struct dl_job_status *view, uint64_t parameters)
{
    double rates = 0, count = 0;
    for (const struct dl_learner_status *it = view->learners; it < view->learners + view->learner_count; it++) {
        if (it->link == DL_LINK_CONNECTED && it->step_seconds > 0) {
            rates += 1 / it->step_seconds;
            count++;
        }
    }
    return count > 0 ? count / rates : dl_sizing_step_seconds(parameters);
}

static void judge(const struct turn *t, const struct dl_zones *zones, struct op_problem *out)
{
    const struct op_job *job = t->job;
    const struct dl_job_status *view = &job->progress->view;
    uint64_t parameters = DL_MAX(job->record.job.parameters, job->built_in_parameters);
    double interval_seconds = DL_MAX(job->zones->interval, view->tuning.interval) * mean_step_seconds(view, parameters);
    const struct op_crossing crossing = {
        .zones = zones,
        .learner_bytes_per_hour = job->zones->interval_bytes * (double)parameters * 3600 / interval_seconds,
        .billed_bytes_per_hour = view->uptime_seconds >= MEASURED_SECONDS ? dl_sites_billed(&view->sites, false) : 0,
        .has_trained = job->progress->has_trained,
        .takes_budget = job->zones->takes_budget,
        .has_budget = job->zones->has_budget,
    };
    op_crossing_judge(&crossing, out);
}

void op_zones_follow(struct turn *t)
{
    struct op_job *job = t->job;
    struct op_job_zones *state = job->zones;
    struct op_problem found = {0};
    bool runs = job->guest == NULL && (t->plan.phase == OP_JOB_PENDING || t->plan.phase == OP_JOB_RUNNING);
    if (runs) {
        struct dl_zones zones = {0};
        read_zones(t, &zones);
        op_progress_tell_zones(t, &zones);
        if (!t->is_provisional || job->progress->has_trained) {
            judge(t, &zones, &found);
        }
    }
    if (found.kind == OP_PROBLEM_NONE) {
        state->crossing_ns = 0;
        state->is_told = false;
        return;
    }
    /* A new operator does not take back the warning of the last one. */
    bool is_reported =
        strcmp(job->status->conditions.items[DL_CONDITION_DEGRADED].reason, op_problem_reason(found.kind)) == 0;
    state->crossing_ns = state->crossing_ns != 0 ? state->crossing_ns : t->now_ns;
    if (!is_reported && t->now_ns < state->crossing_ns + SETTLE_NS) {
        op_controller_wake(t->c, job->key, state->crossing_ns + SETTLE_NS);
        return;
    }
    t->crossing = found;
    if (!state->is_told && !is_reported) { /* Another problem may hide it in the conditions. */
        op_job_event(t->c, job, true, op_problem_reason(found.kind), "Reconcile", "%s", found.message);
    }
    state->is_told = true;
}
