/* dl_compat: what Linux 4.18 and glibc 2.28, the oldest that we support, lack. docs/install.md lists each newer kernel
 * feature with its fallback. Any thread. */
#ifndef DL_COMMON_OS_COMPAT_H
#define DL_COMMON_OS_COMPAT_H

#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/types.h>

/* A program built with old headers still uses these on a newer kernel. The numbers are equal on x86-64 and arm64. */
#ifndef SYS_pidfd_open
#define SYS_pidfd_open 434
#endif
#ifndef SYS_close_range
#define SYS_close_range 436
#endif
#ifndef SYS_pidfd_getfd
#define SYS_pidfd_getfd 438
#endif
#ifndef MADV_POPULATE_WRITE
#define MADV_POPULATE_WRITE 23
#endif

/* Closes every descriptor from `first` on. It neither allocates nor locks, so a child may call it before exec. */
void dl_close_from(int first);

/* Returns the kernel's id of the calling thread. */
pid_t dl_thread_id(void);

/* Returns "TERM" for SIGTERM and so on, or NULL if `number` is no standard signal. */
const char *dl_signal_name(int number);

#endif
