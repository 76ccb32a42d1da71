/* wk_activity: reads from /proc how much this process and its descendants have computed and transferred. Does I/O;
 * any thread. */
#ifndef DL_WORKER_LINK_ACTIVITY_H
#define DL_WORKER_LINK_ACTIVITY_H

#include <stddef.h>
#include <sys/types.h>

#include "worker/link/core/hang.h"

/* `trainer` is the training thread's ID, and `own_sockets` are the inodes of libdiloco's connections. The result is
 * unknown if /proc does not show that thread. */
struct wk_activity wk_activity_read(pid_t trainer, const uint64_t *own_sockets, size_t own_socket_count);

#endif
