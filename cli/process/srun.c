/* Finds the job step of an srun process, and signals it with scancel (srun.h). */
#include "cli/process/srun.h"

#include <fcntl.h>
#include <stdio.h>
#include <string.h>

#include "cli/process/process.h"
#include "common/clock.h"
#include "common/mem.h"
#include "common/slurm.h"

#define LIMIT_NS (10 * DL_NS_PER_SECOND)

/* The job may have other steps, and the id of an array's last task lists those of all its tasks. */
static char script[] = "host=$(uname -n); scontrol --oneliner show step \"$SLURM_JOB_ID\" |"
                       "sed -nE \"s/^StepId=([^ ]+) .* SrunHost:Pid=${host%%.*}([.][^ :]*)?:$0( .*)?\\$/\\1/p\" |"
                       "xargs -r scancel --signal=\"$1\"";

static bool is_srun(pid_t pid)
{
    char path[32], name[16] = "";
    snprintf(path, sizeof path, "/proc/%d/comm", (int)pid);
    DL_AUTO_FD int fd = open(path, O_RDONLY | O_CLOEXEC);
    return fd >= 0 && read(fd, name, sizeof name - 1) > 0 && strcmp(name, "srun\n") == 0;
}

bool op_srun_signal(pid_t pid, int number)
{
    if (!dl_is_under_slurm() || !is_srun(pid)) {
        return false;
    }
    char shell[] = "/bin/sh", option[] = "-c", pid_text[16], number_text[16];
    snprintf(pid_text, sizeof pid_text, "%d", (int)pid);
    snprintf(number_text, sizeof number_text, "%d", number);
    char *const argv[] = {shell, option, script, pid_text, number_text, NULL};
    const struct op_process process = {.argv = argv, .out_path = "/dev/null", .err_path = "/dev/null"};
    struct dl_err ignored; /* This fails once Slurm is ending the job, and has signalled the tasks itself. */
    pid_t helper = 0;
    int status = 0;
    if (op_process_start(&process, &helper, &ignored) == DL_OK) {
        (void)!op_process_wait(helper, LIMIT_NS, &status, &ignored);
    }
    return true;
}
