/* Learners of several pods. Joins what is observed of a learner's pods into the one instance that the rest of the
 * planner knows, and decides when a learner that is not whole has to go. A model that is sharded over pods trains with
 * all of them or not at all, so a learner is never mended: all its ranks stop, and a new incarnation starts. */
#include "operator/reconcile/plan_gang.h"

#include <stdlib.h>

#include "common/exit_codes.h"
#include "common/hash/hash.h"
#include "common/mem.h"
#include "operator/reconcile/plan_backoff.h"
#include "operator/reconcile/plan_changes.h"
#include "operator/reconcile/plan_ending.h"
#include "operator/reconcile/plan_size.h"
#include "operator/reconcile/plan_slot.h"

#define WITHDRAWN_DOUBLINGS_MAX 3 /* The longest wait between two attempts is 8 times the time of one. */

/* --- joining --- */

static int compare(const void *left, const void *right)
{
    const struct op_instance *a = left, *b = right;
    if (a->kind != b->kind) {
        return a->kind < b->kind ? -1 : 1;
    }
    if (a->id != b->id) {
        return a->id < b->id ? -1 : 1;
    }
    return (a->incarnation > b->incarnation) - (a->incarnation < b->incarnation);
}

/* How the ends of a learner's pods weigh: the heaviest one is the learner's. When a pod is taken away, the others fail
 * soon after, and their crashes must not count against the learner. */
static int weight_of_end(const struct op_instance *pod)
{
    if (pod->end == OP_END_EXIT && pod->code == DL_EXIT_OK) {
        return 0;
    }
    return op_end_is_crash(pod->end, pod->code) ? 1 : 2;
}

static void take_end(struct op_instance *sum, const struct op_instance *pod, bool is_first)
{
    int weight = weight_of_end(pod), heaviest = weight_of_end(sum);
    if (is_first || weight > heaviest || (weight == heaviest && pod->since_ns < sum->since_ns)) {
        sum->end = pod->end;
        sum->code = pod->code;
        sum->node = pod->node;
        sum->is_rejected = pod->is_rejected;
        sum->has_start_error = pod->has_start_error;
        sum->since_ns = pod->since_ns;
    }
}

struct tally {
    uint32_t pending, starting, running, terminating, lost, ended, failed;
    int64_t unschedulable_ns, latest_ns;
    struct op_instance first_end; /* Valid when `ended` is not 0. */
};

static void count_pod(struct tally *tally, const struct op_instance *pod)
{
    switch (pod->state) {
    case OP_PENDING: tally->pending++; break;
    case OP_STARTING: tally->starting++; break;
    case OP_RUNNING: tally->running++; break;
    case OP_TERMINATING: tally->terminating++; break;
    case OP_LOST: tally->lost++; break;
    case OP_ENDED:
        take_end(&tally->first_end, pod, tally->ended == 0);
        tally->ended++;
        tally->failed += weight_of_end(pod) > 0 ? 1 : 0;
        break;
    }
    tally->latest_ns = DL_MAX(tally->latest_ns, pod->since_ns);
    if (pod->state == OP_PENDING && pod->unschedulable) {
        tally->unschedulable_ns = DL_MAX(tally->unschedulable_ns, pod->since_ns);
    }
}

static enum op_instance_state state_of_living(const struct tally *tally, bool is_complete)
{
    if (tally->pending > 0) {
        return OP_PENDING;
    }
    return tally->starting > 0 || !is_complete ? OP_STARTING : OP_RUNNING;
}

static void conclude(struct op_instance *sum, const struct tally *tally, int64_t now_ns)
{
    uint32_t living = tally->pending + tally->starting + tally->running;
    sum->pods_up = living + tally->terminating;
    sum->pods_lost = tally->lost;
    sum->pods_placed = tally->starting + tally->running;
    sum->since_ns = sum->unschedulable ? tally->unschedulable_ns : tally->latest_ns;
    if (tally->lost > 0) {
        sum->state = OP_LOST;
    } else if (tally->terminating > 0 && (living > 0 || tally->failed > 0)) {
        sum->state = OP_ENDED; /* Somebody takes a pod away, so the others are of no use any more. */
        sum->end = OP_END_DELETED;
        sum->since_ns = now_ns;
    } else if (tally->terminating > 0) {
        sum->state = OP_TERMINATING;
    } else if (tally->failed > 0 || living == 0) {
        sum->state = OP_ENDED;
        sum->end = tally->first_end.end;
        sum->code = tally->first_end.code;
        sum->node = tally->first_end.node;
        sum->is_rejected = tally->first_end.is_rejected;
        sum->has_start_error = tally->first_end.has_start_error;
        sum->since_ns = tally->first_end.since_ns;
    } else {
        sum->state = state_of_living(tally, sum->pods_seen == sum->pods);
        sum->first_left_ns = tally->ended > 0 ? tally->first_end.since_ns : 0;
    }
}

/* Joins the pods from `first` on that belong to one incarnation, and returns their number. */
static uint32_t join(const struct op_instance *first, uint32_t count, int64_t now_ns, struct op_instance *out)
{
    struct op_instance sum = *first;
    struct tally tally = {0};
    uint32_t seen = 0;
    sum.tokens_per_second = 0;
    sum.room = 0;
    sum.ready = true;
    for (; seen < count && compare(first, &first[seen]) == 0; seen++) {
        const struct op_instance *pod = &first[seen];
        count_pod(&tally, pod);
        sum.pods = DL_MAX(sum.pods, pod->pods);
        sum.room += pod->room;
        sum.started_ns = DL_MAX(sum.started_ns, pod->started_ns);
        sum.ready = sum.ready && pod->ready;
        sum.connected = sum.connected || pod->connected; /* One process of a learner talks to the syncers. */
        sum.has_joined = sum.has_joined || pod->has_joined;
        sum.is_absent = sum.is_absent && pod->is_absent;
        sum.may_return = sum.may_return || pod->may_return;
        sum.is_outdated = sum.is_outdated || pod->is_outdated;
        sum.has_other_image = sum.has_other_image || pod->has_other_image;
        sum.is_edited = sum.is_edited || pod->is_edited;
        sum.has_merged = sum.has_merged || pod->has_merged;
        sum.delivery = pod->connected ? pod->delivery : sum.delivery;
        sum.lacks_state = sum.lacks_state || pod->lacks_state;
        sum.is_main = sum.is_main || pod->is_main;
        sum.is_witness = sum.is_witness || pod->is_witness;
        sum.is_paused = sum.is_paused || pod->is_paused;
        sum.disrupted = sum.disrupted || pod->disrupted;
        sum.must_yield = sum.must_yield || pod->must_yield;
        sum.awaits_claim = sum.awaits_claim || pod->awaits_claim;
        sum.claim_refusal = sum.claim_refusal != NULL ? sum.claim_refusal : pod->claim_refusal;
        sum.faulty_node = pod->gpu_fault > sum.gpu_fault ? pod->faulty_node : sum.faulty_node;
        sum.gpu_fault = DL_MAX(sum.gpu_fault, pod->gpu_fault);
        sum.has_notice = sum.has_notice || pod->has_notice;
        sum.unschedulable = sum.unschedulable || (pod->state == OP_PENDING && pod->unschedulable);
        sum.node_due_ns = DL_MAX(sum.node_due_ns, pod->node_due_ns);
        sum.is_refused = sum.is_refused || pod->is_refused;
        sum.is_unsupported = sum.is_unsupported || pod->is_unsupported;
        sum.is_pulling = sum.is_pulling || pod->is_pulling;
        sum.is_failing = sum.is_failing || pod->is_failing;
        sum.step = DL_MAX(sum.step, pod->step);
        sum.behind = DL_MAX(sum.behind, pod->behind);
        sum.tokens_per_second += pod->tokens_per_second;
    }
    sum.pods_seen = seen;
    conclude(&sum, &tally, now_ns);
    *out = sum;
    return seen;
}

uint32_t op_instances_join(struct op_instance *instances, uint32_t count, int64_t now_ns)
{
    bool has_gangs = false;
    for (uint32_t i = 0; i < count; i++) {
        has_gangs = has_gangs || instances[i].pods > 1;
    }
    if (!has_gangs) {
        return count;
    }
    qsort(instances, count, sizeof *instances, compare);
    uint32_t joined = 0;
    for (uint32_t i = 0; i < count; joined++) {
        if (instances[i].pods > 1) {
            i += join(&instances[i], count - i, now_ns, &instances[joined]);
        } else {
            instances[joined] = instances[i++];
        }
    }
    return joined;
}

/* --- judging --- */

void op_gang_on_start(struct op_slot *slot)
{
    slot->gang.is_whole = false;
    slot->gang.half_since_ns = 0;
}

void op_gang_on_whole(struct op_slot *slot)
{
    slot->gang.is_whole = true;
}

void op_gang_forget_withdrawals(struct op_slot *slot)
{
    slot->gang.withdrawals = 0;
    slot->gang.leaves_zone = false;
}

/* Whether the pods that are missing were there, or had time enough to appear. */
static bool is_incomplete(struct op_planner *planner, const struct op_slot *slot, const struct op_instance *gang)
{
    if (gang->pods_seen >= gang->pods) {
        return false;
    }
    int64_t until_ns = slot->life.expected_since_ns + planner->wanted->limits.expect_ns;
    if (!slot->gang.is_whole && planner->now_ns < until_ns) {
        op_planner_wake(planner, until_ns);
        return false;
    }
    return true;
}

/* Whether some pods have ended in order and the others had time enough to follow. */
static bool is_left_behind(struct op_planner *planner, const struct op_instance *gang)
{
    if (op_planner_is_after_training(planner)) {
        return false; /* Often only the first rank saves or uploads. */
    }
    int64_t until_ns = gang->first_left_ns + planner->wanted->limits.finish_ns;
    if (gang->first_left_ns != 0 && planner->now_ns < until_ns) {
        op_planner_wake(planner, until_ns);
        return false;
    }
    return gang->first_left_ns != 0;
}

/* Whether some pods have held room for too long, in vain since others find none. */
static bool is_stuck(struct op_planner *planner, struct op_slot *slot, const struct op_instance *gang)
{
    bool is_half = gang->state == OP_PENDING && gang->unschedulable && gang->pods_placed > 0;
    if (!is_half || slot->life.pool >= planner->wanted->pool_count) {
        slot->gang.half_since_ns = 0;
        return false;
    }
    if (slot->gang.half_since_ns == 0) {
        slot->gang.half_since_ns = planner->now_ns;
    }
    int64_t until_ns = slot->gang.half_since_ns + planner->wanted->pools[slot->life.pool].gang_pending_ns;
    if (planner->now_ns < until_ns) {
        op_planner_wake(planner, until_ns);
        return false;
    }
    return !op_planner_awaits_node(planner, gang);
}

/* Withdraws a learner that did not find room for all its pods, and sets its next attempt. Two jobs that hold half of a
 * place each would try again at the same time for ever, so the wait differs between them by up to a half. */
static void withdraw(struct op_planner *planner, struct op_slot *slot)
{
    op_planner_add(planner, OP_STOP, slot, slot->life.incarnation, OP_REASON_UNSCHEDULABLE);
    const uint64_t who[] = {slot->id, slot->life.incarnation, (uint64_t)planner->started_ns};
    const struct op_wanted_pool *pool = &planner->wanted->pools[slot->life.pool];
    int64_t wait_ns = pool->gang_pending_ns << DL_MIN(slot->gang.withdrawals, (uint32_t)WITHDRAWN_DOUBLINGS_MAX);
    wait_ns = pool->scavenges ? DL_MIN(wait_ns, op_pool_longest_wait_ns(pool) * 2 / 3) : wait_ns;
    slot->gang.withdrawals++;
    slot->gang.half_since_ns = 0;
    op_slot_on_end(slot);
    op_backoff_until(slot,
                     planner->now_ns + wait_ns + (int64_t)(dl_hash64(who, sizeof who, 0) % 1024) * wait_ns / 2048);
}

/* Whether the first pod may have taken the job's zone, which has no room for the others. A gang scheduler then places
 * none. This comes before an elastic learner would start small. */
static bool is_held_by_zone(struct op_planner *planner, const struct op_slot *slot, const struct op_instance *gang)
{
    if (slot->life.pool >= planner->wanted->pool_count || slot->gang.leaves_zone || gang->state != OP_PENDING ||
        !gang->unschedulable) {
        return false;
    }
    const struct op_wanted_pool *pool = &planner->wanted->pools[slot->life.pool];
    int64_t wait_ns = DL_MIN(planner->wanted->limits.settle_ns, pool->gang_pending_ns / 2);
    return pool->is_tied_to_zone && (gang->pods_placed > 0 || (pool->is_all_or_none && !pool->is_queued)) &&
           op_planner_is_due(planner, DL_MAX(gang->since_ns, slot->life.expected_since_ns) + wait_ns) &&
           !op_planner_awaits_node(planner, gang);
}

void op_planner_judge_gang(struct op_planner *planner, struct op_slot *slot, struct op_instance *gang)
{
    if (gang->state == OP_TERMINATING || gang->state == OP_LOST) {
        return;
    }
    if (is_incomplete(planner, slot, gang)) {
        gang->state = OP_ENDED;
        gang->end = OP_END_DELETED;
        gang->since_ns = planner->now_ns;
    } else if (gang->state != OP_ENDED && is_left_behind(planner, gang)) {
        gang->state = OP_ENDED;
        gang->end = OP_END_EXIT;
        gang->code = DL_EXIT_OK;
        gang->since_ns = gang->first_left_ns;
    } else if (is_held_by_zone(planner, slot, gang) && op_planner_withdraw(planner, slot, OP_REASON_UNSCHEDULABLE)) {
        slot->gang.leaves_zone = true;
        op_backoff_until(slot, planner->now_ns);
        gang->state = OP_TERMINATING;
    } else if (gang->state != OP_ENDED && is_stuck(planner, slot, gang)) {
        withdraw(planner, slot);
        if (op_planner_size_on_withdrawal(planner, slot, gang)) {
            op_backoff_until(slot, planner->now_ns);
        }
        gang->state = OP_TERMINATING;
    }
    slot->gang.is_whole = slot->gang.is_whole || gang->pods_seen >= gang->pods;
    slot->gang.withdrawals = gang->state == OP_RUNNING ? 0 : slot->gang.withdrawals;
    slot->gang.leaves_zone = slot->gang.leaves_zone && gang->state != OP_RUNNING;
}

void op_planner_retry_gangs(struct op_planner *planner)
{
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        struct op_slot *slot = &planner->learners[i];
        if (slot->gang.withdrawals > 0 && op_slot_is_closed(slot)) {
            slot->gang.withdrawals = 0;
            op_backoff_until(slot, planner->now_ns);
        }
    }
}
