/* Measures whether the syncer gets the CPU time that it needs, and tells the core. */
#ifndef DL_SYNCER_SERVER_CPU_H
#define DL_SYNCER_SERVER_CPU_H

#include "syncer/server/process.h"

struct sy_cpu_sample {
    int64_t at_ns, network_ns, process_ns;
    int64_t queued_ns;          /* The part of `network_ns` in which the thread waited for a core. */
    uint64_t bytes, join_bytes; /* Moved in both directions, and to joiners. */
    uint64_t tls_bytes;
    int64_t tls_ns;
    int64_t merge_ns; /* Spent merging since then. */
    bool has_merged;  /* Any round in this process. */
};

void sy_cpu_tick(struct sy_server *server); /* Call on the network thread, at least every second. */
void sy_cpu_on_merge(struct sy_server *server, int64_t merge_ns);

#endif
