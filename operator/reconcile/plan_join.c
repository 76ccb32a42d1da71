/* Notices learners that never join their job: a script without diloco.Learner ends with 0, and one that blocks before
 * it has no watchdog yet. Both look healthy to Kubernetes. Only the syncers can tell, so nothing is concluded while
 * they are not heard. */
#include "operator/reconcile/plan_join.h"

#include "common/exit_codes.h"
#include "common/mem.h"
#include "operator/reconcile/plan_backoff.h"
#include "operator/reconcile/plan_changes.h"
#include "operator/reconcile/plan_ending.h"
#include "operator/reconcile/plan_nodes.h"
#include "operator/reconcile/plan_slot.h"

#define SECOND INT64_C(1000000000)
#define CONFIRM_NS (10 * SECOND) /* A learner may have joined and left since the syncers were last polled. */
#define REPORT_NS (120 * SECOND)
#define EXITS_TO_GIVE_UP 2
#define DOUBLINGS_MAX 6u

void op_join_on_start(struct op_slot *slot)
{
    slot->join.has_joined = slot->join.has_stepped = false;
    slot->join.absent_since_ns = slot->join.exited_since_ns = 0;
}

void op_join_forget_exits(struct op_slot *slot)
{
    slot->join.absent_exits = 0;
}

void op_join_forget(struct op_slot *slot)
{
    slot->join.absent_exits = slot->join.absent_restarts = 0;
}

bool op_join_is_overdue(const struct op_planner *planner, const struct op_slot *slot)
{
    return op_slot_is_staying(slot) && slot->join.absent_since_ns != 0 &&
           planner->now_ns >= slot->join.absent_since_ns + REPORT_NS;
}

static bool is_absent(const struct op_planner *planner, const struct op_slot *slot, const struct op_instance *instance)
{
    return instance->is_absent && !slot->join.has_joined && !op_slot_is(slot, OP_SLOT_LEAVING) &&
           !planner->ending.is_ending && !planner->wanted->suspend && !op_planner_is_last(planner);
}

static bool is_absent_exit(const struct op_planner *planner, const struct op_slot *slot,
                           const struct op_instance *instance)
{
    return instance->state == OP_ENDED && instance->end == OP_END_EXIT && instance->code == DL_EXIT_OK &&
           is_absent(planner, slot, instance);
}

bool op_planner_observe_join(struct op_planner *planner, struct op_slot *slot, const struct op_instance *instance)
{
    if (instance->has_joined) {
        slot->join.has_joined = true;
        slot->join.has_stepped = slot->join.has_stepped || instance->step > 0;
        op_join_forget(slot);
    }
    bool is_running = instance->state == OP_RUNNING && is_absent(planner, slot, instance);
    bool has_exited = is_absent_exit(planner, slot, instance);
    slot->join.absent_since_ns = !is_running                       ? 0
                                 : slot->join.absent_since_ns != 0 ? slot->join.absent_since_ns
                                                                   : planner->now_ns;
    slot->join.exited_since_ns = !has_exited                       ? 0
                                 : slot->join.exited_since_ns != 0 ? slot->join.exited_since_ns
                                                                   : planner->now_ns;
    return has_exited && !op_planner_is_due(planner, slot->join.exited_since_ns + CONFIRM_NS);
}

/* Whether the script may be right after all. Otherwise a second try would only train it alone again. */
static bool deserves_another_try(const struct op_planner *planner, const struct op_instance *instance)
{
    bool deserves = instance->incarnation > 1;
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        deserves = deserves || planner->learners[i].join.has_joined;
    }
    return deserves;
}

bool op_planner_counts_out(struct op_planner *planner, struct op_slot *slot, const struct op_instance *instance)
{
    return is_absent_exit(planner, slot, instance) &&
           (++slot->join.absent_exits >= EXITS_TO_GIVE_UP || !deserves_another_try(planner, instance));
}

void op_planner_restart_absent(struct op_planner *planner)
{
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        struct op_slot *slot = &planner->learners[i];
        const struct op_instance *current = slot->seen.current;
        bool is_waited_for = current != NULL && slot->join.absent_since_ns != 0 && !op_slot_is_closed(slot);
        if (is_waited_for && op_planner_is_due(planner, slot->join.absent_since_ns + REPORT_NS)) {
            planner->plan->absence = OP_ABSENCE_RUNS;
            planner->plan->absent_id = slot->id;
        }
        /* The limit doubles, so that a start that is merely slow succeeds in the end. An adopted learner is left alone:
         * it may have joined earlier syncers, and hold the only copy of the weights. */
        if (is_waited_for && slot->life.is_new && current->join_ns > 0 &&
            op_planner_is_due(planner, slot->join.absent_since_ns +
                                           (current->join_ns << DL_MIN(slot->join.absent_restarts, DOUBLINGS_MAX))) &&
            op_planner_withdraw(planner, slot, OP_REASON_NOT_JOINED)) {
            slot->join.absent_restarts++;
            op_backoff_on_interrupted(slot);
            op_planner_avoid_node(planner, current->node); /* Its network or a device may be what blocks. */
        }
    }
}

void op_planner_report_exits(const struct op_planner *planner, struct op_plan *plan)
{
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        const struct op_slot *slot = &planner->learners[i];
        if (!op_slot_is(slot, OP_SLOT_FREE) &&
            (slot->join.absent_exits > 0 ||
             (op_slot_is(slot, OP_SLOT_GIVEN_UP) && slot->life.reason == OP_REASON_NOT_JOINED))) {
            plan->absence = OP_ABSENCE_EXITS;
            plan->absent_id = slot->id;
        }
    }
}
