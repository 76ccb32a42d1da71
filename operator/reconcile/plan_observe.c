/* Takes in what is observed: which instances live, which have ended, and what each end means (disruption, crash, or
 * no matter). */
#include "operator/reconcile/plan_observe.h"

#include "common/exit_codes.h"
#include "common/mem.h"
#include "operator/reconcile/plan_backoff.h"
#include "operator/reconcile/plan_changes.h"
#include "operator/reconcile/plan_ending.h"
#include "operator/reconcile/plan_gang.h"
#include "operator/reconcile/plan_join.h"
#include "operator/reconcile/plan_nodes.h"
#include "operator/reconcile/plan_pools.h"
#include "operator/reconcile/plan_scavenge.h"
#include "operator/reconcile/plan_size.h"
#include "operator/reconcile/plan_slot.h"
#include "operator/reconcile/plan_trial.h"

/* Running out of memory or storage is a matter of the pod's limit, so it does not count against the node. */
static void blame_node(struct op_planner *planner, const struct op_slot *slot, const struct op_instance *instance,
                       uint32_t ends)
{
    bool is_crash = instance->end != OP_END_OUT_OF_MEMORY && instance->end != OP_END_OVER_LIMIT &&
                    op_end_is_crash(instance->end, instance->code);
    if (slot->kind == OP_LEARNER && !op_slot_is(slot, OP_SLOT_LEAVING) && (is_crash || instance->is_rejected)) {
        op_planner_blame_node(planner, instance->node, ends, planner->now_ns);
    }
    if (instance->end == OP_END_STUCK) {
        op_planner_avoid_node(planner, instance->node);
    }
}

static void finish(struct op_slot *slot)
{
    if (op_slot_is(slot, OP_SLOT_WANTED)) {
        op_slot_move(slot, OP_SLOT_FINISHED, OP_REASON_COMPLETED);
    }
}

/* Whether an end of the slot's instance was asked for, or matters no more. */
static bool is_end_wanted(const struct op_planner *planner, const struct op_slot *slot)
{
    return !op_slot_is_kept(slot) || op_slot_is(slot, OP_SLOT_GIVEN_UP) || planner->ending.is_ending ||
           planner->is_suspended;
}

/* Acts on the exit codes that rule out another start, and returns whether this is one. */
static bool take_final_exit(struct op_planner *planner, struct op_slot *slot, enum op_end end, int code)
{
    if (end != OP_END_EXIT) {
        return false;
    }
    if (code == DL_EXIT_USAGE || code == DL_EXIT_REFUSED) {
        op_backoff_give_up(planner, slot, code == DL_EXIT_USAGE ? OP_REASON_BAD_INPUT : OP_REASON_REFUSED);
    } else if (slot->kind == OP_SYNCER && code == DL_EXIT_OK) {
        finish(slot);
    } else if (slot->kind == OP_SYNCER && code == DL_EXIT_TIMEOUT) {
        op_planner_end(planner, OP_JOB_FAILED, OP_REASON_TIMED_OUT);
    } else {
        return false;
    }
    return true;
}

/* Whether the instance's template is no longer started, so that its end says nothing about its replacement. */
static bool is_superseded(const struct op_instance *instance)
{
    return instance->is_edited && !instance->has_proven_template;
}

/* Takes in the end of the slot's newest incarnation. */
static void count_end(struct op_planner *planner, struct op_slot *slot, const struct op_instance *ended)
{
    enum op_end end = ended->end;
    int code = ended->code;
    bool is_failed_start = ended->is_rejected || end == OP_END_STUCK;
    op_slot_on_end(slot);
    op_backoff_on_stopped(slot, is_failed_start ? ended : NULL);
    slot->seen.last_code = end == OP_END_EXIT || end == OP_END_SIGNAL ? code : -1;
    slot->seen.has_crashed = op_end_is_crash(end, code);
    slot->seen.ended_ns = planner->now_ns;
    slot->seen.heard_ns = planner->progress->heard_ns;
    if (end != OP_END_EXIT || code != DL_EXIT_OK) {
        op_planner_note_unfinished(planner, slot, false);
    }
    if (is_end_wanted(planner, slot)) {
        return;
    }
    op_backoff_on_interrupted(slot);
    if (is_superseded(ended)) {
        return;
    }
    op_trial_on_end(slot, ended);
    if (op_planner_excludes_size(planner, slot, end, code)) {
        op_backoff_forget_crashes(slot);
        op_backoff_double(planner, &planner->wanted->limits, slot, true);
    } else if (!take_final_exit(planner, slot, end, code)) {
        if (is_failed_start || op_end_is_crash(end, code)) {
            op_backoff_on_failures(planner, slot, 1, is_failed_start || end == OP_END_OVER_LIMIT);
        }
        op_backoff_on_end(planner, slot, end, code, is_failed_start ? 0 : ended->since_ns - ended->started_ns);
    }
}

/* A container was restarted in its place: how its last life ended counts, and so do the restarts before it. */
static void count_restarts(struct op_planner *planner, struct op_slot *slot, const struct op_instance *instance)
{
    if (instance->restarts <= slot->seen.restarts) {
        slot->seen.restarts = instance->restarts;
        return;
    }
    uint32_t more = instance->restarts - slot->seen.restarts;
    slot->seen.restarts = instance->restarts;
    slot->seen.has_crashed = op_end_is_crash(instance->end, instance->code);
    op_backoff_on_stopped(slot, NULL);
    op_planner_note_unfinished(planner, slot, false);
    bool is_script = slot->kind == OP_EVALUATOR && op_wanted_runs_scripts(planner->wanted);
    if (planner->ending.is_ending && (slot->kind == OP_LEARNER || is_script)) {
        finish(slot);
    }
    if (is_end_wanted(planner, slot)) {
        return;
    }
    if (slot->kind == OP_LEARNER) {
        planner->plan->restarts += more;
        op_backoff_on_failures(planner, slot, more, false);
    }
    if (!is_superseded(instance) && !take_final_exit(planner, slot, instance->end, instance->code) &&
        op_end_is_crash(instance->end, instance->code)) {
        blame_node(planner, slot, instance, more);
        (void)op_backoff_on_crashes(planner, slot, more);
    }
}

/* A StatefulSet replaces the syncer of a shard; the planner only counts how it fares. */
static void observe_shard(struct op_planner *planner, struct op_slot *slot, const struct op_instance *instance)
{
    op_slot_want(slot);
    slot->seen.alive++;
    if (slot->life.visibility == OP_SEEN) {
        count_restarts(planner, slot, instance);
    } else {
        slot->seen.restarts = instance->restarts; /* The planner before this one has dealt with these restarts. */
        if (instance->restarts > 0 && instance->end == OP_END_EXIT && instance->code == DL_EXIT_OK) {
            finish(slot);
        }
    }
    op_slot_on_seen(slot, instance->started_ns, false);
    if (instance->state == OP_RUNNING) {
        op_backoff_on_running(planner, slot, instance);
    }
    if (instance->state != OP_ENDED && instance->state != OP_LOST) {
        slot->seen.current = instance;
    }
}

static bool is_newest_of(const struct op_slot *slot, const struct op_instance *instance)
{
    return instance->incarnation == slot->life.incarnation && instance->incarnation > slot->life.counted;
}

/* Takes over an instance that an earlier planner has started. Its end will count like any other. */
static void adopt(struct op_planner *planner, struct op_slot *slot, const struct op_instance *instance)
{
    /* A start that never appeared can leave `incarnation` at a number that only an earlier planner has used. */
    bool is_unclaimed = op_slot_is(slot, OP_SLOT_FREE) && is_newest_of(slot, instance);
    if (instance->incarnation <= slot->life.incarnation && !is_unclaimed) {
        return;
    }
    op_slot_on_adopted(slot, instance);
    op_gang_on_start(slot);
    op_join_on_start(slot);
    if (instance->kind == OP_LEARNER && instance->pool < DL_SPEC_POOLS_MAX && instance->state != OP_TERMINATING) {
        op_scavenge_on_adopted(planner, instance->pool);
    }
}

static void observe_one(struct op_planner *planner, const struct op_instance *instance)
{
    struct op_slot *slot = op_planner_slot(planner, instance->kind, instance->id);
    if (slot == NULL) {
        return;
    }
    if (instance->kind == OP_SYNCER && planner->wanted->syncers_by_set) {
        observe_shard(planner, slot, instance);
        return;
    }
    struct op_instance seen = *instance;
    if (is_newest_of(slot, instance) && instance->pods > 1) {
        op_planner_judge_gang(planner, slot, &seen);
    }
    bool is_newest = is_newest_of(slot, instance);
    if (is_newest && op_planner_observe_join(planner, slot, &seen)) {
        seen.state = OP_TERMINATING; /* Its end is counted later. */
    }
    switch (seen.state) {
    case OP_ENDED:
        if (is_newest) {
            /* Crashes in place have been held against the node already, and kills have not. */
            uint32_t blamed = seen.is_rejected && seen.step == 0 ? 0 : DL_MIN(slot->seen.restarts, seen.restarts);
            blame_node(planner, slot, &seen, 1 + seen.restarts - blamed);
            op_planner_size_on_end(planner, slot, &seen);
            count_end(planner, slot, &seen);
            if (op_planner_counts_out(planner, slot, &seen)) {
                op_backoff_give_up(planner, slot, OP_REASON_NOT_JOINED);
            }
        }
        /* Its place is taken until the last of its pods is gone, or the one whose kubelet would start it again. */
        slot->seen.alive += seen.pods_up > 0 || seen.may_return ? 1 : 0;
        op_planner_add(planner, OP_FORGET, slot, instance->incarnation,
                       seen.pods_up > 0 ? OP_REASON_GANG_BROKEN : OP_REASON_NONE);
        return;
    case OP_LOST:
        if (is_newest) {
            op_planner_size_on_end(planner, slot, &seen);
            count_end(planner, slot,
                      &(struct op_instance){
                          .end = OP_END_NODE_LOST, .started_ns = seen.started_ns, .since_ns = seen.since_ns});
        } else if (instance->incarnation ==
                   slot->life.incarnation) { /* Its other pods failed before the loss was known. */
            op_planner_size_on_late_loss(slot, &seen);
        }
        slot->seen.alive += seen.pods_up > 0 ? 1 : 0;
        op_planner_add(planner, OP_STOP, slot, instance->incarnation, OP_REASON_NODE_LOST);
        return;
    case OP_RUNNING:
        if (is_newest) {
            op_backoff_on_running(planner, slot, instance);
        }
        break;
    case OP_PENDING:
    case OP_STARTING:
    case OP_TERMINATING: break;
    }
    slot->seen.alive++;
    if (is_newest) {
        if (slot->life.visibility == OP_UNSEEN) {
            slot->seen.restarts = instance->restarts;
        }
        count_restarts(planner, slot, instance);
        op_planner_size_on_alive(slot, instance);
        slot->seen.current = instance;
        op_slot_on_seen(slot, instance->started_ns, instance->connected);
        if (op_slot_is_staying(slot)) {
            op_slot_assign(slot, instance->pool); /* Each plan decides anew which learners move. */
        }
        if (instance->pods <= 1) {
            op_gang_on_whole(slot);
        }
    } else if (seen.state != OP_TERMINATING) {
        /* It is replaced, and is there all the same. Its node was lost and is back, or its kubelet has started it once
         * more, or an earlier planner asked for it and it appears only now. Or not all pods of the learner could be
         * made, and these are the others. */
        op_planner_add(planner, OP_STOP, slot, instance->incarnation,
                       instance->pods > 1 ? OP_REASON_GANG_BROKEN : OP_REASON_REPLACEMENT);
    } else if (op_wanted_is_local(planner->wanted) &&
               (planner->wanted->wish == OP_WISH_KILL ||
                op_planner_is_due(planner, seen.since_ns + planner->wanted->limits.finish_ns))) {
        op_planner_add(planner, OP_KILL, slot, instance->incarnation, OP_REASON_RESIZE); /* No kubelet does it. */
    }
}

/* An instance that was seen and is gone was deleted. One that was started and cannot be seen yet is waited
 * for, with a bound. */
static void settle(struct op_planner *planner, struct op_slot *slot)
{
    if (slot->kind == OP_SYNCER && planner->wanted->syncers_by_set) {
        return;
    }
    if (slot->life.visibility == OP_SEEN && slot->seen.current == NULL && slot->life.incarnation > slot->life.counted) {
        count_end(planner, slot,
                  &(struct op_instance){
                      .end = OP_END_DELETED, .started_ns = slot->life.started_ns, .since_ns = planner->now_ns});
    }
    if (op_slot_is_expected(slot) &&
        op_planner_is_due(planner, slot->life.expected_since_ns + planner->wanted->limits.expect_ns)) {
        op_slot_on_start_lost(slot);
    }
    op_slot_free_if_gone(slot);
}

static void reset(struct op_planner *planner, struct op_slot *slot)
{
    (void)planner;
    slot->seen.current = NULL;
    slot->seen.alive = 0;
    slot->seen.restarts = op_slot_is_expected(slot) ? 0 : slot->seen.restarts;
    op_planner_size_on_plan(slot);
}

void op_planner_observe(struct op_planner *planner, const struct op_instance *instances, uint32_t count)
{
    op_planner_visit_slots(planner, reset);
    /* First the newest incarnation of each is known, in whatever order they come: the others have to go. */
    for (uint32_t i = 0; i < count; i++) {
        struct op_slot *slot = op_planner_slot(planner, instances[i].kind, instances[i].id);
        if (slot != NULL && (instances[i].kind != OP_SYNCER || !planner->wanted->syncers_by_set)) {
            adopt(planner, slot, &instances[i]);
        }
    }
    for (uint32_t i = 0; i < count; i++) {
        observe_one(planner, &instances[i]);
    }
    op_planner_visit_slots(planner, settle);
}
