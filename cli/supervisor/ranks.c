/* The processes of one child of the supervisor. Most have one; a learner with --nproc has several, its ranks, which
 * live and end together. */
#include "cli/supervisor/ranks.h"

#include <errno.h>
#include <signal.h>
#include <sys/wait.h>
#include <unistd.h>

#include "cli/process/srun.h"

void op_ranks_signal(const struct op_child *child, int number)
{
    for (uint32_t i = 0; i < child->rank_count; i++) {
        if (child->ranks[i].pid != 0 && !op_srun_signal(child->ranks[i].pid, number)) {
            kill(child->ranks[i].pid, number);
        }
    }
}

void op_ranks_kill(const struct op_child *child)
{
    for (uint32_t i = 0; i < child->rank_count; i++) {
        if (child->ranks[i].pid != 0) {
            (void)op_srun_signal(child->ranks[i].pid, SIGKILL);
            kill(-child->ranks[i].pid, SIGKILL); /* What it has started, too. */
            kill(child->ranks[i].pid, SIGKILL);
        }
    }
}

/* Waits for the end of one process unless `flags` has WNOHANG. False: it still runs. */
static bool reap(struct op_rank *rank, int flags, int *status)
{
    siginfo_t info = {.si_pid = 0};
    int result = waitid(P_PID, (id_t)rank->pid, &info, WEXITED | WNOWAIT | flags);
    if ((result != 0 && errno == EINTR) || (result == 0 && info.si_pid == 0)) {
        return false;
    }
    kill(-rank->pid, SIGKILL); /* What it leaves behind. Until it is reaped, no other group can have its number. */
    waitpid(rank->pid, status, 0);
    rank->pid = 0;
    return true;
}

/* A rank that dies takes others with it, whose connections to it break. Which one was first cannot be known when
 * several are found dead at once; one that was killed did not cause that itself. */
static bool explains_more(int status, int before)
{
    return WIFSIGNALED(status) && !WIFSIGNALED(before);
}

bool op_ranks_reap(struct op_child *child, int flags)
{
    uint32_t left = 0;
    bool was_failed = child->has_failed;
    for (uint32_t i = 0; i < child->rank_count; i++) {
        int status = 0;
        if (child->ranks[i].pid == 0) {
            continue;
        }
        if (!reap(&child->ranks[i], flags, &status)) {
            left++;
            continue;
        }
        bool is_failure = !WIFEXITED(status) || WEXITSTATUS(status) != 0;
        if (is_failure && (!child->has_failed || (!was_failed && explains_more(status, child->status)))) {
            child->has_failed = true;
            child->failed_rank = i;
            child->status = status;
        }
    }
    if (child->has_failed && left > 0) {
        op_ranks_kill(child); /* They would wait for the one that is gone. */
    }
    return left == 0;
}
