/* Makes the kernel answer this process and its children as Linux 4.18 would, with a seccomp filter. */
#ifndef TESTS_UNIT_OLD_KERNEL_H
#define TESTS_UNIT_OLD_KERNEL_H

#include <errno.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <stdbool.h>
#include <stddef.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/syscall.h>

/* The first numbers that Linux 4.18 does not have. */
enum { FIRST_NEW_CALL = 424, FIRST_NEW_ADVICE = 20, FIRST_NEW_SOCKET_OPTION = 61 };

#define LOAD(field) BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, field))
#define SKIP_UNLESS(test, value, count) BPF_JUMP(BPF_JMP | (test) | BPF_K, value, 0, count)
#define FAIL_WITH(error) BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ERRNO | (error))

/* Cannot be undone. Returns false if this machine has no seccomp. */
static inline bool become_old_kernel(void)
{
    struct sock_filter filter[] = {
        LOAD(nr),
        SKIP_UNLESS(BPF_JGE, FIRST_NEW_CALL, 1),
        FAIL_WITH(ENOSYS),
        SKIP_UNLESS(BPF_JEQ, SYS_madvise, 3),
        LOAD(args[2]),
        SKIP_UNLESS(BPF_JGE, FIRST_NEW_ADVICE, 1),
        FAIL_WITH(EINVAL),
        LOAD(nr),
        SKIP_UNLESS(BPF_JEQ, SYS_setsockopt, 5),
        LOAD(args[1]),
        SKIP_UNLESS(BPF_JEQ, SOL_SOCKET, 3),
        LOAD(args[2]),
        SKIP_UNLESS(BPF_JGE, FIRST_NEW_SOCKET_OPTION, 1),
        FAIL_WITH(ENOPROTOOPT),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
    };
    const struct sock_fprog program = {sizeof filter / sizeof filter[0], filter};
    return prctl(PR_SET_NO_NEW_PRIVS, 1L, 0L, 0L, 0L) == 0 && prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &program) == 0;
}

#endif
