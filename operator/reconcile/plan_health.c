/* Sums up what the other modules know about a learner's attempts to start, for scavenging (plan_scavenge.c).
 *
 * A start that merely takes too long is retried with twice the limit. A pool whose learners all need that second try
 * must keep them. So the first timeout is excused during an image pull, and in a pool that has trained. */
#include "operator/reconcile/plan_health.h"

#include "operator/reconcile/plan_join.h"
#include "operator/reconcile/plan_slot.h"

#define CRASHES_TO_FAIL 2

/* A script that keeps crashing may take a few steps each time. */
static bool trains(const struct op_slot *slot)
{
    return op_slot_is_connected(slot) && slot->seen.current->step > 0 &&
           (slot->backoff.crashes < CRASHES_TO_FAIL || slot->seen.current->has_merged);
}

enum op_health op_planner_health(const struct op_planner *planner, const struct op_slot *slot)
{
    if (trains(slot)) {
        return OP_HEALTH_TRAINS;
    }
    const struct op_slot_backoff *backoff = &slot->backoff;
    bool has_trained = planner->scavenging[slot->life.pool].has_trained;
    bool is_excused = backoff->was_slow && (has_trained || backoff->was_pulling);
    if (op_slot_is(slot, OP_SLOT_GIVEN_UP) || backoff->crashes >= CRASHES_TO_FAIL || slot->join.absent_exits > 0 ||
        backoff->failed_starts > (is_excused ? 1u : 0u) || slot->join.absent_restarts > (has_trained ? 1u : 0u)) {
        return OP_HEALTH_FAILED;
    }
    bool is_doubtful = backoff->crashes + backoff->failed_starts + slot->join.absent_restarts > 0 ||
                       (slot->seen.current != NULL && slot->seen.current->is_failing) ||
                       (!has_trained && op_join_is_overdue(planner, slot));
    return is_doubtful ? OP_HEALTH_DOUBTFUL : OP_HEALTH_UNKNOWN;
}
