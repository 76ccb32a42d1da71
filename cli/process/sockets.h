/* op_sockets: ends or slows connections of processes that this one has started, from outside.
 *
 * A process may take a copy of a descriptor that its child has open (pidfd_getfd). So no firewall is needed, no root,
 * and nobody else's connections are touched. Some containers forbid it. Any thread. Layer cli. */
#ifndef OP_LOCAL_SOCKETS_H
#define OP_LOCAL_SOCKETS_H

#include <stdbool.h>
#include <stdint.h>
#include <sys/types.h>

#include "common/err.h"

#define OP_SOCKETS_PORTS_MAX 256

struct op_ports {
    uint32_t count;
    uint16_t ports[OP_SOCKETS_PORTS_MAX];
};

/* What is done to each TCP connection that a process of `group` has to one of the ports in `peers`. */
struct op_socket_deed {
    bool cuts;                 /* It ends, for both sides. */
    uint64_t bytes_per_second; /* Else it sends no faster; UINT64_MAX: as fast as it can. */
};

/* Returns how many were found in `*found`, and their own ports in `local` (may be NULL). DL_EDENIED: this machine does
 * not allow it. */
DL_MUST_CHECK enum dl_rc op_sockets_disturb(pid_t group, const struct op_ports *peers,
                                            const struct op_socket_deed *deed, uint32_t *found, struct op_ports *local,
                                            struct dl_err *err);

#endif
