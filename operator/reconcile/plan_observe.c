/* Takes in what is observed: which instances live, which have ended, and what each end means (disruption, crash, or
 * no matter). */
#include "common/exit_codes.h"
#include "common/mem.h"
#include "operator/reconcile/plan_internal.h"

#define SHORT_LIFE_NS INT64_C(10000000000)

/* Linux's numbers, as they stand in containers' exit codes too: ILL, TRAP, ABRT, BUS, FPE, SEGV, SYS. A program brings
 * these upon itself; all others come from outside. */
static bool is_fault_signal(int number)
{
    static const int faults[] = {4, 5, 6, 7, 8, 11, 31};
    bool is_fault = false;
    for (size_t i = 0; i < DL_COUNT_OF(faults); i++) {
        is_fault = is_fault || number == faults[i];
    }
    return is_fault;
}

bool op_end_is_crash(enum op_end end, int code)
{
    switch (end) {
    case OP_END_EXIT: return code > 128 ? is_fault_signal(code - 128) : code != DL_EXIT_OK && code != DL_EXIT_SAVED;
    case OP_END_SIGNAL: return is_fault_signal(code);
    case OP_END_OUT_OF_MEMORY: return true;
    case OP_END_EVICTED:
    case OP_END_PREEMPTED:
    case OP_END_NODE_LOST:
    case OP_END_NODE_SHUTDOWN:
    case OP_END_STUCK:
    case OP_END_DELETED: return false;
    }
    return true;
}

static uint32_t crashes_max(const struct op_limits *limits, enum op_kind kind)
{
    switch (kind) {
    case OP_SYNCER: return limits->syncer_crashes_max;
    case OP_LEARNER: return limits->learner_crashes_max;
    case OP_EVALUATOR: return limits->evaluator_crashes_max;
    }
    return 0;
}

/* Sets when the next start may be made. The first short life that ended from outside is replaced at once; a
 * crash always waits. */
void op_planner_back_off(struct op_planner *planner, const struct op_limits *limits, struct op_slot *slot,
                         bool is_crash)
{
    uint32_t doublings = slot->short_lives + (is_crash ? 1 : 0);
    slot->short_lives++;
    int64_t wait_ns = 0;
    if (doublings > 0) {
        wait_ns = limits->backoff_first_ns;
        for (uint32_t i = 1; i < doublings && wait_ns < limits->backoff_max_ns; i++) {
            wait_ns *= 2;
        }
        wait_ns = DL_MIN(wait_ns, limits->backoff_max_ns);
    }
    slot->next_start_ns = planner->now_ns + wait_ns;
}

static void give_up(const struct op_planner *planner, struct op_slot *slot, enum op_reason reason)
{
    slot->next_start_ns = planner->now_ns + planner->wanted->limits.retry_ns;
    slot->given_up = true;
    slot->reason = reason;
}

/* Running out of memory is a matter of the pod's limit, so it does not count against the node. */
static void blame_node(struct op_planner *planner, const struct op_slot *slot, const struct op_instance *instance,
                       uint32_t ends)
{
    bool is_crash = instance->end != OP_END_OUT_OF_MEMORY && op_end_is_crash(instance->end, instance->code);
    if (slot->kind == OP_LEARNER && !slot->leaving && (is_crash || instance->is_rejected)) {
        op_planner_blame_node(planner, instance->node, ends, planner->now_ns);
    }
    if (instance->end == OP_END_STUCK) {
        op_planner_avoid_node(planner, instance->node);
    }
}

/* The end of the slot's newest incarnation. `lived_ns` is how long it ran. */
static void count_end(struct op_planner *planner, struct op_slot *slot, enum op_end end, int code, int64_t lived_ns)
{
    const struct op_limits *limits = &planner->wanted->limits;
    slot->counted = slot->incarnation;
    slot->stepping_since_ns = 0;
    slot->expected = false;
    slot->seen = false;
    slot->last_code = end == OP_END_EXIT || end == OP_END_SIGNAL ? code : -1;
    if (slot->given_up) {
        return; /* It crashed in its place until it was given up, and this is the end that the planner asked for. */
    }
    slot->reason = OP_REASON_REPLACEMENT;
    if (slot->leaving || planner->is_ending || planner->is_suspended) {
        return; /* This end was asked for, or matters no more. */
    }
    if (slot->kind == OP_SYNCER && end == OP_END_EXIT && code == DL_EXIT_OK) {
        slot->is_finished = true;
        return;
    }
    if (slot->kind == OP_SYNCER && end == OP_END_EXIT && code == DL_EXIT_TIMEOUT) {
        op_planner_end(planner, OP_JOB_FAILED, OP_REASON_TIMED_OUT);
        return;
    }
    if (op_planner_excludes_size(planner, slot, end, code)) {
        slot->crashes = slot->short_lives = 0;
        op_planner_back_off(planner, limits, slot, true);
        return;
    }
    if (end == OP_END_EXIT && (code == DL_EXIT_USAGE || code == DL_EXIT_REFUSED)) {
        give_up(planner, slot, code == DL_EXIT_USAGE ? OP_REASON_BAD_INPUT : OP_REASON_REFUSED);
        return;
    }
    if (!slot->is_watched && lived_ns >= limits->healthy_ns) {
        slot->crashes = slot->short_lives = 0;
    }
    bool is_crash = op_end_is_crash(end, code);
    /* Taken away after it had worked: that says nothing of the next life, however often it happens. */
    slot->short_lives = !is_crash && lived_ns >= SHORT_LIFE_NS ? 0 : slot->short_lives;
    slot->crashes += is_crash ? 1 : 0;
    if (slot->crashes > crashes_max(limits, slot->kind)) {
        give_up(planner, slot, OP_REASON_CRASH_LOOP);
        return;
    }
    op_planner_back_off(planner, limits, slot, is_crash);
    if (end == OP_END_EXIT && code == DL_EXIT_OK) {
        slot->next_start_ns = DL_MAX(slot->next_start_ns, planner->now_ns + limits->clean_exit_ns);
    }
}

/* A container was restarted in its place: how its last life ended counts, and so do the restarts before it. */
static void count_restarts(struct op_planner *planner, struct op_slot *slot, const struct op_instance *instance)
{
    if (instance->restarts <= slot->restarts) {
        slot->restarts = instance->restarts;
        return;
    }
    uint32_t more = instance->restarts - slot->restarts;
    slot->stepping_since_ns = 0;
    slot->restarts = instance->restarts;
    slot->is_finished = slot->is_finished || (planner->is_ending && slot->kind == OP_LEARNER);
    if (slot->leaving || slot->given_up || planner->is_ending || planner->is_suspended) {
        return;
    }
    enum op_end end = instance->end;
    int code = instance->code;
    if (end == OP_END_EXIT && (code == DL_EXIT_USAGE || code == DL_EXIT_REFUSED)) {
        give_up(planner, slot, code == DL_EXIT_USAGE ? OP_REASON_BAD_INPUT : OP_REASON_REFUSED);
    } else if (slot->kind == OP_SYNCER && end == OP_END_EXIT && code == DL_EXIT_OK) {
        slot->is_finished = true;
    } else if (slot->kind == OP_SYNCER && end == OP_END_EXIT && code == DL_EXIT_TIMEOUT) {
        op_planner_end(planner, OP_JOB_FAILED, OP_REASON_TIMED_OUT);
    } else if (op_end_is_crash(end, code)) {
        slot->crashes += more;
        blame_node(planner, slot, instance, more);
        if (slot->crashes > crashes_max(&planner->wanted->limits, slot->kind)) {
            give_up(planner, slot, OP_REASON_CRASH_LOOP);
        }
    }
}

/* A StatefulSet replaces the syncer of a shard; the planner only counts how it fares. */
static void observe_shard(struct op_planner *planner, struct op_slot *slot, const struct op_instance *instance)
{
    slot->exists = true;
    slot->alive++;
    if (slot->seen) {
        count_restarts(planner, slot, instance);
    } else {
        slot->restarts = instance->restarts; /* The planner before this one has dealt with these restarts. */
        if (instance->restarts > 0 && instance->end == OP_END_EXIT && instance->code == DL_EXIT_OK) {
            slot->is_finished = true;
        }
    }
    slot->seen = true;
    if (instance->state == OP_RUNNING && planner->now_ns - instance->started_ns >= planner->wanted->limits.healthy_ns) {
        slot->crashes = 0;
    }
    if (instance->state != OP_ENDED && instance->state != OP_LOST) {
        slot->current = instance;
    }
}

/* Takes over an instance that an earlier planner has started. Its end will count like any other. */
static void adopt(struct op_planner *planner, struct op_slot *slot, const struct op_instance *instance)
{
    if (instance->incarnation <= slot->incarnation) {
        return;
    }
    slot->incarnation = instance->incarnation;
    slot->expected = false;
    slot->seen = false;
    slot->expected_since_ns = instance->started_ns;
    slot->is_whole = slot->was_started_here = slot->has_joined = false;
    slot->pool = instance->pool;
    slot->exists = true;
    slot->given_up = false; /* A restored verdict may be older than this instance. */
    if (instance->kind == OP_LEARNER && instance->pool < DL_SPEC_POOLS_MAX && instance->state != OP_TERMINATING) {
        planner->scavenging[instance->pool].has_adopted = true;
    }
}

static bool is_newest_of(const struct op_slot *slot, const struct op_instance *instance)
{
    return instance->incarnation == slot->incarnation && instance->incarnation > slot->counted;
}

/* Follows the steps of a running instance, and returns whether it has worked for long enough to forget its crashes. */
static bool is_healthy(const struct op_planner *planner, struct op_slot *slot, const struct op_instance *instance)
{
    int64_t healthy_ns = planner->wanted->limits.healthy_ns;
    slot->is_watched = slot->is_watched || instance->is_watched;
    if (!slot->is_watched) {
        return planner->now_ns - instance->started_ns >= healthy_ns;
    }
    bool has_stepped = instance->step > slot->step;
    slot->step = instance->step > 0 ? instance->step : slot->step; /* 0 while the syncers are not heard. */
    if (has_stepped && slot->stepping_since_ns == 0) {
        slot->stepping_since_ns = planner->now_ns;
    }
    return has_stepped && planner->now_ns - slot->stepping_since_ns >= healthy_ns;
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
    int64_t lived_ns = seen.since_ns - seen.started_ns;
    switch (seen.state) {
    case OP_ENDED:
        if (is_newest) {
            blame_node(planner, slot, &seen, 1 + seen.restarts - DL_MIN(slot->restarts, seen.restarts));
            op_planner_size_on_end(planner, slot, &seen);
            bool is_failed_start = seen.is_rejected || seen.end == OP_END_STUCK;
            slot->failed_starts += is_failed_start ? 1 : 0;
            count_end(planner, slot, seen.end, seen.code, is_failed_start ? 0 : lived_ns);
            if (op_planner_counts_out(planner, slot, &seen)) {
                give_up(planner, slot, OP_REASON_NOT_JOINED);
            }
        }
        /* Its place is taken until the last of its pods is gone, or the one whose kubelet would start it again. */
        slot->alive += seen.pods_up > 0 || seen.may_return ? 1 : 0;
        op_planner_add(planner, OP_FORGET, slot, instance->incarnation,
                       seen.pods_up > 0 ? OP_REASON_GANG_BROKEN : OP_REASON_NONE);
        return;
    case OP_LOST:
        if (is_newest) {
            op_planner_size_on_end(planner, slot, &seen);
            count_end(planner, slot, OP_END_NODE_LOST, 0, lived_ns);
        } else if (instance->incarnation == slot->incarnation) { /* Its other pods failed before the loss was known. */
            slot->room = DL_MIN(slot->room, seen.size - seen.pods_lost);
        }
        slot->alive += seen.pods_up > 0 ? 1 : 0;
        op_planner_add(planner, OP_STOP, slot, instance->incarnation, OP_REASON_NODE_LOST);
        return;
    case OP_RUNNING:
        if (is_newest && is_healthy(planner, slot, instance)) {
            slot->crashes = slot->short_lives = slot->failed_starts = 0;
        }
        slot->failed_starts = is_newest && instance->step > 0 ? 0 : slot->failed_starts;
        break;
    case OP_PENDING:
    case OP_STARTING:
    case OP_TERMINATING: break;
    }
    slot->alive++;
    if (is_newest) {
        if (!slot->seen && !slot->expected) {
            slot->restarts = instance->restarts;
        }
        count_restarts(planner, slot, instance);
        op_planner_size_on_alive(slot, instance);
        slot->current = instance;
        slot->expected = false;
        slot->seen = true;
        slot->is_new = slot->is_new && !instance->connected;
        slot->is_whole = slot->is_whole || instance->pods <= 1;
        slot->seen_started_ns = instance->started_ns;
    } else if (seen.state != OP_TERMINATING) {
        /* It is replaced, and is there all the same. Its node was lost and is back, or its kubelet has started it once
         * more, or an earlier planner asked for it and it appears only now. Or not all pods of the learner could be
         * made, and these are the others. */
        op_planner_add(planner, OP_STOP, slot, instance->incarnation,
                       instance->pods > 1 ? OP_REASON_GANG_BROKEN : OP_REASON_REPLACEMENT);
    } else if (planner->wanted->rooms != NULL &&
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
    if (slot->seen && slot->current == NULL && slot->incarnation > slot->counted) {
        count_end(planner, slot, OP_END_DELETED, 0, planner->now_ns - slot->seen_started_ns);
    }
    if (slot->expected) {
        int64_t until_ns = slot->expected_since_ns + planner->wanted->limits.expect_ns;
        if (planner->now_ns >= until_ns) {
            slot->expected = false;
            slot->incarnation--;
        } else {
            op_planner_wake(planner, until_ns);
        }
    }
    if (slot->leaving && slot->current == NULL && !slot->expected && slot->alive == 0) {
        slot->exists = slot->leaving = slot->given_up = false;
        slot->crashes = slot->short_lives = slot->absent_exits = slot->failed_starts = 0;
    }
}

static void for_each_slot(struct op_planner *planner, void (*visit)(struct op_planner *, struct op_slot *))
{
    for (uint32_t i = 0; i < planner->syncer_count; i++) {
        visit(planner, &planner->syncers[i]);
    }
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        visit(planner, &planner->learners[i]);
    }
    visit(planner, &planner->evaluator);
}

static void reset(struct op_planner *planner, struct op_slot *slot)
{
    (void)planner;
    slot->current = NULL;
    slot->alive = slot->spares = 0;
    slot->keeps_pods = false;
}

void op_planner_observe(struct op_planner *planner, const struct op_instance *instances, uint32_t count)
{
    for_each_slot(planner, reset);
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
    for_each_slot(planner, settle);
}
