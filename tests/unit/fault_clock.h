/* A monotonic clock for tests of timeouts, which runs at full speed only while an injected fault is in effect.
 *
 * A short timeout keeps such a test quick, but on a busy machine it also expires for the healthy side. This clock
 * stretches it FAULT_CLOCK_SLOWDOWN times outside the fault. Link the program with --wrap=clock_gettime. */
#ifndef DL_TESTS_UNIT_FAULT_CLOCK_H
#define DL_TESTS_UNIT_FAULT_CLOCK_H

#include <stdbool.h>

#include "common/clock.h"

#define FAULT_CLOCK_SLOWDOWN 20

static _Thread_local struct fault_clock {
    bool (*is_faulty)(void);   /* NULL: the thread sees the real time. */
    bool was_faulty;           /* At the last reading. */
    int64_t real_ns, shown_ns; /* At the last reading. */
} fault_clock;

/* Slows the calling thread's clock whenever `is_faulty` returns false. That function must not read the clock. */
static inline void fault_clock_start(bool (*is_faulty)(void))
{
    int64_t now_ns = dl_now_ns();
    fault_clock = (struct fault_clock){.is_faulty = is_faulty, .real_ns = now_ns, .shown_ns = now_ns};
}

/* The calling thread's clock jumps forward to the real time. */
static inline void fault_clock_stop(void)
{
    fault_clock.is_faulty = NULL;
}

// NOLINTBEGIN(bugprone-reserved-identifier,cert-dcl37-c,cert-dcl51-cpp)
int __real_clock_gettime(clockid_t id, struct timespec *now);
int __wrap_clock_gettime(clockid_t id, struct timespec *now);

int __wrap_clock_gettime(clockid_t id, struct timespec *now)
{
    int status = __real_clock_gettime(id, now);
    if (status != 0 || id != CLOCK_MONOTONIC || fault_clock.is_faulty == NULL) {
        return status;
    }
    int64_t real_ns = (int64_t)now->tv_sec * DL_NS_PER_SECOND + now->tv_nsec;
    int64_t elapsed_ns = real_ns - fault_clock.real_ns;
    bool is_faulty = fault_clock.is_faulty();
    fault_clock.shown_ns += is_faulty && fault_clock.was_faulty ? elapsed_ns : elapsed_ns / FAULT_CLOCK_SLOWDOWN;
    fault_clock.real_ns = real_ns;
    fault_clock.was_faulty = is_faulty;
    now->tv_sec = fault_clock.shown_ns / DL_NS_PER_SECOND;
    now->tv_nsec = fault_clock.shown_ns % DL_NS_PER_SECOND;
    return 0;
}
// NOLINTEND(bugprone-reserved-identifier,cert-dcl37-c,cert-dcl51-cpp)

#endif
