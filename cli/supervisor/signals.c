/* Reads signals from a signalfd, and turns interrupts into requests to stop. */
#include "cli/supervisor/signals.h"

#include <errno.h>
#include <signal.h>
#include <string.h>
#include <sys/signalfd.h>
#include <unistd.h>

#include "cli/supervisor/demand.h"
#include "common/clock.h"
#include "common/mem.h"
#include "common/os/compat.h"
#include "common/slurm.h"

#define SAME_SIGNAL_NS (3 * DL_NS_PER_SECOND) /* A busy machine may notice the second one late. */

enum dl_rc op_signals_open(struct op_supervisor *s, struct dl_err *err)
{
    static const int numbers[] = {SIGCHLD, SIGINT, SIGTERM, SIGHUP, SIGWINCH};
    sigset_t set;
    sigemptyset(&set);
    for (size_t i = 0; i < DL_COUNT_OF(numbers); i++) {
        struct sigaction before;
        bool is_ignored = sigaction(numbers[i], NULL, &before) == 0 && before.sa_handler == SIG_IGN;
        if (numbers[i] != SIGHUP || !is_ignored) { /* nohup means that the run is to outlive its terminal. */
            sigaddset(&set, numbers[i]);
        }
    }
    signal(SIGPIPE, SIG_IGN);
    signal(SIGXFSZ, SIG_IGN);
    if (sigprocmask(SIG_BLOCK, &set, NULL) != 0) {
        return dl_err_errno(err, DL_EIO, errno, "block signals");
    }
    s->signals->fd = signalfd(-1, &set, SFD_CLOEXEC | SFD_NONBLOCK);
    return s->signals->fd < 0 ? dl_err_errno(err, DL_EIO, errno, "open a signalfd") : DL_OK;
}

/* Only people press Ctrl-C twice. `timeout`, systemd, batch systems and a terminal that closes send two signals at
 * once, to the process and to its group, and mean one. */
void op_signals_interrupt(struct op_supervisor *s, int number)
{
    int64_t now_ns = dl_now_ns();
    bool is_same = now_ns - s->signals->interrupted_ns < SAME_SIGNAL_NS || dl_is_under_slurm();
    if (number != SIGINT && s->signals->interrupts > 0 && is_same) {
        return;
    }
    s->signals->interrupted_ns = now_ns;
    s->signals->interrupts++;
    bool is_first = s->signals->interrupts == 1;
    op_demand_set_wish(s, is_first ? OP_WISH_STOP : OP_WISH_KILL);
    op_events_add(&s->events, s->now_ns, "stop", "", "SIG%s: %s%s", dl_signal_name(number),
                  !is_first                  ? "killing"
                  : s->options->join != NULL ? "leaving"
                                             : "ending",
                  is_first ? " the job; once more kills everything at once" : " everything");
}

bool op_signals_read(struct op_supervisor *s)
{
    struct signalfd_siginfo info;
    bool is_resized = false;
    while (read(s->signals->fd, &info, sizeof info) == (ssize_t)sizeof info) {
        int number = (int)info.ssi_signo;
        if (number == SIGWINCH) {
            is_resized = true;
        } else if (number != SIGCHLD) {
            op_signals_interrupt(s, number);
        }
    }
    return is_resized;
}
