/* Lets the real cores exchange fragments while learners step as their chips allow (protocol.h). */
#include "sim/plan/protocol.h"

#include <math.h>
#include <stdlib.h>

#include "common/mem.h"
#include "common/spec/rule.h"
#include "common/tensor/codec.h"
#include "common/tensor/layout.h"
#include "common/wire/wire.h"
#include "sim/plan/budget.h"
#include "sim/world.h"

#define FRAGMENTS_MAX 32 /* As many as a simulated syncer may have; more are simulated as so many larger ones. */
#define STEPS 500        /* After so many steps of a learner the share hardly changes any more. */
#define TIMEOUT_SECONDS_MAX 86400 /* A welcome message carries no longer timeout. */
#define STEP_TOKENS 100
#define INTERVALS_MIN 5 /* If the budget ends sooner, too much is still in flight for the share to mean anything. */
#define SLICE_SECONDS_MAX 60 /* Virtual time between two checks of the budget. */

static double window_seconds(const struct sim_plan *plan)
{
    return fmin(STEPS * plan->pools[0].chips.step_seconds, plan->seconds);
}

static double next_step(void *context, uint32_t learner)
{
    struct sim_chips *chips = (struct sim_chips *)context + learner;
    double before = chips->now;
    return sim_chips_step_when_lent(chips) ? chips->now - before : 2 * chips->end;
}

static void set_links(const struct sim_plan *plan, const uint32_t of_pool[SIM_POOLS_MAX], struct sim_world *world)
{
    for (uint32_t i = 0, first = 0; i < plan->pool_count && plan->parameters > 0; first += of_pool[i++]) {
        double bits = sim_pool_rate(&plan->pools[i], of_pool[i]), bytes = fmax(bits / 8, 1);
        for (uint32_t n = 0; n < of_pool[i] && bits > 0; n++) {
            sim_world_set_bandwidth(world, first + n, bytes, bytes);
        }
    }
}

struct dl_spec *sim_protocol_spec(const struct dl_spec *from, uint32_t learners)
{
    struct dl_spec *spec = malloc(sizeof *spec);
    if (spec != NULL) {
        *spec = *from;
        spec->training.token_budget = UINT64_C(1) << 60;
        spec->active_deadline_seconds = 0;
        spec->learners.replicas = learners;
        spec->learners.max = DL_MAX(spec->learners.max, learners);
        spec->learners.min = DL_MIN(spec->learners.min, learners);
        spec->syncer.shards = 1;
        spec->sync.mode = DL_SYNC_DECOUPLED;
        spec->sync.warmup.steps = 0;
        spec->sync.fragments = DL_MIN(spec->sync.fragments, (uint32_t)FRAGMENTS_MAX);
    }
    return spec;
}

/* The share as the syncer reports it, except that work which is pending for most of the window counts as lost. */
static double share_of(const struct sim_world *world)
{
    struct sy_core_view view;
    sy_core_view(sim_world_core(world, 0), 0, &view);
    double decided = fmax((double)(view.tokens_merged + view.tokens_lost), (double)view.tokens_trained / 2);
    return decided > 0 ? (double)view.tokens_merged / decided : 0;
}

/* Runs to the end of the window or of the budget. */
static enum dl_rc measure(const struct sim_plan *plan, const struct dl_spec *spec,
                          const uint32_t of_pool[SIM_POOLS_MAX], struct sim_world *world, double *merged,
                          struct dl_err *err)
{
    double now = 0, end = window_seconds(plan), slice = SLICE_SECONDS_MAX;
    for (uint32_t i = 0; i < plan->pool_count; i++) {
        slice = fmin(slice, plan->pools[i].chips.step_seconds);
    }
    uint64_t events_max = sim_budget_protocol_events(plan, spec->learners.replicas);
    bool over = false;
    enum dl_rc rc = DL_OK;
    for (uint64_t slices = 0; rc == DL_OK && now < end && slices + sim_world_counts(world)->events < events_max;
         slices++) {
        now = fmin(now + slice, end);
        rc = sim_world_run(world, (int64_t)(now * 1e9), &over, err);
        /* Links are limited only after the initial weights have arrived, which could otherwise fill the window. */
        if (sim_world_counts(world)->merges > 0) {
            set_links(plan, of_pool, world);
        }
    }
    uint32_t interval = dl_sync_interval_for(&spec->sync, spec->learners.replicas);
    double enough = fmin(end, plan->pools[0].chips.step_seconds * interval * INTERVALS_MIN);
    *merged = now >= enough ? share_of(world) : NAN;
    return rc;
}

static enum dl_rc run(const struct sim_plan *plan, const struct dl_spec *spec, struct sim_chips *chips,
                      const uint32_t of_pool[SIM_POOLS_MAX], double *merged, struct dl_err *err)
{
    struct sim_world *world = NULL;
    struct sim_config config = {.is_prediction = true,
                                .seed = plan->seed,
                                .spec = spec,
                                .step_tokens = STEP_TOKENS,
                                .parameters = plan->parameters,
                                .step_seconds = next_step,
                                .step_context = chips};
    sim_faults_none(&config.faults);
    for (uint32_t i = 0; i < plan->pool_count;
         i++) { /* Delays are drawn from 1 to 2 times this, for all pools alike. */
        double delay = fmin(plan->pools[i].latency_seconds, window_seconds(plan)) / 1.5;
        config.faults.delay_seconds = fmax(config.faults.delay_seconds, delay);
    }
    if (plan->merge_seconds > 0) { /* Both are drawn from 0 to this. */
        config.faults.merge_seconds = 2 * plan->merge_seconds;
        config.faults.commit_seconds = 2 * plan->commit_seconds;
    }
    enum dl_rc rc = sim_world_new(&config, &world, err);
    if (rc != DL_OK) {
        return rc;
    }
    rc = measure(plan, spec, of_pool, world, merged, err);
    sim_world_free(world);
    return rc;
}

enum dl_rc sim_protocol_merged(const struct sim_plan *plan, const struct sim_chips_plan *chips,
                               const uint32_t of_pool[SIM_POOLS_MAX], double *merged, struct dl_err *err)
{
    struct sim_chips each[SIM_PLAN_LEARNERS_MAX];
    uint32_t learners = 0, count = 0;
    for (uint32_t i = 0; i < plan->pool_count; i++) {
        learners += of_pool[i];
    }
    enum dl_rc rc = DL_OK;
    for (; rc == DL_OK && count < learners; count += rc == DL_OK ? 1 : 0) {
        rc = sim_chips_init(&each[count], &chips[count], window_seconds(plan), plan->seed, count, err);
    }
    struct dl_spec *spec = sim_protocol_spec(plan->spec, learners);
    if (spec == NULL) {
        rc = dl_err_set(err, DL_ENOMEM, "no memory for the simulation of a job");
    }
    if (rc == DL_OK && spec != NULL) {
        /* A chunk is a far larger part of the simulated model than of the real one, and would outlast the timeout. */
        spec->sync.timeout_seconds = fmax(spec->sync.timeout_seconds, fmin(window_seconds(plan), TIMEOUT_SECONDS_MAX));
        rc = run(plan, spec, each, of_pool, merged, err);
    }
    free(spec);
    for (uint32_t n = 0; n < count; n++) {
        sim_chips_release(&each[n]);
    }
    return rc;
}
