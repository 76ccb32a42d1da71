/* wk_hang: decides whether a training loop is hung, from periodic samples of its step count and its process.
 *
 * Time alone cannot tell the first long evaluation from a hang, but activity can: an evaluation, a checkpoint and a
 * compilation use the CPU or do I/O, while a blocked loop does neither. So there are two clocks, each with a limit that
 * grows with the longest pause that the learner has come back from:
 *
 *     idle time without a step    `limit_ns`, or 20 times that during the first steps
 *     any time without a step     120 times `limit_ns`, for a loop that spins
 *
 * After training, no step comes. A script may then poll a service or log slowly, so any wake-up counts as activity, and
 * the idle limit is 7 times `limit_ns`.
 *
 * Pure; owned by one thread at a time. */
#ifndef DL_WORKER_LINK_CORE_HANG_H
#define DL_WORKER_LINK_CORE_HANG_H

#include <stdbool.h>
#include <stdint.h>

#define WK_HANG_DEFAULT_SECONDS 90

struct wk_activity { /* Counters of the trainer's process, without libdiloco's own threads. */
    bool is_known;
    bool is_runnable;             /* The training thread computes, or waits for a CPU. */
    int64_t cpu_ns, child_cpu_ns; /* Its own; its descendants'. */
    int64_t io_bytes;             /* Both together. */
    int64_t network_bytes;        /* On the TCP connections that both have open. */
    int64_t wakeups;              /* How often the training thread woke up, as for socket traffic. */
};

struct wk_hang_sample {
    int64_t now_ns;
    uint64_t step;
    bool waits_for_job;          /* The library holds the trainer at a step boundary. */
    bool waits_for_device;       /* A GPU driver spins while it waits, so the process's CPU time means nothing. */
    struct wk_activity activity; /* Needed only if `step` is that of the previous sample. */
};

struct wk_hang {
    int64_t limit_ns;
    int64_t min_ns; /* No verdict is WK_HUNG earlier. */
    struct wk_hang_sample last;
    int64_t gap_ns, idle_ns; /* Since the last step; since the last activity. */
    int64_t longest_gap_ns, longest_idle_ns;
    int64_t declared_ns;    /* What is left of a declared pause, */
    uint64_t declared_step; /* which follows this step. */
    bool is_reported;
    bool is_after_training;
};

enum wk_hang_verdict { WK_PROGRESSING, WK_SUSPECT /* Once between two steps. */, WK_HUNG };

static inline int64_t wk_hang_period_ns(const struct wk_hang *hang)
{
    return hang->limit_ns / 30;
}

/* The step after `step` may come this much later. 0 ends the pause. */
void wk_hang_declare(struct wk_hang *hang, uint64_t step, int64_t pause_ns);

/* Call once per period. */
enum wk_hang_verdict wk_hang_check(struct wk_hang *hang, const struct wk_hang_sample *sample);

#endif
