/* Draws failures and returns of slices, and adds up what a learner's steps were worth (chips.h). */
#include "sim/plan/chips.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "common/mem.h"
#include "sim/faults.h"

uint32_t sim_chips_smallest(const struct sim_chips_plan *plan)
{
    uint32_t step = DL_MAX(plan->slices_step, 1u), min = DL_MIN(DL_MAX(plan->slices_min, 1u), plan->slices);
    return plan->is_elastic ? min + (plan->slices - min) % step : plan->slices;
}

/* Returns how many slices train while `absent` of them are missing. */
static uint32_t size_without(const struct sim_chips_plan *plan, uint32_t absent)
{
    uint32_t present = plan->slices - absent, smallest = sim_chips_smallest(plan);
    if (!plan->is_elastic) {
        return present; /* It has waited for all that it can get. */
    }
    return present < smallest ? 0 : present - (present - smallest) % DL_MAX(plan->slices_step, 1u);
}

static uint32_t withheld_in(const struct sim_chips_plan *plan, uint32_t period)
{
    double share = plan->capacity_count == 0 ? 1 : plan->capacity[period].share;
    uint32_t lent = (uint32_t)(share * plan->slices + 1e-9); /* Part of a slice is of no use. */
    if (plan->share_needed > 0 && lent < sim_chips_smallest(plan)) {
        lent = share >= plan->share_needed ? sim_chips_smallest(plan) : 0;
    }
    return plan->slices - lent;
}

enum dl_rc sim_chips_init(struct sim_chips *chips, const struct sim_chips_plan *plan, double end, uint64_t seed,
                          uint64_t stream, struct dl_err *err)
{
    *chips = (struct sim_chips){.plan = plan, .end = end, .back_at = calloc(plan->slices, sizeof *chips->back_at)};
    if (chips->back_at == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for %u slices", plan->slices);
    }
    chips->withheld = withheld_in(plan, 0);
    dl_rng_init(&chips->rng, seed, dl_rng_stream("chips", stream, 0));
    chips->until_failure =
        plan->between_seconds > 0 ? sim_exponential(&chips->rng, plan->between_seconds / plan->chips) : INFINITY;
    return DL_OK;
}

void sim_chips_release(struct sim_chips *chips)
{
    free(dl_take(chips->back_at));
}

/* Slices that are broken or not lent. */
static uint32_t missing(const struct sim_chips *chips)
{
    return DL_MIN(chips->away + chips->withheld, chips->plan->slices);
}

static uint32_t size(const struct sim_chips *chips)
{
    return size_without(chips->plan, missing(chips));
}

/* Looks what is lent by now. Returns whether that has changed. */
static bool take_capacity(struct sim_chips *chips)
{
    const struct sim_chips_plan *plan = chips->plan;
    uint32_t before = chips->withheld;
    while (chips->period + 1 < plan->capacity_count && plan->capacity[chips->period + 1].at <= chips->now) {
        chips->withheld = withheld_in(plan, ++chips->period);
    }
    return chips->withheld != before;
}

static double next_capacity(const struct sim_chips *chips)
{
    return chips->period + 1 < chips->plan->capacity_count ? chips->plan->capacity[chips->period + 1].at : INFINITY;
}

bool sim_chips_are_lent(struct sim_chips *chips)
{
    chips->has_lost = take_capacity(chips) || chips->has_lost;
    return chips->withheld < chips->plan->slices;
}

double sim_capacity_mean(const struct sim_chips_plan *plan, double until, bool is_any)
{
    double sum = plan->capacity_count == 0 ? until : 0;
    for (uint32_t i = 0; i < plan->capacity_count && plan->capacity[i].at < until; i++) {
        double end = i + 1 < plan->capacity_count ? fmin(plan->capacity[i + 1].at, until) : until;
        double share = is_any && plan->capacity[i].share > 0 ? 1 : plan->capacity[i].share;
        sum += share * (end - plan->capacity[i].at);
    }
    return sum / until;
}

static double return_delay(struct sim_chips *chips)
{
    const struct sim_chips_plan *plan = chips->plan;
    double scale = plan->return_seconds / tgamma(1 + 1 / plan->return_shape);
    double idle = plan->is_elastic ? plan->settle_seconds : 0;
    return scale * pow(sim_exponential(&chips->rng, 1), 1 / plan->return_shape) + idle;
}

static void push_return(struct sim_chips *chips, double at)
{
    uint32_t i = chips->away++;
    for (; i > 0 && chips->back_at[(i - 1) / 2] > at; i = (i - 1) / 2) {
        chips->back_at[i] = chips->back_at[(i - 1) / 2];
    }
    chips->back_at[i] = at;
}

static void pop_return(struct sim_chips *chips)
{
    double *heap = chips->back_at, last = heap[--chips->away];
    uint32_t i = 0;
    for (uint32_t child = 1; child < chips->away; i = child, child = 2 * i + 1) {
        child += child + 1 < chips->away && heap[child + 1] < heap[child];
        if (heap[child] >= last) {
            break;
        }
        heap[i] = heap[child];
    }
    heap[i] = last;
}

/* When the next slice can be taken in or the capacity changes. */
static double next_change(const struct sim_chips *chips)
{
    return fmin(chips->away > 0 ? fmax(chips->back_at[0], chips->grows_at) : INFINITY, next_capacity(chips));
}

/* Time passes in which chips can fail. Returns whether a slice was lost. */
static bool expose(struct sim_chips *chips, double seconds)
{
    const struct sim_chips_plan *plan = chips->plan;
    double left = seconds;
    uint32_t before = chips->away;
    while (chips->until_failure <= left) {
        left -= chips->until_failure;
        chips->until_failure = sim_exponential(&chips->rng, plan->between_seconds / plan->chips);
        /* Failures hit all slices alike. One that is away already has nothing to lose. */
        if (dl_rng_below(&chips->rng, plan->slices) >= missing(chips)) {
            push_return(chips, chips->now + seconds - left + return_delay(chips));
            chips->failures++;
        }
    }
    chips->until_failure -= left;
    chips->now += seconds;
    return chips->away > before;
}

void sim_chips_wait(struct sim_chips *chips, double at)
{
    at = DL_MIN(at, chips->end);
    if (at <= chips->now) {
        return;
    }
    if (chips->plan->fails_while_standing) {
        chips->has_lost = expose(chips, at - chips->now) || chips->has_lost;
    }
    chips->now = at;
}

/* A failure in the middle means that it begins anew, without the slice that was lost. */
static void stand_still(struct sim_chips *chips)
{
    const struct sim_chips_plan *plan = chips->plan;
    while (plan->fails_while_standing && chips->until_failure <= fmin(plan->rescale_seconds, chips->end - chips->now) &&
           size(chips) > 0) {
        (void)expose(chips, chips->until_failure);
    }
    sim_chips_wait(chips, chips->now + plan->rescale_seconds);
}

/* Takes in what is back by now; returns how many. */
static uint32_t take_back(struct sim_chips *chips)
{
    uint32_t back = 0;
    for (; chips->away > 0 && chips->back_at[0] <= chips->now; back++) {
        pop_return(chips);
    }
    return back;
}

static void await_all(struct sim_chips *chips)
{
    double at = 0;
    for (uint32_t i = 0; i < chips->away; i++) {
        at = fmax(at, chips->back_at[i]);
    }
    sim_chips_wait(chips, at);
}

static bool may_step(const struct sim_chips *chips)
{
    return chips->now < chips->end && chips->withheld < chips->plan->slices;
}

static void resize(struct sim_chips *chips)
{
    stand_still(chips);
    chips->grows_at = chips->plan->settle_seconds > 0 ? chips->now + chips->plan->rescale_seconds : 0;
}

/* Waits with too few slices to train. A failure ends the wait too, since that slice may be the first to return. */
static void await_change(struct sim_chips *chips)
{
    chips->grows_at = 0;
    double at = fmin(next_change(chips), chips->end);
    if (chips->plan->fails_while_standing && chips->until_failure < at - chips->now) {
        (void)expose(chips, chips->until_failure);
    } else {
        sim_chips_wait(chips, at);
    }
}

/* Goes on with what is there, and stands still whenever that changes its size. */
static void make_ready_elastic(struct sim_chips *chips)
{
    if (chips->has_lost && size(chips) > 0) {
        if (chips->plan->settle_seconds > 0) {
            (void)take_back(chips); /* It restarts anyway. */
        }
        resize(chips);
    }
    for (bool has_changed = true; has_changed && may_step(chips);) {
        uint32_t before = size(chips);
        has_changed = (chips->now >= chips->grows_at && take_back(chips) > 0) || take_capacity(chips) || before == 0;
        if (size(chips) == 0 && may_step(chips)) {
            await_change(chips);
        } else if (size(chips) != before && may_step(chips)) {
            resize(chips);
        }
    }
}

/* Waits for all that are broken, and begins anew with them. What was taken back by its owner it does not wait for. */
static void make_ready_whole(struct sim_chips *chips)
{
    bool has_changed = chips->has_lost;
    while ((has_changed || chips->away > 0) && may_step(chips)) {
        await_all(chips);
        (void)take_back(chips);
        has_changed = take_capacity(chips);
        if (chips->away == 0 && missing(chips) < chips->plan->slices) {
            stand_still(chips);
        }
    }
}

/* Returns the share of slices that work from now until `until`. One that is reclaimed during a step adds nothing. */
static double working_share(const struct sim_chips *chips, double until)
{
    const struct sim_chips_plan *plan = chips->plan;
    uint32_t absent = missing(chips);
    for (uint32_t i = chips->period + 1; i < plan->capacity_count && plan->capacity[i].at < until - 1e-6; i++) {
        absent = DL_MAX(absent, withheld_in(plan, i));
    }
    return (double)size_without(plan, absent) / plan->slices;
}

static void make_steps(struct sim_chips *chips, uint64_t count, double seconds_each)
{
    double seconds = (double)count * seconds_each;
    chips->worked += working_share(chips, chips->now + seconds) * seconds;
    chips->has_lost = expose(chips, seconds); /* A step in which a chip fails still counts. */
    chips->stepped += seconds;
    chips->steps += count;
}

bool sim_chips_step(struct sim_chips *chips)
{
    const struct sim_chips_plan *plan = chips->plan;
    chips->has_lost = take_capacity(chips) || chips->has_lost;
    if (plan->is_elastic) {
        make_ready_elastic(chips);
    } else {
        make_ready_whole(chips);
    }
    if (!may_step(chips)) {
        return false;
    }
    double seconds = plan->step_seconds;
    if (plan->step_spread > 0) {
        seconds *= fmax(1 + plan->step_spread * (double)dl_rng_normal(&chips->rng), 0.1);
    }
    make_steps(chips, 1, seconds);
    return true;
}

bool sim_chips_step_when_lent(struct sim_chips *chips)
{
    while (chips->now < chips->end) {
        if (sim_chips_step(chips)) {
            return true;
        }
        sim_chips_wait(chips, next_capacity(chips));
    }
    return false;
}

void sim_chips_run(struct sim_chips *chips)
{
    const struct sim_chips_plan *plan = chips->plan;
    while (sim_chips_step_when_lent(chips)) {
        double quiet = fmin(chips->until_failure, fmin(next_change(chips), chips->end) - chips->now);
        if (!chips->has_lost && plan->step_spread == 0 && quiet > plan->step_seconds) {
            make_steps(chips, (uint64_t)(quiet / plan->step_seconds), plan->step_seconds);
        }
    }
}
