/* Weighs the goodput of a number of learners against its costs (shape.h). */
#include "sim/plan/shape.h"

#include <math.h>

#include "common/mem.h"
#include "common/spec/rule.h"

#define BYTES_PER_PARAMETER 16 /* Weights, gradients and two moments in float32. */
#define MEMORY_SHARE 0.6       /* The rest is for activations and the exchange. */

uint32_t sim_shape_learners_max(const struct sim_plan *plan, struct sim_shape_costs costs)
{
    uint32_t learners = 0;
    for (uint32_t i = 0; i < plan->pool_count; i++) {
        const struct sim_chips_plan *pool = &plan->pools[i].chips;
        double machine_bytes = MEMORY_SHARE * costs.memory_bytes * pool->chips / pool->slices;
        double machines = ceil(BYTES_PER_PARAMETER * plan->parameters / machine_bytes);
        learners += (uint32_t)(pool->slices / fmax(machines, DL_MAX(pool->is_elastic ? pool->slices_min : 1, 1u)));
    }
    return learners;
}

/* A learner that loses a machine loses half an interval on average, and the steps since its last snapshots. */
static double kept_share(const struct sim_plan *plan, uint32_t learners, const struct sim_advice *advice)
{
    uint32_t of_pool[SIM_POOLS_MAX];
    double kept = 0, all = 0;
    (void)sim_plan_share(plan, learners, of_pool);
    for (uint32_t i = 0; i < plan->pool_count; i++) {
        const struct sim_chips_plan *pool = &plan->pools[i].chips;
        double rate = pool->between_seconds > 0 ? pool->chips / of_pool[i] / pool->between_seconds : 0;
        double work = pool->chips / pool->step_seconds;
        kept += work / (1 + rate * (advice->interval / 2.0 + advice->overlap) * pool->step_seconds);
        all += work;
    }
    return kept / all;
}

double sim_shape_useful(const struct sim_plan *plan, struct sim_shape_costs costs, const struct sim_row *row)
{
    struct sim_advice advice;
    sim_advise_exchange(plan, row->learners, &advice);
    double stretch = fmax((double)advice.interval / dl_sync_interval_for(&plan->spec->sync, row->learners), 1);
    double merged = isnan(row->result.merged) || advice.is_changed ? 1 : row->result.merged;
    return advice.is_possible ? row->result.goodput * merged * kept_share(plan, row->learners, &advice) *
                                    pow(1 - costs.doubling_cost, log2(row->learners * stretch))
                              : 0;
}

const struct sim_row *sim_shape_choose(const struct sim_plan *plan, struct sim_shape_costs costs,
                                       const struct sim_row *rows, uint32_t count)
{
    uint32_t most = sim_shape_learners_max(plan, costs);
    const struct sim_row *chosen = NULL;
    double best = 0;
    for (const struct sim_row *row = rows; row < rows + count; row++) {
        if (row->form != SIM_DECOUPLED) {
            continue;
        }
        double useful = row->learners <= most ? sim_shape_useful(plan, costs, row) : -1;
        if (chosen == NULL || useful > best || (useful == best && row->learners < chosen->learners)) {
            chosen = row;
            best = useful;
        }
    }
    return chosen;
}
