/* Starts a process of the run with its log, and reads how it ended. */
#include "cli/process/process.h"

#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include "common/clock.h"
#include "common/mem.h"

#define WAIT_POLL_US 2000

/* Between fork and exec only async-signal-safe functions are called. */
static void become(const struct op_process *process, int output, int errors, pid_t parent)
{
    setpgid(0, 0);
    sigset_t none;
    sigemptyset(&none);
    sigprocmask(SIG_SETMASK, &none, NULL);
    signal(SIGPIPE, SIG_DFL);
    /* Dies with the thread that forked; when that is gone already, the wish came too late. */
    if (prctl(PR_SET_PDEATHSIG, SIGKILL) != 0 || getppid() != parent) {
        return;
    }
    int null = open("/dev/null", O_RDONLY | O_CLOEXEC);
    if (null < 0 || dup2(null, STDIN_FILENO) < 0 || dup2(output, STDOUT_FILENO) < 0 ||
        dup2(errors, STDERR_FILENO) < 0) {
        return;
    }
    if (process->folder != NULL && chdir(process->folder) != 0) {
        return;
    }
    execve(process->argv[0], process->argv, process->environment != NULL ? process->environment : environ);
}

enum dl_rc op_process_start(const struct op_process *process, pid_t *pid, struct dl_err *err)
{
    const char *program = process->argv[0];
    DL_AUTO_FD int output = open(process->out_path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0666);
    DL_AUTO_FD int errors = open(process->err_path, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0666);
    if (output < 0 || errors < 0) {
        return dl_err_errno(err, DL_EIO, errno, "open the log %s", process->err_path);
    }
    int report[2];
    if (pipe2(report, O_CLOEXEC) != 0) {
        return dl_err_errno(err, DL_EIO, errno, "start %s", program);
    }
    pid_t parent = getpid();
    pid_t child = fork();
    if (child == 0) {
        become(process, output, errors, parent);
        int number = errno;
        ssize_t written = write(report[1], &number, sizeof number);
        (void)written;
        _exit(127);
    }
    int fork_errno = errno;
    close(report[1]);
    if (child < 0) {
        close(report[0]);
        return dl_err_errno(err, DL_ENOMEM, fork_errno, "start %s", program);
    }
    /* Ends when exec closes the pipe: at once in any case. */
    int number = 0;
    ssize_t got;
    do {
        got = read(report[0], &number, sizeof number);
    } while (got < 0 && errno == EINTR);
    close(report[0]);
    if (got == (ssize_t)sizeof number) {
        waitpid(child, NULL, 0);
        enum dl_rc rc = number == ENOENT ? DL_ENOTFOUND : (number == EACCES ? DL_EDENIED : DL_EIO);
        return dl_err_errno(err, rc, number, "start %s", program);
    }
    *pid = child;
    return DL_OK;
}

enum dl_rc op_process_wait(pid_t pid, int64_t limit_ns, int *status, struct dl_err *err)
{
    int64_t until_ns = dl_now_ns() + limit_ns;
    pid_t ended;
    while ((ended = waitpid(pid, status, WNOHANG)) == 0 && dl_now_ns() < until_ns) {
        usleep(WAIT_POLL_US);
    }
    if (ended != 0) {
        return ended == pid ? DL_OK : dl_err_errno(err, DL_EIO, errno, "wait for process %d", (int)pid);
    }
    kill(-pid, SIGKILL);
    waitpid(pid, status, 0);
    return dl_err_set(err, DL_ETIMEOUT, "it did not end within %.0f s", (double)limit_ns / 1e9);
}
