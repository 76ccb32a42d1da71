/* Time for shells: cores get time as an argument and never include this. Any thread. */
#ifndef DL_COMMON_CLOCK_H
#define DL_COMMON_CLOCK_H

#include <stdint.h>
#include <time.h>

#define DL_NS_PER_SECOND INT64_C(1000000000)
#define DL_NS_PER_MS INT64_C(1000000)

static inline int64_t dl_clock_ns(clockid_t clock)
{
    struct timespec now = {0};
    clock_gettime(clock, &now);
    return (int64_t)now.tv_sec * DL_NS_PER_SECOND + now.tv_nsec;
}

/* Nanoseconds that only grow, unaffected by clock steps. */
static inline int64_t dl_now_ns(void)
{
    return dl_clock_ns(CLOCK_MONOTONIC);
}

/* Nanoseconds since 1970, for people and files only. */
static inline int64_t dl_wall_ns(void)
{
    return dl_clock_ns(CLOCK_REALTIME);
}

#endif
