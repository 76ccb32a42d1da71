/* The learning rate by what the whole ensemble has trained, so that all its learners have the same one. */
#include "worker/train/schedule.h"

#include "common/mem.h"
#include "worker/model/adamw.h"

void wk_schedule_init(struct wk_schedule *schedule, const struct dl_training_spec *training, uint32_t replicas)
{
    uint64_t tokens = dl_step_tokens(training, replicas);
    *schedule = (struct wk_schedule){
        .inner = training->inner, .budget = training->token_budget, .step_tokens = tokens, .pace = tokens};
}

/* Steps until the rate has decayed. */
static uint32_t decay_steps(const struct wk_schedule *schedule)
{
    uint64_t by_budget = DL_MAX(schedule->budget / schedule->step_tokens, UINT64_C(1));
    return schedule->inner.decay_steps > 0 ? schedule->inner.decay_steps : (uint32_t)DL_MIN(by_budget, UINT32_MAX);
}

static void move(struct wk_schedule *schedule, uint64_t tokens_all)
{
    schedule->place = schedule->moved_tokens = tokens_all;
    schedule->moved_steps = schedule->own_steps;
}

void wk_schedule_join(struct wk_schedule *schedule, const struct wk_progress *progress)
{
    schedule->budget = progress->budget > 0 ? progress->budget : schedule->budget;
    if (progress->step_tokens > 0) {
        schedule->step_tokens = schedule->pace = progress->step_tokens;
    }
    schedule->heard_tokens = progress->tokens_all;
    move(schedule, progress->tokens_all);
    schedule->ramp_steps = schedule->place >= schedule->step_tokens ? WK_SCHEDULE_RAMP_STEPS : 0;
    schedule->ramps_to_peak = progress->ramps_to_peak;
}

void wk_schedule_skip_ramp(struct wk_schedule *schedule)
{
    schedule->ramp_steps = 0;
}

static uint64_t drift_max(const struct wk_schedule *schedule)
{
    uint64_t length = decay_steps(schedule) * schedule->step_tokens;
    return DL_MAX(DL_MIN(schedule->place / 50, length / 200),
                  WK_SCHEDULE_DRIFT_STEPS * DL_MAX(schedule->pace, schedule->step_tokens));
}

bool wk_schedule_hear(struct wk_schedule *schedule, const struct wk_progress *progress)
{
    uint64_t tokens = progress->tokens_all;
    if (progress->budget > 0 && progress->budget != schedule->budget) {
        schedule->budget = progress->budget;
        move(schedule, tokens);
        return true;
    }
    /* The tape has only the counts that moved the place, so nothing below may depend on the others. */
    if (tokens == schedule->heard_tokens && !progress->is_from_tape) {
        return false;
    }
    schedule->heard_tokens = tokens;
    uint64_t drift = tokens > schedule->place ? tokens - schedule->place : schedule->place - tokens;
    if (drift <= drift_max(schedule)) {
        return false;
    }
    uint64_t steps = schedule->own_steps - schedule->moved_steps;
    if (steps > 0 && tokens > schedule->moved_tokens) { /* The count falls when work is lost. */
        schedule->pace = DL_MAX((tokens - schedule->moved_tokens) / steps, UINT64_C(1));
    }
    move(schedule, tokens);
    return true;
}

double wk_schedule_next(struct wk_schedule *schedule)
{
    struct dl_inner_spec inner = schedule->inner;
    inner.decay_steps = decay_steps(schedule);
    schedule->place += schedule->pace;
    schedule->own_steps++;
    double rate = wk_adamw_rate(&inner, DL_MAX(schedule->place / schedule->step_tokens, UINT64_C(1)));
    if (schedule->own_steps > schedule->ramp_steps) {
        return rate;
    }
    if (schedule->ramps_to_peak) {
        double cap = inner.learning_rate * (double)schedule->own_steps / (double)schedule->ramp_steps;
        return schedule->own_steps < schedule->ramp_steps ? DL_MIN(rate, cap) : rate;
    }
    return rate * (schedule->own_steps <= 4 ? 0.25 : schedule->own_steps <= 10 ? 0.5 : 0.75);
}
