/* Chooses the learners that wait for an absent syncer, and stops the others (see plan_waiting.h). */
#include "operator/reconcile/plan_waiting.h"

#include "common/mem.h"
#include "operator/reconcile/plan_changes.h"
#include "operator/reconcile/plan_ending.h"
#include "operator/reconcile/plan_pools.h"
#include "operator/reconcile/plan_slot.h"

#define WAIT_NS (900 * INT64_C(1000000000))

enum worth {
    WORTH_NOTHING,
    WORTH_WORK,
    WORTH_WEIGHTS, /* A replacement syncer could also start from its weights. */
    WORTH_RESULTS, /* The main learner's script writes the results, and the role no longer moves. */
};

static enum worth worth_of(const struct op_planner *planner, const struct op_slot *slot)
{
    const struct op_instance *learner = slot->seen.current;
    if (!op_slot_is_staying(slot) || learner->state != OP_RUNNING || slot->life.is_new) {
        return WORTH_NOTHING;
    }
    return slot->id + 1 == planner->waiting.main ? WORTH_RESULTS : learner->is_witness ? WORTH_WEIGHTS : WORTH_WORK;
}

static bool outranks(const struct op_planner *planner, const struct op_slot *a, const struct op_slot *b)
{
    enum worth first = worth_of(planner, a), second = worth_of(planner, b);
    return first != second ? first > second : op_slot_goes_before(b, a);
}

/* The last rounds need their quorum. While only learners have the weights, a witness stays too. */
static bool stays(const struct op_planner *planner, const struct op_slot *slot)
{
    uint32_t better = 0;
    bool has_better_witness = false;
    if (worth_of(planner, slot) == WORTH_NOTHING) {
        return false;
    }
    for (const struct op_slot *other = planner->learners; other < planner->learners + planner->learner_count; other++) {
        if (other != slot && outranks(planner, other, slot)) {
            better++;
            has_better_witness = has_better_witness || other->seen.current->is_witness;
        }
    }
    return better < DL_MAX(planner->wanted->quorum, 1u) ||
           (planner->wanted->holds_learners && slot->seen.current->is_witness && !has_better_witness);
}

static void release(struct op_planner *planner, struct op_slot *slot)
{
    if (op_slot_is_staying(slot)) {
        (void)op_planner_withdraw(planner, slot, OP_REASON_SYNCER_AWAY);
    }
}

bool op_planner_release_waiting(struct op_planner *planner)
{
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        const struct op_instance *learner = planner->learners[i].seen.current;
        planner->waiting.main =
            learner != NULL && learner->is_main ? planner->learners[i].id + 1 : planner->waiting.main;
    }
    bool is_spent = planner->progress->succeeded || planner->progress->is_spent || planner->wanted->is_budget_spent;
    if (op_planner_absent_shards(planner) == 0) {
        planner->waiting.since_ns = 0;
    } else if (planner->waiting.since_ns == 0 && is_spent) {
        planner->waiting.since_ns = planner->now_ns;
    }
    if (planner->waiting.since_ns == 0 || !op_planner_is_due(planner, planner->waiting.since_ns + WAIT_NS)) {
        return false;
    }
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        if (!stays(planner, &planner->learners[i])) {
            release(planner, &planner->learners[i]);
        }
    }
    if (planner->wanted->evaluator_yields) {
        release(planner, &planner->evaluator);
    }
    return true;
}
