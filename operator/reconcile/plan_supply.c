/* Judges how a pool's learners fare in getting nodes, for scavenging (plan_scavenge.c) and fallback (plan_fallback.c).
 * What an autoscaler reports counts first, and the pool's timer where it reports nothing. */
#include "operator/reconcile/plan_supply.h"

#include "operator/reconcile/plan_changes.h"
#include "operator/reconcile/plan_size.h"
#include "operator/reconcile/plan_slot.h"

/* An autoscaler needs a scan or two before its word about a new pod means anything. */
static enum op_supply supply_of_pending(struct op_planner *planner, const struct op_slot *slot)
{
    const struct op_instance *current = slot->seen.current;
    if (!current->unschedulable) {
        return OP_SUPPLY_OPEN;
    }
    bool is_settled = op_planner_is_due(planner, current->since_ns + planner->wanted->limits.settle_ns);
    if (op_planner_awaits_node(planner, current)) {
        return is_settled && !current->is_refused ? OP_SUPPLY_COMING : OP_SUPPLY_OPEN;
    }
    bool is_late = op_planner_is_due(planner, current->since_ns + planner->wanted->pools[slot->life.pool].pending_ns);
    return is_late || (current->is_refused && is_settled) ? OP_SUPPLY_NONE : OP_SUPPLY_OPEN;
}

enum op_supply op_planner_supply(struct op_planner *planner, const struct op_slot *slot)
{
    const struct op_instance *current = slot->seen.current;
    if (current == NULL) {
        return slot->gang.withdrawals > 0 && !op_slot_is_expected(slot) ? OP_SUPPLY_NONE : OP_SUPPLY_OPEN;
    }
    if (current->state == OP_PENDING) {
        return supply_of_pending(planner, slot);
    }
    /* Nodes are not ordered for a trainer that crashes or cannot start, and free capacity goes to
     * shrunken learners first. */
    bool has_failed = slot->backoff.crashes > 0 || slot->backoff.failed_starts > 0;
    bool is_well = current->state == OP_RUNNING || (current->state == OP_STARTING && !has_failed);
    return is_well && !op_slot_is_shrunk(planner->wanted, slot) ? OP_SUPPLY_PLACED : OP_SUPPLY_OPEN;
}

struct op_census op_planner_census(struct op_planner *planner, uint32_t pool)
{
    struct op_census census = {0};
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        const struct op_slot *slot = &planner->learners[i];
        const struct op_instance *current = slot->seen.current;
        if (!op_slot_is_member(slot, pool)) {
            continue;
        }
        census.members++;
        census.with[op_planner_supply(planner, slot)]++;
        census.training += current != NULL && current->state == OP_RUNNING && current->connected &&
                           current->tokens_per_second > 0 && !current->disrupted;
    }
    return census;
}
