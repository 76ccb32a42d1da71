/* Replaces system calls and C library functions that older systems lack (see compat.h). */
#include "common/os/compat.h"

#include <dirent.h>
#include <fcntl.h>
#include <signal.h>
#include <stdbool.h>
#include <sys/resource.h>
#include <unistd.h>

/* The caller may be a child that shares its parent's memory, so it must leave the sanitizers' state alone. That is also
 * why these functions make raw system calls. */
#define UNSANITIZED __attribute__((no_sanitize("address", "thread", "undefined")))

/* Returns false if /proc cannot be read. */
UNSANITIZED static bool close_listed(int first)
{
    long folder = syscall(SYS_openat, AT_FDCWD, "/proc/self/fd", O_RDONLY | O_DIRECTORY);
    if (folder < 0) {
        return false;
    }
    struct dirent64 entries[4];
    long size;
    while ((size = syscall(SYS_getdents64, folder, entries, sizeof entries)) > 0) {
        for (long at = 0; at < size;) {
            const struct dirent64 *entry = (const void *)((const char *)entries + at);
            long fd = 0;
            for (const char *digit = entry->d_name; *digit >= '0'; digit++) {
                fd = 10 * fd + (*digit - '0');
            }
            if (entry->d_name[0] != '.' && fd >= first && fd != folder) {
                syscall(SYS_close, fd);
            }
            at += entry->d_reclen;
        }
    }
    syscall(SYS_close, folder);
    return size == 0;
}

UNSANITIZED void dl_close_from(int first)
{
    struct rlimit limit;
    if (syscall(SYS_close_range, first, ~0U, 0) == 0 || close_listed(first) || getrlimit(RLIMIT_NOFILE, &limit) != 0) {
        return;
    }
    /* This comes last because the limit in a container can be a billion. */
    for (rlim_t fd = (rlim_t)first; fd < limit.rlim_cur; fd++) {
        syscall(SYS_close, fd);
    }
}

pid_t dl_thread_id(void)
{
    return (pid_t)syscall(SYS_gettid);
}

const char *dl_signal_name(int number)
{
#define NAMED(name) [SIG##name] = #name
    static const char *const names[NSIG] = {
        NAMED(HUP),  NAMED(INT),    NAMED(QUIT), NAMED(ILL),   NAMED(TRAP), NAMED(ABRT), NAMED(BUS),  NAMED(FPE),
        NAMED(KILL), NAMED(USR1),   NAMED(SEGV), NAMED(USR2),  NAMED(PIPE), NAMED(ALRM), NAMED(TERM), NAMED(STKFLT),
        NAMED(CHLD), NAMED(CONT),   NAMED(STOP), NAMED(TSTP),  NAMED(TTIN), NAMED(TTOU), NAMED(URG),  NAMED(XCPU),
        NAMED(XFSZ), NAMED(VTALRM), NAMED(PROF), NAMED(WINCH), NAMED(POLL), NAMED(PWR),  NAMED(SYS)};
    return number > 0 && number < NSIG ? names[number] : NULL;
}
