/* Samples the training loop, and reports a hang with its stack (see watchdog.h). */
#include "worker/link/watchdog.h"

#include <execinfo.h>
#include <inttypes.h>
#include <poll.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "common/clock.h"
#include "common/exit_codes.h"
#include "common/mem.h"
#include "common/os/compat.h"
#include "common/os/thread.h"
#include "common/text/time_text.h"
#include "worker/link/activity.h"
#include "worker/link/net/thread.h"

#define LIMIT_SECONDS_MAX 1e6
#define USUAL_GAP_SHARE 32 /* Reading every thread's counters is costly, so a short gap counts as active. */
#define FRAMES_MAX 64
#define STACK_WAIT_MS 2000 /* A thread in an uninterruptible system call handles no signal. */
#define REPORT_SECONDS 5   /* Standard error may be the very thing that blocks. */

struct report {
    char line[DL_ERR_TEXT_MAX];
    pid_t trainer;
    int stack_signal;
};

static atomic_bool has_printed_stack;

/* backtrace() is not async-signal-safe, but the process exits whether or not it returns. */
static void print_stack(int number)
{
    (void)number;
    void *frames[FRAMES_MAX];
    backtrace_symbols_fd(frames, backtrace(frames, FRAMES_MAX), STDERR_FILENO);
    atomic_store(&has_printed_stack, true);
}

/* Bypasses the log callback, which in Python needs a lock that the hung thread may hold. */
static void *print_report(void *argument)
{
    const struct report *report = argument;
    dprintf(STDERR_FILENO, "Stack of the hung learner:\n");
    if (report->stack_signal != 0) {
        sigset_t one;
        sigemptyset(&one);
        sigaddset(&one, report->stack_signal);
        pthread_sigmask(SIG_UNBLOCK, &one, NULL);
        raise(report->stack_signal);
    } else {
        sigaction(SIGRTMAX, &(struct sigaction){.sa_handler = print_stack, .sa_flags = SA_RESTART}, NULL);
        syscall(SYS_tgkill, getpid(), report->trainer, SIGRTMAX);
        for (int ms = 0; ms < STACK_WAIT_MS && !atomic_load(&has_printed_stack); ms++) {
            poll(NULL, 0, 1);
        }
    }
    dprintf(STDERR_FILENO, "%s\n", report->line); /* Supervisors quote the last line. */
    return NULL;
}

static _Noreturn void end_process(struct report *report)
{
    pthread_t thread;
    if (pthread_create(&thread, NULL, print_report, report) == 0) {
        (void)pthread_timedjoin_np(thread, NULL, &(struct timespec){.tv_sec = time(NULL) + REPORT_SECONDS});
    }
    _exit(DL_EXIT_TIMEOUT);
}

/* The lock stays held, so a trainer that a signal wakes up cannot take another step. */
static _Noreturn void end_training(const struct wk_watchdog *watchdog, const struct wk_link_view *view)
{
    char now[DL_TIME_TEXT_MAX];
    struct report report = {.trainer = watchdog->trainer, .stack_signal = watchdog->stack_signal};
    snprintf(report.line, sizeof report.line,
             "%s error %s learner/%u is hung, %.0f s after step %" PRIu64 ", and exits to be restarted. If the pause "
             "was intended, declare it or raise " WK_ENV_HANG_SECONDS,
             dl_time_text(dl_wall_ns(), 3, now), watchdog->job, view->learner, (double)watchdog->hang.gap_ns / 1e9,
             view->step);
    end_process(&report);
}

/* Lock held, except while /proc is read. */
static void check(struct wk_watchdog *watchdog, struct wk_hub *hub)
{
    struct wk_link_view view;
    struct wk_hang_sample sample = {0};
    wk_link_view(hub->link, &view);
    if (view.step == watchdog->hang.last.step && watchdog->hang.gap_ns >= watchdog->hang.limit_ns / USUAL_GAP_SHARE) {
        pid_t trainer = watchdog->trainer;
        uint64_t sockets[DL_SPEC_SHARDS_MAX];
        memcpy(sockets, hub->socket_inodes, sizeof sockets);
        pthread_mutex_unlock(&hub->lock);
        sample.activity = wk_activity_read(trainer, sockets, hub->shards);
        pthread_mutex_lock(&hub->lock);
        wk_link_view(hub->link, &view);
    }
    sample.now_ns = dl_now_ns();
    sample.step = view.step;
    sample.waits_for_job = watchdog->waits_for_job || watchdog->stops || view.is_ending;
    sample.waits_for_device = watchdog->waits_for_device;
    enum wk_hang_verdict verdict = wk_hang_check(&watchdog->hang, &sample);
    if (verdict == WK_HUNG && watchdog->exits) {
        end_training(watchdog, &view);
    }
    if (verdict == WK_SUSPECT) {
        char text[DL_ERR_TEXT_MAX];
        snprintf(text, sizeof text, "learner %u may be hung: no step for %.0f s after step %" PRIu64, view.learner,
                 (double)watchdog->hang.gap_ns / 1e9, view.step);
        wk_link_warn(hub->link, text);
        wk_net_wake(hub);
    }
}

static void *watchdog_main(void *argument)
{
    struct wk_watchdog *watchdog = argument;
    struct wk_hub *hub = watchdog->hub;
    (void)pthread_setname_np(pthread_self(), "diloco-watch");
    pthread_mutex_lock(&hub->lock);
    while (!watchdog->stops) {
        int64_t due_ns = dl_now_ns() + wk_hang_period_ns(&watchdog->hang);
        const struct timespec due = {.tv_sec = due_ns / DL_NS_PER_SECOND, .tv_nsec = due_ns % DL_NS_PER_SECOND};
        if (pthread_cond_timedwait(&watchdog->stopped, &hub->lock, &due) != 0) {
            check(watchdog, hub);
        }
    }
    pthread_mutex_unlock(&hub->lock);
    return NULL;
}

/* --- after training --- */

static struct { /* It belongs to the process, since a script may close its handle long before it ends. */
    pthread_mutex_t lock;
    struct wk_hang hang; /* `is_after_training` says whether the process is watched. */
    struct report report;
    bool has_thread, waits_for_device;
} rest = {.lock = PTHREAD_MUTEX_INITIALIZER};

static void *watch_rest(void *argument)
{
    (void)pthread_setname_np(pthread_self(), "diloco-watch");
    pthread_mutex_lock(&rest.lock);
    while (rest.hang.is_after_training) {
        pid_t trainer = rest.report.trainer;
        int period_ms = (int)(wk_hang_period_ns(&rest.hang) / DL_NS_PER_MS);
        pthread_mutex_unlock(&rest.lock);
        poll(NULL, 0, period_ms);
        struct wk_hang_sample sample = {.now_ns = dl_now_ns(), .activity = wk_activity_read(trainer, NULL, 0)};
        pthread_mutex_lock(&rest.lock);
        sample.waits_for_device = rest.waits_for_device;
        if (rest.hang.is_after_training && wk_hang_check(&rest.hang, &sample) == WK_HUNG) {
            snprintf(rest.report.line, sizeof rest.report.line,
                     "the script is hung, %.0f s after training, and exits. If the wait was intended, declare it or "
                     "raise " WK_ENV_HANG_SECONDS,
                     (double)rest.hang.gap_ns / 1e9);
            end_process(&rest.report);
        }
    }
    rest.has_thread = false;
    pthread_mutex_unlock(&rest.lock);
    return argument;
}

void wk_watchdog_outlast(const struct wk_watchdog *watchdog)
{
    if (watchdog->hang.limit_ns == 0 || !watchdog->exits) {
        return;
    }
    pthread_t thread;
    pthread_mutex_lock(&rest.lock);
    rest.hang = (struct wk_hang){.limit_ns = watchdog->hang.limit_ns,
                                 .min_ns = watchdog->hang.min_ns,
                                 .last.now_ns = dl_now_ns(),
                                 .is_after_training = true};
    rest.report = (struct report){.trainer = dl_thread_id(), .stack_signal = watchdog->stack_signal};
    if (!rest.has_thread && dl_thread_start(&thread, NULL, watch_rest, NULL) == 0) {
        rest.has_thread = true;
        pthread_detach(thread);
    }
    pthread_mutex_unlock(&rest.lock);
}

void wk_watchdog_declare(struct wk_watchdog *watchdog, uint64_t step, int64_t pause_ns)
{
    wk_hang_declare(&watchdog->hang, step, pause_ns);
    pthread_mutex_lock(&rest.lock);
    wk_hang_declare(&rest.hang, 0, pause_ns);
    pthread_mutex_unlock(&rest.lock);
}

void wk_watchdog_set_device_wait(struct wk_watchdog *watchdog, bool waits)
{
    watchdog->waits_for_device = waits;
    pthread_mutex_lock(&rest.lock);
    rest.waits_for_device = waits;
    pthread_mutex_unlock(&rest.lock);
}

/* --- the life of a watchdog --- */

enum dl_rc wk_watchdog_init(struct wk_watchdog *watchdog, struct dl_err *err)
{
    const char *text = getenv(WK_ENV_HANG_SECONDS);
    char *end = NULL;
    double seconds = text != NULL && text[0] != 0 ? strtod(text, &end) : WK_HANG_DEFAULT_SECONDS;
    if ((end != NULL && *end != 0) || !(seconds == 0 || (seconds >= 1 && seconds <= LIMIT_SECONDS_MAX))) {
        return dl_err_set(err, DL_EINVAL, WK_ENV_HANG_SECONDS " is '%.40s': set 1 to %.0f seconds, or 0 for no limit",
                          text, LIMIT_SECONDS_MAX);
    }
    watchdog->hang.limit_ns = (int64_t)(seconds * 1e9);
    return DL_OK;
}

void wk_watchdog_start(struct wk_watchdog *watchdog, struct wk_hub *hub)
{
    pthread_mutex_lock(&rest.lock);
    rest.hang.is_after_training = false;
    pthread_mutex_unlock(&rest.lock);
    if (watchdog->hang.limit_ns == 0) {
        return;
    }
    watchdog->trainer = dl_thread_id();
    watchdog->hub = hub;
    pthread_condattr_t monotonic;
    pthread_condattr_init(&monotonic);
    pthread_condattr_setclock(&monotonic, CLOCK_MONOTONIC);
    pthread_cond_init(&watchdog->stopped, &monotonic);
    pthread_condattr_destroy(&monotonic);
    int status = dl_thread_start(&watchdog->thread, NULL, watchdog_main, watchdog);
    if (status != 0) {
        pthread_cond_destroy(&watchdog->stopped);
        watchdog->hub = NULL;
        wk_link_warn(hub->link, "a hang will not be detected: no thread could be started for that");
    }
}

void wk_watchdog_stop(struct wk_watchdog *watchdog)
{
    pthread_mutex_lock(&rest.lock);
    rest.waits_for_device = false; /* Nobody could take it back. */
    pthread_mutex_unlock(&rest.lock);
    if (watchdog->hub == NULL) {
        return;
    }
    pthread_mutex_lock(&watchdog->hub->lock);
    watchdog->stops = true;
    pthread_cond_signal(&watchdog->stopped);
    pthread_mutex_unlock(&watchdog->hub->lock);
    pthread_join(watchdog->thread, NULL);
    pthread_cond_destroy(&watchdog->stopped);
    watchdog->hub = NULL;
}
