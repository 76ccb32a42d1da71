/* Judges the main learner's script after training, and has it started again after a disruption (see plan_script.h). */
#include "operator/reconcile/plan_script.h"

#include "common/exit_codes.h"
#include "common/mem.h"
#include "operator/reconcile/plan_changes.h"
#include "operator/reconcile/plan_ending.h"
#include "operator/reconcile/plan_slot.h"

#define RESTARTS_MAX 3 /* A kill for lack of memory can look like a disruption, and would come every time. */
#define STOP_NS (8 * INT64_C(1000000000))    /* A stop that coincides with the end of training lets a save complete. */
#define JOIN_NS (3600 * INT64_C(1000000000)) /* For a restarted learner to get a node and join. */

bool op_script_is_awaited(const struct op_planner *planner)
{
    const struct op_wanted *wanted = planner->wanted;
    bool owns_job = !wanted->is_guest && wanted->shards > 0;
    return op_planner_is_after_training(planner) && owns_job && !wanted->has_script_finished &&
           planner->script.state == OP_SCRIPT_OPEN;
}

bool op_script_runs_in(const struct op_planner *planner, const struct op_slot *slot)
{
    return op_script_is_awaited(planner) && slot->kind == OP_LEARNER && slot->id + 1 == planner->script.main;
}

int64_t op_script_due_ns(const struct op_planner *planner)
{
    const struct op_wanted *wanted = planner->wanted;
    int64_t due_ns = DL_MAX(planner->ending.since_ns, planner->script.restarted_ns) + wanted->limits.linger_ns;
    due_ns = wanted->deadline_ns > 0 ? DL_MIN(due_ns, planner->started_ns + wanted->deadline_ns) : due_ns;
    return wanted->wish != OP_WISH_NONE ? planner->ending.since_ns + STOP_NS
                                        : DL_MAX(due_ns, planner->ending.since_ns + wanted->limits.finish_ns);
}

void op_script_on_stop(struct op_planner *planner)
{
    planner->script.state = planner->wanted->wish != OP_WISH_NONE ? OP_SCRIPT_STOPPED : OP_SCRIPT_FAILED;
}

static bool has_exited_well(const struct op_slot *slot)
{
    return slot->seen.ended_ns != 0 && slot->seen.last_code == DL_EXIT_OK && slot->unfinished == OP_UNFINISHED_NOT;
}

/* Returns a pool that may have learners, or OP_POOL_NONE in a job that only invited sites train. */
static uint32_t find_pool(const struct op_wanted *wanted)
{
    for (uint32_t i = 0; i < wanted->pool_count; i++) {
        if (wanted->pools[i].replicas > 0 || wanted->pools[i].scavenges) {
            return i;
        }
    }
    return OP_POOL_NONE;
}

static bool can_restart(struct op_planner *planner)
{
    const struct op_wanted *wanted = planner->wanted;
    const struct op_script *script = &planner->script;
    bool has_syncers = wanted->syncers_by_set || op_slots_up(planner->syncers, planner->syncer_count) >= wanted->shards;
    return script->can_rejoin && has_syncers && !wanted->suspend && wanted->wish == OP_WISH_NONE &&
           script->restarts <= RESTARTS_MAX && !op_planner_is_due(planner, script->restarted_ns + JOIN_NS);
}

static struct op_slot *restart(struct op_planner *planner, struct op_slot *slot)
{
    struct op_script *script = &planner->script;
    if (script->restarts == 0 || slot->seen.ended_ns > script->restarted_ns) {
        script->restarts++;
        script->restarted_ns = planner->now_ns;
    }
    script->main = slot->id + 1;
    if (!can_restart(planner)) {
        op_script_on_stop(planner);
        return NULL;
    }
    if (op_slot_is(slot, OP_SLOT_LEAVING)) {
        op_slot_move(slot, OP_SLOT_FREE, OP_REASON_NONE);
    }
    if (op_slot_is(slot, OP_SLOT_FREE) || slot->life.pool == OP_POOL_NONE) {
        uint32_t pool = find_pool(planner->wanted);
        op_slot_assign(slot, pool != OP_POOL_NONE ? pool : 0);
    }
    op_slot_move(slot, OP_SLOT_WANTED, OP_REASON_REPLACEMENT);
    op_planner_forget_unfinished(slot);
    return slot;
}

static struct op_slot *follow_nobody(struct op_planner *planner)
{
    if (op_slots_up(planner->learners, planner->learner_count) > 0) {
        return NULL; /* One of them may still join, and become the main learner. */
    }
    if (planner->script.can_rejoin && find_pool(planner->wanted) != OP_POOL_NONE && planner->learner_count > 0) {
        return restart(planner, &planner->learners[0]);
    }
    planner->script.state = OP_SCRIPT_FINISHED;
    return NULL;
}

static void follow_running(struct op_planner *planner, const struct op_slot *slot)
{
    struct op_script *script = &planner->script;
    const struct op_instance *current = slot->seen.current;
    bool has_joined = !slot->life.is_new || (current != NULL && current->is_main);
    if (op_slot_is(slot, OP_SLOT_FINISHED) && slot->seen.has_crashed) { /* Its kubelet has restarted it. */
        script->state = OP_SCRIPT_FAILED;
    } else if (!has_joined && script->restarts == 0 && has_exited_well(slot)) {
        script->state = OP_SCRIPT_FINISHED; /* It was replaced because it had finished before the job's end was seen. */
    } else if (!has_joined &&
               op_planner_is_due(planner, DL_MAX(script->restarted_ns, planner->ending.since_ns) + JOIN_NS)) {
        script->state = OP_SCRIPT_FAILED;
    }
}

struct op_slot *op_script_follow(struct op_planner *planner)
{
    const struct op_final_main *named = &planner->progress->main;
    struct op_script *script = &planner->script;
    if (!op_script_is_awaited(planner)) {
        return NULL;
    }
    script->can_rejoin = script->can_rejoin || named->passes_on;
    script->main = named->learner != 0 ? named->learner : script->main;
    if (script->main == 0) {
        return follow_nobody(planner);
    }
    struct op_slot *slot = named->is_remote ? NULL : op_planner_slot(planner, OP_LEARNER, script->main - 1);
    bool is_foreign = slot == NULL || (op_wanted_is_local(planner->wanted) && slot->life.incarnation == 0 &&
                                       script->restarts == 0); /* Another site runs it, or it was started by hand. */
    if (!is_foreign && op_slot_is_up(slot)) {
        follow_running(planner, slot);
        return NULL;
    }
    bool has_ended = !is_foreign && slot->seen.ended_ns > script->restarted_ns;
    if (is_foreign || (has_ended && has_exited_well(slot))) {
        script->state = OP_SCRIPT_FINISHED;
    } else if (has_ended && slot->seen.has_crashed) {
        script->state = OP_SCRIPT_FAILED;
    } else {
        return restart(planner, slot);
    }
    return NULL;
}
