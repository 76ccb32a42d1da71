/* Keeps learners away from broken and terminating nodes, and gives broken ones another chance later.
 *
 * A node with a failed GPU stays Ready, and the scheduler favors it because it is idle, so every replacement would
 * crash there until the learner is given up. Such a node is excluded for a while. The crashes may also be the
 * trainer's own fault, so a learner that finds no other node is started again without the exclusion: a broken job
 * still uses up its budget and fails. A scavenged learner whose template is known to work keeps the exclusion, since it
 * would stop its pool's growth on that node. */
#include "operator/reconcile/plan_nodes.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "operator/reconcile/plan_backoff.h"
#include "operator/reconcile/plan_changes.h"
#include "operator/reconcile/plan_size.h"
#include "operator/reconcile/plan_slot.h"

#define SECOND INT64_C(1000000000)
#define CRASHES_TO_AVOID 3
#define BROKEN_CRASHES 1000        /* A broken GPU counts as so many. No learner gives up the exclusion then. */
#define SUSPECT_NS (1800 * SECOND) /* A node is forgiven this long after its last crash. */
/* How long a learner may be unschedulable with nodes excluded, unless an autoscaler has promised it one. */
#define ELSEWHERE_NS (30 * SECOND)

static struct op_suspect_node *find_suspect(const struct op_planner *planner, const char *node)
{
    for (uint32_t i = 0; node != NULL && i < planner->suspect_count; i++) {
        if (strcmp(planner->suspects[i].name, node) == 0) {
            return &planner->suspects[i];
        }
    }
    return NULL;
}

static void forgive(struct op_planner *planner, struct op_suspect_node *suspect)
{
    *suspect = planner->suspects[--planner->suspect_count];
}

static struct op_suspect_node *oldest_suspect(const struct op_planner *planner)
{
    struct op_suspect_node *oldest = planner->suspects;
    for (uint32_t i = 1; i < planner->suspect_count; i++) {
        oldest = planner->suspects[i].last_crash_ns < oldest->last_crash_ns ? &planner->suspects[i] : oldest;
    }
    return oldest;
}

void op_planner_blame_node(struct op_planner *planner, const char *node, uint32_t crashes, int64_t at_ns)
{
    if (node == NULL || node[0] == 0) {
        return;
    }
    if (planner->suspects == NULL) {
        planner->suspects = calloc(OP_SUSPECT_NODES_MAX, sizeof *planner->suspects);
    }
    if (planner->suspects == NULL) {
        return; /* Without memory no node is avoided. */
    }
    struct op_suspect_node *suspect = find_suspect(planner, node);
    if (suspect == NULL) {
        bool is_full = planner->suspect_count == OP_SUSPECT_NODES_MAX;
        suspect = is_full ? oldest_suspect(planner) : &planner->suspects[planner->suspect_count++];
        snprintf(suspect->name, sizeof suspect->name, "%s", node);
        suspect->crashes = 0;
    }
    suspect->crashes += crashes;
    suspect->last_crash_ns = at_ns;
}

void op_planner_avoid_node(struct op_planner *planner, const char *node)
{
    op_planner_blame_node(planner, node, CRASHES_TO_AVOID, planner->now_ns);
}

uint32_t op_planner_avoided_nodes(const struct op_planner *planner, const char *names[OP_SUSPECT_NODES_MAX])
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < planner->suspect_count; i++) {
        if (planner->suspects[i].crashes >= CRASHES_TO_AVOID) {
            names[count++] = planner->suspects[i].name;
        }
    }
    return count;
}

void op_planner_forgive_nodes(struct op_planner *planner)
{
    planner->suspect_count = 0;
}

void op_placement_on_start(struct op_slot *slot)
{
    slot->placement = (struct op_slot_placement){.needed_new_node = slot->placement.needs_new_node};
}

/* Whether the learner is scavenged, and has a template that has trained. */
static bool can_wait(const struct op_planner *planner, const struct op_slot *slot)
{
    uint32_t pool = slot->life.pool;
    return pool != OP_POOL_NONE && planner->scavenging[pool].extra > 0 && planner->scavenging[pool].has_trained &&
           !(slot->trial.is_updated && op_wanted_has_proven(planner->wanted, pool));
}

static bool has_broken_node(const struct op_planner *planner)
{
    bool has = false;
    for (uint32_t i = 0; i < planner->suspect_count; i++) {
        has = has || planner->suspects[i].crashes >= BROKEN_CRASHES;
    }
    return has;
}

/* A pod that excludes a node by name fits every other node that exists, but Karpenter buys none for it. So it gets a
 * second try in the form that Karpenter serves (objects_placement.c), before the exclusion is dropped. */
static void withdraw_if_unschedulable(struct op_planner *planner, struct op_slot *slot)
{
    const struct op_instance *current = slot->seen.current;
    if (current == NULL || !current->avoids_nodes || current->state != OP_PENDING || !current->unschedulable ||
        op_slot_is(slot, OP_SLOT_LEAVING)) {
        return;
    }
    bool tries_again = current->is_unsupported && !slot->placement.needed_new_node;
    bool is_late = !can_wait(planner, slot) && !has_broken_node(planner) &&
                   op_planner_is_due(planner, current->since_ns + ELSEWHERE_NS) &&
                   !op_planner_awaits_node(planner, current);
    if ((tries_again || is_late) && op_planner_withdraw(planner, slot, OP_REASON_UNSCHEDULABLE)) {
        slot->placement.needs_new_node = tries_again;
        slot->placement.takes_any_node = !tries_again;
    }
}

/* Not every provider drains the node, and only SIGTERM makes a learner push its last work. */
static void withdraw_on_notice(struct op_planner *planner, struct op_slot *slot)
{
    const struct op_instance *current = slot->seen.current;
    if (current != NULL && current->has_notice && current->state != OP_TERMINATING && !op_slot_is_closed(slot) &&
        op_slot_is(slot, OP_SLOT_WANTED) && op_planner_withdraw(planner, slot, OP_REASON_NODE_TERMINATING)) {
        op_planner_size_on_end(planner, slot, current);
        op_backoff_on_interrupted(slot);
    }
}

static void withdraw_from_broken_gpu(struct op_planner *planner, struct op_slot *slot)
{
    const struct op_instance *current = slot->seen.current;
    if (op_slot_is_staying(slot) && current->gpu_fault != OP_GPU_SOUND &&
        op_planner_withdraw(planner, slot, OP_REASON_GPU_BROKEN)) {
        op_planner_blame_node(planner, current->faulty_node,
                              current->gpu_fault == OP_GPU_BROKEN ? BROKEN_CRASHES : CRASHES_TO_AVOID, planner->now_ns);
        op_planner_size_on_end(planner, slot, current);
        op_backoff_on_interrupted(slot);
    }
}

/* Whether some learner shows that the trainer itself works. */
static bool has_healthy_learner(struct op_planner *planner)
{
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        const struct op_instance *current = planner->learners[i].seen.current;
        if (current != NULL && current->state == OP_RUNNING &&
            op_planner_is_due(planner, current->started_ns + planner->wanted->limits.healthy_ns)) {
            return true;
        }
    }
    return planner->wanted->remote_learners > 0;
}

static bool is_retried(struct op_planner *planner, const struct op_slot *slot)
{
    if (planner->wanted->limits.retry_ns == 0) {
        return false;
    }
    if (slot->life.reason == OP_REASON_REFUSED) {
        return planner->wanted->is_guest && op_planner_is_due(planner, slot->backoff.next_start_ns);
    }
    return slot->life.reason == OP_REASON_CRASH_LOOP && op_planner_is_due(planner, slot->backoff.next_start_ns) &&
           has_healthy_learner(planner);
}

/* Retries a slot that was given up. Its crash count stays, so one more crash gives it up again. */
static void retry(struct op_planner *planner, struct op_slot *slot)
{
    if (op_slot_is(slot, OP_SLOT_GIVEN_UP) && is_retried(planner, slot)) {
        op_slot_move(slot, OP_SLOT_WANTED, OP_REASON_REPLACEMENT);
    }
}

void op_planner_heal(struct op_planner *planner)
{
    while (planner->suspect_count > 0 &&
           op_planner_is_due(planner, oldest_suspect(planner)->last_crash_ns + SUSPECT_NS)) {
        forgive(planner, oldest_suspect(planner));
    }
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        struct op_slot *slot = &planner->learners[i];
        withdraw_if_unschedulable(planner, slot);
        withdraw_on_notice(planner, slot);
        withdraw_from_broken_gpu(planner, slot);
        retry(planner, slot);
    }
    retry(planner, &planner->evaluator);
}
