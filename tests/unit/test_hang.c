/* Tests in virtual time which pauses of a training loop count as a hang, and what /proc says about real activity. */
#include <poll.h>
#include <signal.h>
#include <sys/wait.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/os/compat.h"
#include "tests/unit/unit.h"
#include "worker/link/activity.h"

#define S DL_NS_PER_SECOND
#define MINUTE 60
#define HOUR 3600

enum doing { STEPS, BLOCKED, COMPUTES, COMPILES, WRITES, UPLOADS, DOWNLOADS, SPINS_ON_GPU, WAITS_FOR_JOB };

static struct wk_hang hang;
static struct wk_hang_sample now;
static int warnings;

/* Returns after how many seconds the learner was found hung, or 0. Background threads always do a little. */
static int pass(enum doing doing, int seconds)
{
    for (int second = 1; second <= seconds; second++) {
        now.now_ns += S;
        now.step += doing == STEPS ? 1 : 0;
        now.activity.cpu_ns += doing == STEPS || doing == COMPUTES || doing == SPINS_ON_GPU ? S : S / 100;
        now.activity.child_cpu_ns += doing == COMPILES ? S : S / 100;
        now.activity.io_bytes += doing == WRITES ? 1 << 20 : 1000;
        now.activity.network_bytes += doing == DOWNLOADS ? 20000 : 1000;
        now.activity.wakeups += doing == UPLOADS ? 50 : second % 5 == 0;
        now.waits_for_device = doing == SPINS_ON_GPU;
        now.waits_for_job = doing == WAITS_FOR_JOB;
        if (now.now_ns - hang.last.now_ns >= wk_hang_period_ns(&hang)) {
            enum wk_hang_verdict verdict = wk_hang_check(&hang, &now);
            warnings += verdict == WK_SUSPECT;
            if (verdict == WK_HUNG) {
                return second;
            }
        }
    }
    return 0;
}

static void start(int steps)
{
    hang = (struct wk_hang){.limit_ns = WK_HANG_DEFAULT_SECONDS * S};
    now = (struct wk_hang_sample){.activity.is_known = true};
    warnings = 0;
    CU_ASSERT_EQUAL(pass(STEPS, steps), 0);
}

static bool is_found_soon(enum doing doing)
{
    int seconds = pass(doing, HOUR);
    return seconds >= WK_HANG_DEFAULT_SECONDS && seconds <= 100;
}

static void test_a_blocked_loop_is_found_within_two_minutes(void)
{
    start(40);
    CU_ASSERT(pass(BLOCKED, 30) == 0 && warnings == 1);
    CU_ASSERT(pass(BLOCKED, 70) > 0 && warnings == 1);
    start(40);
    CU_ASSERT(is_found_soon(SPINS_ON_GPU));
}

static void test_ten_minutes_of_other_work_every_hour_are_no_hang(void)
{
    static const enum doing pauses[] = {COMPUTES, COMPILES, WRITES, UPLOADS, DOWNLOADS, WAITS_FOR_JOB};
    for (size_t i = 0; i < DL_COUNT_OF(pauses); i++) {
        start(0);
        for (int hour = 0; hour < 24; hour++) {
            CU_ASSERT(pass(STEPS, 50 * MINUTE) == 0 && pass(pauses[i], 10 * MINUTE) == 0);
        }
        CU_ASSERT(warnings == 0 && pass(STEPS, MINUTE) == 0);
        CU_ASSERT(is_found_soon(BLOCKED)); /* Such pauses do not delay the detection either. */
    }
}

static void test_idle_pauses_are_learned(void)
{
    start(10);
    for (int seconds = MINUTE; seconds < 10 * MINUTE; seconds *= 3) {
        CU_ASSERT(pass(BLOCKED, seconds) == 0 && pass(STEPS, 10) == 0);
    }
    warnings = 0;
    CU_ASSERT(pass(BLOCKED, 10 * MINUTE) == 0 && warnings == 0);
    CU_ASSERT(pass(BLOCKED, 30 * MINUTE) > 0);
}

static void test_slow_steps_and_a_slow_start_are_no_hang(void)
{
    start(0);
    for (int step = 0; step < 20; step++) {
        CU_ASSERT(pass(SPINS_ON_GPU, 10 * MINUTE) == 0 && pass(STEPS, 1) == 0);
    }
    start(0);
    CU_ASSERT(pass(BLOCKED, 20 * MINUTE) == 0 && pass(STEPS, 10) == 0);
    CU_ASSERT(is_found_soon(BLOCKED));
    start(0);
    CU_ASSERT(pass(BLOCKED, 31 * MINUTE) > 0);
}

static void test_a_declared_pause_ends_with_its_time_or_the_next_step(void)
{
    start(10);
    wk_hang_declare(&hang, now.step, 10 * MINUTE * S);
    CU_ASSERT(pass(BLOCKED, 10 * MINUTE) == 0 && warnings == 0);
    CU_ASSERT(is_found_soon(BLOCKED));
    start(10);
    wk_hang_declare(&hang, now.step, HOUR * S);
    CU_ASSERT(pass(BLOCKED, 10 * MINUTE) == 0 && pass(STEPS, 1) == 0);
    CU_ASSERT(is_found_soon(BLOCKED));
}

static void test_doubt_delays_the_verdict(void)
{
    start(10);
    now.now_ns += HOUR * S; /* The process was suspended. */
    CU_ASSERT(pass(BLOCKED, 10) == 0 && warnings == 0);
    start(10);
    hang.min_ns = 10 * MINUTE * S; /* It may be waiting for its other ranks. */
    CU_ASSERT(pass(BLOCKED, 9 * MINUTE) == 0 && pass(BLOCKED, 2 * MINUTE) > 0);
    start(10);
    now.activity.is_known = false;
    CU_ASSERT(pass(BLOCKED, 2 * HOUR) == 0);
    start(10);
    now.activity.is_runnable = true; /* An overloaded machine gives it next to no CPU time. */
    CU_ASSERT(pass(BLOCKED, 2 * HOUR) == 0);
    CU_ASSERT(pass(COMPUTES, HOUR + MINUTE) > 0); /* Even a busy loop has a limit. */
}

static void test_activity_includes_children(void)
{
    const struct wk_activity before = wk_activity_read(dl_thread_id(), NULL, 0);
    CU_ASSERT(before.is_known && before.is_runnable && !wk_activity_read(0, NULL, 0).is_known);
    pid_t child = fork();
    if (child == 0) {
        for (;;) {
            getppid();
        }
    }
    CU_ASSERT_FATAL(child > 0);
    struct wk_activity after;
    int64_t until_ns = dl_now_ns() + MINUTE * S;
    do {
        poll(NULL, 0, 10);
        after = wk_activity_read(dl_thread_id(), NULL, 0);
    } while ((after.child_cpu_ns == before.child_cpu_ns || after.cpu_ns == before.cpu_ns) && dl_now_ns() < until_ns);
    kill(child, SIGKILL);
    waitpid(child, NULL, 0);
    CU_ASSERT(after.child_cpu_ns > before.child_cpu_ns && after.cpu_ns > before.cpu_ns);
    CU_ASSERT(after.wakeups > before.wakeups && after.io_bytes > before.io_bytes);
}

UNIT_MAIN("hang", {"a blocked loop is found within two minutes", test_a_blocked_loop_is_found_within_two_minutes},
          {"ten minutes of other work every hour are no hang", test_ten_minutes_of_other_work_every_hour_are_no_hang},
          {"idle pauses are learned", test_idle_pauses_are_learned},
          {"slow steps and a slow start are no hang", test_slow_steps_and_a_slow_start_are_no_hang},
          {"a declared pause ends", test_a_declared_pause_ends_with_its_time_or_the_next_step},
          {"doubt delays the verdict", test_doubt_delays_the_verdict},
          {"activity includes children", test_activity_includes_children})
