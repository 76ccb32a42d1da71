/* Finds processes by their environment, and ends them. */
#include "cli/process/strays.h"

#include <ctype.h>
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

#include "common/mem.h"
#include "common/os/compat.h"

#define ENVIRONMENT_BYTES_MAX (256u << 10) /* What is behind is not looked at. */
#define ROUNDS_MAX 50                      /* Processes may start others while they are being killed. */

static bool has_item(const char *environment, size_t size, const char *item)
{
    size_t length = strlen(item) + 1; /* With the zero that ends it. */
    for (const char *at = environment, *end = environment + size; at < end; at += strnlen(at, (size_t)(end - at)) + 1) {
        if ((size_t)(end - at) >= length && memcmp(at, item, length) == 0) {
            return true;
        }
    }
    return false;
}

/* `environment` has room for ENVIRONMENT_BYTES_MAX. */
static bool is_stray(const char *pid, const char *const *items, char *environment)
{
    char path[64];
    snprintf(path, sizeof path, "/proc/%.20s/environ", pid);
    DL_AUTO_FD int fd = open(path, O_RDONLY | O_CLOEXEC);
    size_t used = 0;
    for (ssize_t got; fd >= 0 && used < ENVIRONMENT_BYTES_MAX &&
                      (got = read(fd, environment + used, ENVIRONMENT_BYTES_MAX - used)) > 0;) {
        used += (size_t)got;
    }
    bool is = used > 0;
    for (; is && *items != NULL; items++) {
        is = has_item(environment, used, *items);
    }
    return is;
}

unsigned int op_strays_kill(const char *const *items)
{
    unsigned int found = 0;
    DL_AUTO_FREE char *environment = malloc(ENVIRONMENT_BYTES_MAX);
    DIR *folder = environment != NULL ? opendir("/proc") : NULL;
    for (struct dirent *entry; folder != NULL && (entry = readdir(folder)) != NULL;) {
        pid_t pid = isdigit((unsigned char)entry->d_name[0]) ? (pid_t)strtol(entry->d_name, NULL, 10) : 0;
        if (pid > 1 && pid != getpid() && is_stray(entry->d_name, items, environment)) {
            kill(pid, SIGKILL);
            found++;
        }
    }
    if (folder != NULL) {
        closedir(folder);
    }
    return found;
}

static void guard(const char *const *items, int fd)
{
    char byte;
    prctl(PR_SET_NAME, "diloco-guard");
    setsid(); /* A Ctrl-C at the terminal is not its concern. */
    while (read(fd, &byte, 1) < 0 && errno == EINTR) {
    }
    for (int i = 0; i < ROUNDS_MAX && op_strays_kill(items) > 0; i++) {
        nanosleep(&(struct timespec){.tv_nsec = 20000000}, NULL);
    }
}

enum dl_rc op_strays_guard(const char *const *items, int *fd, struct dl_err *err)
{
    int ends[2];
    if (pipe2(ends, O_CLOEXEC) != 0) {
        return dl_err_errno(err, DL_EIO, errno, "make a pipe");
    }
    pid_t pid = fork();
    if (pid == 0) {
        /* Nothing of the run is kept open: neither its lock nor the pipe that reads what it says. */
        int own = dup2(ends[0], 0);
        dl_close_from(1);
        guard(items, own);
        _exit(0);
    }
    close(ends[0]);
    if (pid < 0) {
        close(ends[1]);
        return dl_err_errno(err, DL_ENOMEM, errno, "start a process that guards the others");
    }
    *fd = ends[1];
    return DL_OK;
}
