/* Records which learners and evaluators a ResourceQuota refuses. Their pods never reach the scheduler, so
 * nothing is preempted for them, and no pod shows that they wait. plan_yield.c and plan_scavenge.c treat a
 * refusal as a lack of room. */
#include "operator/reconcile/plan_refusal.h"

#include "common/mem.h"
#include "operator/reconcile/admission.h"
#include "operator/reconcile/plan_backoff.h"
#include "operator/reconcile/plan_changes.h"
#include "operator/reconcile/plan_slot.h"

#define RETRY_NS INT64_C(5000000000) /* While other pods are being withdrawn for it. */

void op_plan_on_quota_refusal(struct op_planner *planner, const struct op_change *start, uint32_t rank,
                              const char *message, int64_t now_ns)
{
    struct op_slot *slot = op_planner_slot(planner, start->kind, start->id);
    if (slot == NULL || !op_slot_is(slot, OP_SLOT_WANTED) || slot->life.incarnation != start->incarnation) {
        return;
    }
    if (slot->refusal.incarnation != start->incarnation || rank < slot->refusal.rank) {
        slot->refusal =
            (struct op_slot_refusal){.since_ns = op_slot_is_over_quota(slot) ? slot->refusal.since_ns : now_ns,
                                     .refused_ns = now_ns,
                                     .incarnation = start->incarnation,
                                     .rank = rank,
                                     .usage = op_quota_usage(message),
                                     .limits = op_quota_limits(message),
                                     .can_fit = op_quota_can_fit(message)};
    }
}

bool op_planner_is_over_quota(const struct op_planner *planner)
{
    bool is = op_slot_is_over_quota(&planner->evaluator);
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        is = is || op_slot_is_over_quota(&planner->learners[i]);
    }
    return is;
}

bool op_refusal_waits_in_line(const struct op_planner *planner, const struct op_slot *slot)
{
    bool waits = false;
    if (op_slot_is_over_quota(slot) && slot->life.pool != OP_POOL_NONE &&
        planner->wanted->pools[slot->life.pool].sizes.max > 1) {
        for (const struct op_slot *other = planner->learners; other < slot; other++) {
            waits = waits || (op_slot_is_member(other, slot->life.pool) && op_slot_is_over_quota(other));
        }
    }
    return waits;
}

void op_refusal_forget(struct op_slot *slot)
{
    slot->refusal = (struct op_slot_refusal){0};
}

/* Whether a later start has got all its pods, or has failed for another reason. */
static bool is_outdated(const struct op_slot *slot)
{
    bool is_admitted = slot->gang.is_whole && (slot->seen.current == NULL || !slot->seen.current->awaits_claim);
    return slot->life.incarnation > slot->refusal.incarnation && (is_admitted || op_slot_is_closed(slot));
}

bool op_planner_awaits_claim_quota(struct op_planner *planner, const struct op_change *start)
{
    const struct op_slot *slot = op_planner_slot(planner, start->kind, start->id);
    return slot != NULL && slot->refusal.is_of_claim;
}

/* Kubernetes retries such a claim ever more slowly, and would give the quota to any pod. So the pod goes, as if it had
 * been refused itself. */
static void follow_claim(struct op_planner *planner, struct op_slot *slot)
{
    const struct op_instance *current = slot->seen.current;
    if (op_slot_is_staying(slot) && current->claim_refusal != NULL &&
        op_planner_withdraw(planner, slot, OP_REASON_CLAIM_OVER_QUOTA)) {
        const struct op_change start = {.kind = slot->kind, .id = slot->id, .incarnation = current->incarnation};
        op_plan_on_quota_refusal(planner, &start, 0, current->claim_refusal, planner->now_ns);
        op_backoff_double(planner, &planner->wanted->limits, slot, true);
        slot->refusal.is_of_claim = true;
    }
}

static void follow(struct op_planner *planner, struct op_slot *slot)
{
    bool is_learner = slot->kind == OP_LEARNER;
    follow_claim(planner, slot);
    if (!op_slot_is_over_quota(slot)) {
        return;
    }
    if (!op_slot_is(slot, OP_SLOT_WANTED) || is_outdated(slot) ||
        (is_learner
             ? slot->life.pool == OP_POOL_NONE
             : !planner->evaluation.has_work || (op_slot_is_staying(slot) && !slot->seen.current->awaits_claim))) {
        op_refusal_forget(slot);
        return;
    }
    int64_t wait_ns = planner->wanted->limits.backoff_max_ns;
    if (is_learner) {
        const struct op_wanted_pool *pool = &planner->wanted->pools[slot->life.pool];
        wait_ns = pool->scavenges ? op_pool_longest_wait_ns(pool) : wait_ns;
        planner->plan->pools[slot->life.pool].is_over_quota = true;
    }
    wait_ns = planner->yield.underway != OP_TIER_NONE ? DL_MIN(wait_ns, RETRY_NS) : wait_ns;
    op_backoff_until(slot, DL_MIN(slot->backoff.next_start_ns, slot->refusal.refused_ns + wait_ns));
}

void op_planner_follow_refusals(struct op_planner *planner)
{
    op_planner_visit_slots(planner, follow);
}
