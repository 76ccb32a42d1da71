/* Keeps the crash budgets and exponential backoff of slots (see plan_backoff.h). */
#include "operator/reconcile/plan_backoff.h"

#include "common/exit_codes.h"
#include "common/mem.h"
#include "operator/reconcile/plan_slot.h"

#define SHORT_LIFE_NS INT64_C(10000000000)
#define FAILURES_KEPT_NS INT64_C(3600000000000)
#define FAILED_STARTS_TO_REPORT 2

void op_backoff_until(struct op_slot *slot, int64_t next_start_ns)
{
    slot->backoff.next_start_ns = next_start_ns;
}

void op_backoff_double(const struct op_planner *planner, const struct op_limits *limits, struct op_slot *slot,
                       bool is_crash)
{
    uint32_t doublings = slot->backoff.short_lives + (is_crash ? 1 : 0);
    slot->backoff.short_lives++;
    int64_t wait_ns = 0;
    if (doublings > 0) {
        wait_ns = limits->backoff_first_ns;
        for (uint32_t i = 1; i < doublings && wait_ns < limits->backoff_max_ns; i++) {
            wait_ns *= 2;
        }
        wait_ns = DL_MIN(wait_ns, limits->backoff_max_ns);
    }
    slot->backoff.next_start_ns = planner->now_ns + wait_ns;
}

void op_backoff_give_up(const struct op_planner *planner, struct op_slot *slot, enum op_reason reason)
{
    slot->backoff.next_start_ns = planner->now_ns + planner->wanted->limits.retry_ns;
    op_slot_move(slot, OP_SLOT_GIVEN_UP, reason);
}

void op_backoff_forget_crashes(struct op_slot *slot)
{
    slot->backoff.crashes = slot->backoff.short_lives = 0;
}

void op_backoff_reset(struct op_slot *slot)
{
    op_backoff_forget_crashes(slot);
    slot->backoff.failed_starts = slot->backoff.failures = 0;
}

/* Follows the steps of a running instance, and returns whether it has worked for long enough to forget its crashes. */
static bool is_healthy(const struct op_planner *planner, struct op_slot *slot, const struct op_instance *instance)
{
    int64_t healthy_ns = planner->wanted->limits.healthy_ns;
    slot->backoff.is_watched = slot->backoff.is_watched || instance->is_watched;
    if (!slot->backoff.is_watched) {
        return planner->now_ns - instance->started_ns >= healthy_ns;
    }
    bool has_stepped = instance->step > slot->backoff.step;
    slot->backoff.step =
        instance->step > 0 ? instance->step : slot->backoff.step; /* 0 while the syncers are not heard. */
    if (has_stepped && slot->backoff.stepping_since_ns == 0) {
        slot->backoff.stepping_since_ns = planner->now_ns;
    }
    return has_stepped && planner->now_ns - slot->backoff.stepping_since_ns >= healthy_ns;
}

void op_backoff_on_running(const struct op_planner *planner, struct op_slot *slot, const struct op_instance *instance)
{
    if (is_healthy(planner, slot, instance)) {
        op_backoff_forget_crashes(slot);
        slot->backoff.failed_starts = 0;
    }
    if (planner->now_ns - slot->backoff.failed_ns >= FAILURES_KEPT_NS) {
        slot->backoff.failures = 0;
    }
    slot->backoff.failed_starts = instance->step > 0 ? 0 : slot->backoff.failed_starts;
}

void op_backoff_on_stopped(struct op_slot *slot, const struct op_instance *failed_start)
{
    slot->backoff.stepping_since_ns = 0;
    if (failed_start != NULL) {
        slot->backoff.failed_starts++;
        slot->backoff.was_slow = failed_start->end == OP_END_STUCK && !failed_start->has_start_error;
        slot->backoff.was_pulling = failed_start->is_pulling;
    }
}

void op_backoff_on_failures(const struct op_planner *planner, struct op_slot *slot, uint32_t count, bool is_by_kubelet)
{
    if (is_by_kubelet) { /* A disk may take longer to fill than a learner takes to count as healthy. */
        slot->backoff.short_lives = DL_MAX(slot->backoff.short_lives, slot->backoff.failures);
    }
    slot->backoff.failures += count;
    slot->backoff.failed_ns = planner->now_ns;
}

void op_backoff_on_interrupted(struct op_slot *slot)
{
    slot->backoff.is_interrupted = slot->kind == OP_LEARNER;
}

bool op_backoff_on_start(struct op_slot *slot)
{
    bool is_restart = slot->backoff.is_interrupted && slot->life.reason == OP_REASON_REPLACEMENT;
    slot->backoff.is_interrupted = false;
    return is_restart;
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

bool op_backoff_on_crashes(const struct op_planner *planner, struct op_slot *slot, uint32_t crashes)
{
    slot->backoff.crashes += crashes;
    if (slot->backoff.crashes > crashes_max(&planner->wanted->limits, slot->kind)) {
        op_backoff_give_up(planner, slot, OP_REASON_CRASH_LOOP);
        return false;
    }
    return true;
}

void op_backoff_on_end(const struct op_planner *planner, struct op_slot *slot, enum op_end end, int code,
                       int64_t lived_ns)
{
    const struct op_limits *limits = &planner->wanted->limits;
    if (!slot->backoff.is_watched && lived_ns >= limits->healthy_ns) {
        op_backoff_forget_crashes(slot);
    }
    bool is_crash = op_end_is_crash(end, code);
    /* Taken away after it had worked: that says nothing of the next life, however often it happens. */
    slot->backoff.short_lives = !is_crash && lived_ns >= SHORT_LIFE_NS ? 0 : slot->backoff.short_lives;
    if (!op_backoff_on_crashes(planner, slot, is_crash ? 1 : 0)) {
        return;
    }
    op_backoff_double(planner, limits, slot, is_crash);
    if (end == OP_END_EXIT && code == DL_EXIT_OK) {
        slot->backoff.next_start_ns = DL_MAX(slot->backoff.next_start_ns, planner->now_ns + limits->clean_exit_ns);
    }
}

uint32_t op_planner_failed_starts(const struct op_planner *planner, uint32_t id)
{
    return id < planner->learner_count ? planner->learners[id].backoff.failed_starts : 0;
}

bool op_planner_has_failing_starts(const struct op_planner *planner)
{
    bool has = false;
    for (uint32_t i = 0; i < planner->learner_count; i++) {
        const struct op_slot *slot = &planner->learners[i];
        has = has || (op_slot_is_kept(slot) && slot->backoff.failed_starts >= FAILED_STARTS_TO_REPORT);
    }
    return has;
}
