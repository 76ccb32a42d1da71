/* Follows the keeper's upload, and decides how long to wait for it (see plan_keeping.h). */
#include "operator/reconcile/plan_keeping.h"

#include "operator/reconcile/plan_changes.h"
#include "operator/reconcile/plan_slot.h"

#define SECOND INT64_C(1000000000)
#define STALL_NS (120 * SECOND) /* Also for the keeper to end its step and push its last work. */
#define EXIT_NS (15 * SECOND)   /* For the script's own ending, as after a notice. */
#define OVER_NS (30 * SECOND)   /* A wait that has not been looked at for so long was cancelled. */

static bool is_running(const struct op_slot *slot)
{
    return slot->kind == OP_LEARNER && slot->seen.current != NULL && slot->seen.current->state == OP_RUNNING;
}

static bool has_heir(const struct op_planner *planner, const struct op_slot *leaver)
{
    for (uint32_t i = 0; i < planner->learner_count && !planner->wanted->suspend; i++) {
        const struct op_slot *slot = &planner->learners[i];
        if (slot != leaver && op_slot_is_staying(slot) && is_running(slot) && slot->seen.current->connected) {
            return true;
        }
    }
    return false;
}

/* Returns whether this is the keeper. One that is being waited for stays it, even if a restarted syncer names none. */
static bool follow(struct op_planner *planner, const struct op_slot *slot)
{
    const struct dl_keeping *heard = &planner->progress->keeping;
    struct op_keeping *wait = &planner->keeping;
    bool is_named = heard->phase != DL_KEEPING_NONE && heard->learner == slot->id;
    if (wait->incarnation != slot->life.incarnation || wait->id != slot->id ||
        planner->now_ns - wait->seen_ns > OVER_NS) {
        if (!is_named) {
            return false;
        }
        *wait = (struct op_keeping){.id = slot->id, .incarnation = slot->life.incarnation};
    }
    if (is_named && (heard->phase > wait->phase || heard->stored > wait->stored)) {
        wait->phase = heard->phase;
        wait->stored = heard->stored;
        wait->progress_ns = planner->now_ns;
    }
    wait->seen_ns = planner->now_ns;
    op_planner_wake(planner, planner->now_ns + SECOND);
    return true;
}

bool op_keeping_holds(struct op_planner *planner, const struct op_slot *slot, enum op_reason reason)
{
    const struct op_keeping *wait = &planner->keeping;
    bool is_planned =
        reason == OP_REASON_SUSPENDED || reason == OP_REASON_SCALE_DOWN || reason == OP_REASON_TEMPLATE_CHANGED;
    if (!is_planned || !is_running(slot) || has_heir(planner, slot) || op_wanted_holds(planner->wanted, slot, reason)) {
        return false;
    }
    if (planner->progress->is_keeping_unknown) {
        op_planner_wake(planner, planner->now_ns + SECOND);
        return true;
    }
    if (!follow(planner, slot)) {
        if (reason == OP_REASON_TEMPLATE_CHANGED && slot->seen.current->connected) {
            planner->plan->state_loss = DL_NO_KEEPER;
        }
        return false;
    }
    int64_t waited_ns = planner->now_ns - wait->progress_ns;
    if (wait->phase == DL_KEEPING_STORED) {
        return waited_ns < EXIT_NS;
    }
    if (wait->phase == DL_KEEPING_NO_ROOM || wait->phase == DL_KEEPING_FAILED || waited_ns >= STALL_NS) {
        planner->plan->state_loss = wait->phase == DL_KEEPING_NO_ROOM ? DL_NO_ROOM_FOR_STATE : DL_STATE_NOT_STORED;
        return false;
    }
    op_planner_add(planner, OP_KEEP_STATE, slot, slot->life.incarnation, reason);
    planner->plan->is_keeping = true;
    return true;
}

int64_t op_keeping_progress_ns(struct op_planner *planner, const struct op_slot *slot)
{
    const struct op_keeping *wait = &planner->keeping;
    if (planner->ending.at_once || !is_running(slot)) {
        return 0;
    }
    if (planner->progress->is_keeping_unknown) {
        return planner->now_ns;
    }
    if (!follow(planner, slot) || wait->phase < DL_KEEPING_STORING) {
        return 0;
    }
    if (wait->phase == DL_KEEPING_STORING) {
        planner->plan->is_keeping = planner->now_ns - wait->progress_ns < STALL_NS;
        planner->plan->state_loss = planner->plan->is_keeping ? NULL : DL_STATE_NOT_STORED;
    }
    return planner->plan->is_keeping ? planner->now_ns : wait->progress_ns;
}
