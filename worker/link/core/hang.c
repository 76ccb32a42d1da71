/* Keeps the two clocks of hang.h and compares them with their limits. */
#include "worker/link/core/hang.h"

#include <math.h>

#include "common/mem.h"

#define FIRST_STEPS 3 /* Until then, nothing is known about the length of a step. */
#define FIRST_STEPS_FACTOR 20
#define AFTER_TRAINING_FACTOR 7
#define BUSY_FACTOR 120
#define MARGIN 4 /* A limit is this many times the longest pause, and a warning comes at a quarter of `limit_ns`. */
/* Monitoring threads and polling data loaders stay below these. */
#define ACTIVE_CPUS 0.05
#define ACTIVE_BYTES_PER_SECOND 100e3
#define ACTIVE_NETWORK_BYTES_PER_SECOND 10e3
#define ACTIVE_WAKEUPS_PER_SECOND 2.0

/* A sum falls when a thread or child ends, which is activity too. */
static double rate(int64_t before, int64_t after, int64_t ns)
{
    return fabs((double)(after - before)) * 1e9 / (double)DL_MAX(ns, INT64_C(1));
}

static bool is_active(const struct wk_hang_sample *last, const struct wk_hang_sample *sample)
{
    const struct wk_activity *a = &last->activity, *b = &sample->activity;
    int64_t ns = sample->now_ns - last->now_ns;
    bool computes = b->is_runnable || rate(a->cpu_ns, b->cpu_ns, ns) >= ACTIVE_CPUS * 1e9;
    return !a->is_known || !b->is_known || (computes && !sample->waits_for_device) ||
           rate(a->child_cpu_ns, b->child_cpu_ns, ns) >= ACTIVE_CPUS * 1e9 ||
           rate(a->io_bytes, b->io_bytes, ns) >= ACTIVE_BYTES_PER_SECOND ||
           rate(a->network_bytes, b->network_bytes, ns) >= ACTIVE_NETWORK_BYTES_PER_SECOND ||
           rate(a->wakeups, b->wakeups, ns) >= ACTIVE_WAKEUPS_PER_SECOND;
}

/* Restarts a clock, and remembers how far it got. The start-up before the first step does not recur. */
static void learn(const struct wk_hang *hang, int64_t *clock_ns, int64_t *longest_ns)
{
    *longest_ns = hang->last.step > 0 ? DL_MAX(*longest_ns, *clock_ns) : 0;
    *clock_ns = 0;
}

static void advance(struct wk_hang *hang, const struct wk_hang_sample *sample)
{
    /* While the whole process was suspended, the trainer could not make progress either. */
    int64_t ns = DL_MIN(sample->now_ns - hang->last.now_ns, 2 * wk_hang_period_ns(hang));
    hang->declared_ns = sample->step == hang->declared_step ? hang->declared_ns : 0;
    if (sample->step != hang->last.step) {
        learn(hang, &hang->gap_ns, &hang->longest_gap_ns);
        learn(hang, &hang->idle_ns, &hang->longest_idle_ns);
        hang->is_reported = false;
    } else if (sample->waits_for_job || hang->declared_ns > 0) {
        hang->declared_ns -= DL_MIN(hang->declared_ns, ns);
        hang->gap_ns = hang->idle_ns = 0;
    } else if (is_active(&hang->last, sample) ||
               (hang->is_after_training && sample->activity.wakeups != hang->last.activity.wakeups)) {
        hang->gap_ns += ns;
        learn(hang, &hang->idle_ns, &hang->longest_idle_ns);
    } else {
        hang->gap_ns += ns;
        hang->idle_ns += ns;
    }
    hang->last = *sample;
}

static enum wk_hang_verdict judge(int64_t clock_ns, int64_t limit_ns, int64_t longest_ns, int64_t min_ns)
{
    if (clock_ns >= DL_MAX(limit_ns, min_ns) && clock_ns >= MARGIN * longest_ns) {
        return WK_HUNG;
    }
    return clock_ns >= DL_MAX(limit_ns / MARGIN, MARGIN / 2 * longest_ns) ? WK_SUSPECT : WK_PROGRESSING;
}

void wk_hang_declare(struct wk_hang *hang, uint64_t step, int64_t pause_ns)
{
    hang->declared_step = step;
    hang->declared_ns = pause_ns;
}

enum wk_hang_verdict wk_hang_check(struct wk_hang *hang, const struct wk_hang_sample *sample)
{
    advance(hang, sample);
    int64_t idle_limit_ns = hang->limit_ns * (hang->is_after_training      ? AFTER_TRAINING_FACTOR
                                              : sample->step < FIRST_STEPS ? FIRST_STEPS_FACTOR
                                                                           : 1);
    enum wk_hang_verdict idle = judge(hang->idle_ns, idle_limit_ns, hang->longest_idle_ns, hang->min_ns);
    enum wk_hang_verdict busy = judge(hang->gap_ns, BUSY_FACTOR * hang->limit_ns, hang->longest_gap_ns, hang->min_ns);
    if (idle == WK_HUNG || busy == WK_HUNG) {
        return WK_HUNG;
    }
    bool is_new = (idle == WK_SUSPECT || busy == WK_SUSPECT) && !hang->is_reported;
    hang->is_reported = hang->is_reported || is_new;
    return is_new ? WK_SUSPECT : WK_PROGRESSING;
}
