/* Tests that a running total of tokens is refused, and that true counts all arrive (worker/link/running_total.h). */
#include <math.h>

#include "tests/unit/unit.h"
#include "worker/link/running_total.h"

enum { STEPS = 1000, ONSET = 300 };

static uint64_t steady(uint64_t step)
{
    (void)step;
    return 100;
}

static uint64_t varying(uint64_t step)
{
    return 50 + (step + 2) * 7919 % 101;
}

static void test_a_running_total_is_refused_before_it_spends_the_budget(void)
{
    for (int i = 0; i < 4; i++) {
        struct wk_running_total check = {0};
        uint64_t onset = i % 2 == 0 ? 0 : ONSET, total = 0, reported = 0, step = 0;
        for (; step < STEPS; step++) {
            uint64_t own = (i < 2 ? steady : varying)(step);
            total += own;
            uint64_t tokens = step >= onset ? total : own;
            if (!wk_running_total_check(&check, &tokens)) {
                break;
            }
            reported += tokens;
        }
        CU_ASSERT(step <= onset + WK_RUNNING_TOTAL_STEPS);
        CU_ASSERT(reported <= total + (uint64_t)WK_RUNNING_TOTAL_STEPS * 4 * 150);
    }
}

static uint64_t answers_get_longer(uint64_t step)
{
    return step < 40 ? 8 : 1600;
}

static uint64_t batch_ramps_up(uint64_t step)
{
    return 96 + 12 * step;
}

static uint64_t batch_doubles(uint64_t step)
{
    return UINT64_C(1) << (step < 12 ? step : 12);
}

static uint64_t sorted_by_length(uint64_t step)
{
    return 4 + (uint64_t)(7 * sqrt((double)step));
}

static uint64_t accumulates(uint64_t step)
{
    return step % 4 == 3 ? 400 : 0;
}

static uint64_t rare_large_batch(uint64_t step)
{
    return step % 300 == 150 ? 100000 : 100;
}

static void test_true_counts_arrive_in_full(void)
{
    uint64_t (*const counts[])(uint64_t) = {steady,        varying,          answers_get_longer, batch_ramps_up,
                                            batch_doubles, sorted_by_length, accumulates,        rare_large_batch};
    for (size_t i = 0; i < sizeof counts / sizeof *counts; i++) {
        struct wk_running_total check = {0};
        uint64_t total = 0, reported = 0, late_steps = 0;
        for (uint64_t step = 0; step < STEPS; step++) {
            uint64_t tokens = counts[i](step);
            total += tokens;
            CU_ASSERT_FATAL(wk_running_total_check(&check, &tokens));
            reported += tokens;
            late_steps += reported != total;
        }
        CU_ASSERT(reported == total && late_steps < WK_RUNNING_TOTAL_STEPS);
    }
}

UNIT_MAIN("running_total",
          {"a running total is refused before it spends the budget",
           test_a_running_total_is_refused_before_it_spends_the_budget},
          {"true counts arrive in full", test_true_counts_arrive_in_full})
