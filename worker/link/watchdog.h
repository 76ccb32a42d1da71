/* wk_watchdog: the thread that watches a learner's training loop, and ends the process when it is hung (core/hang.h).
 * Whoever supervises the learner then restarts it, on one machine as on a cluster.
 *
 * Fields are under the hub's lock. */
#ifndef DL_WORKER_LINK_WATCHDOG_H
#define DL_WORKER_LINK_WATCHDOG_H

#include <sys/types.h>

#include "worker/link/core/hang.h"
#include "worker/link/net/hub.h"

#define WK_ENV_HANG_SECONDS "DILOCO_HANG_SECONDS"

struct wk_watchdog {
    struct wk_hang hang;
    pid_t trainer; /* The thread that last called diloco_step. */
    bool waits_for_job, waits_for_device;
    bool exits;         /* Somebody would restart the process. Otherwise the watchdog only warns. */
    int stack_signal;   /* As in struct diloco_watchdog. */
    const char *job;    /* Borrowed. */
    struct wk_hub *hub; /* NULL: the thread does not run. */
    bool stops;
    pthread_t thread;
    pthread_cond_t stopped;
};

/* Reads the limit from the environment. DL_EINVAL: it is not a number of seconds. */
DL_MUST_CHECK enum dl_rc wk_watchdog_init(struct wk_watchdog *watchdog, struct dl_err *err);
/* Call on the training thread, with the lock held. Does nothing if the limit is 0. */
void wk_watchdog_start(struct wk_watchdog *watchdog, struct wk_hub *hub);
/* Call on the training thread when the job has succeeded. Watches what the process does until it exits, also after the
 * handle is closed, or until it joins a job again. */
void wk_watchdog_outlast(const struct wk_watchdog *watchdog);
/* These pass on to that watch what the trainer declares. */
void wk_watchdog_declare(struct wk_watchdog *watchdog, uint64_t step, int64_t pause_ns);
void wk_watchdog_set_device_wait(struct wk_watchdog *watchdog, bool waits);
/* Call without the lock. */
void wk_watchdog_stop(struct wk_watchdog *watchdog);

#endif
