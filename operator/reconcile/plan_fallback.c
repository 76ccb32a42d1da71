/* Lends a pool's learners to its fallback pool while it gets no nodes, and takes them back.
 *
 * No learner moves. The fallback pool gets a substitute for each learner that finds no node, and the pool keeps one pod
 * pending, so that its autoscaler keeps trying. Once that pod has a node, the pool asks for the rest. A substitute
 * leaves when one more learner of the pool trains. For four replicas, of which three are preempted:
 *
 *                       trains   pending   substitutes
 *     stock-out            1        3           0
 *     fallback             1        1           3
 *     a node has come      2        2           2
 *     back                 4        0           0
 *
 * Pending pods count towards `learners_max`. Where that leaves no room, the last one is not substituted. Scavenged
 * learners never are. */
#include "operator/reconcile/plan_fallback.h"

#include "common/mem.h"
#include "operator/reconcile/plan_supply.h"

static uint32_t minus(uint32_t a, uint32_t b)
{
    return a - DL_MIN(a, b);
}

uint32_t op_planner_substitutes_in(const struct op_planner *planner, uint32_t pool)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < planner->wanted->pool_count; i++) {
        count += planner->wanted->pools[i].fallback_pool == pool ? planner->fallbacks[i].lent : 0;
    }
    return count;
}

/* Places for learners that exist beside their substitutes. Scavenged learners give up one at most. */
static uint32_t free_places(const struct op_planner *planner)
{
    uint32_t places = minus(planner->wanted->learners_max, planner->wanted->remote_learners), extras = 0;
    for (uint32_t i = 0; i < planner->wanted->pool_count; i++) {
        places = minus(places, planner->wanted->pools[i].replicas);
        extras += planner->scavenging[i].extra;
    }
    return DL_MAX(minus(places, extras), DL_MIN(places, 1u));
}

/* The saved count lags behind the pods. A pool that scavenges takes such learners for its own. */
static uint32_t count_adopted(struct op_planner *planner, uint32_t pool)
{
    const struct op_wanted_pool *wanted = &planner->wanted->pools[pool];
    if (!planner->scavenging[pool].has_adopted || wanted->scavenges) {
        return 0;
    }
    return minus(op_planner_census(planner, pool).members, wanted->replicas + op_planner_substitutes_in(planner, pool));
}

static void lend(struct op_planner *planner, uint32_t pool, uint32_t places)
{
    const struct op_wanted_pool *wanted = &planner->wanted->pools[pool];
    struct op_fallback *state = &planner->fallbacks[pool];
    struct op_census census = op_planner_census(planner, pool);
    uint32_t lacking = census.with[OP_SUPPLY_NONE], hopeful = census.members - lacking;
    uint32_t lent = state->lent + count_adopted(planner, wanted->fallback_pool);
    lent = DL_MAX(lent, lacking > 0 ? minus(wanted->replicas, hopeful) : 0);
    lent = DL_MIN(lent, minus(wanted->replicas, census.training + (places == 0 ? 1 : 0)));
    lent = DL_MIN(lent, wanted->fallback_max);
    bool are_placed = census.with[OP_SUPPLY_PLACED] == census.members;
    uint32_t asked = lacking > 0 ? hopeful + 1 : are_placed ? wanted->replicas : census.members;
    state->lent = lent;
    state->doubled = DL_MIN(minus(asked, wanted->replicas - lent), DL_MIN(places, lent));
    planner->plan->pools[pool].is_covered = lent > 0 && hopeful + lent >= wanted->replicas;
}

void op_planner_fall_back(struct op_planner *planner)
{
    uint32_t places = free_places(planner);
    for (uint32_t i = 0; i < planner->wanted->pool_count; i++) {
        struct op_fallback *state = &planner->fallbacks[i];
        uint32_t before = state->lent;
        if (planner->wanted->pools[i].fallback_max > 0) {
            lend(planner, i, places);
        } else {
            *state = (struct op_fallback){0};
        }
        places -= state->doubled;
        planner->plan->pools[i].lent = state->lent;
        planner->plan->pools[i].lent_before = before;
    }
}
