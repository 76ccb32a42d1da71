/* wk_traffic: counts the bytes that the TCP connections of some processes have transferred. The I/O counters of /proc
 * leave out send() and recv(), and so most downloads and uploads. Does I/O; any thread. */
#ifndef DL_WORKER_LINK_TRAFFIC_H
#define DL_WORKER_LINK_TRAFFIC_H

#include <stddef.h>
#include <stdint.h>

/* Returns the bytes received and acknowledged on the connections that `processes` have open, except those whose inodes
 * are in `ignored`. 0 if the kernel does not tell. */
int64_t wk_traffic_read(const long *processes, size_t process_count, const uint64_t *ignored, size_t ignored_count);

#endif
