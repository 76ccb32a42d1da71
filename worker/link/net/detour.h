/* wk_detour: whether a connection to a shard goes through the site's relay, or directly to the job.
 *
 * Every attempt tries the relay first, and the job at once if that fails. While connected directly, the learner probes
 * the relay's port and returns when it is open. Owned by the network thread. */
#ifndef DL_WORKER_LINK_NET_DETOUR_H
#define DL_WORKER_LINK_NET_DETOUR_H

#include "common/net/endpoint.h"
#include "worker/link/net/resolve.h"
#include "worker/link/net/stream.h"

struct wk_detour {
    bool is_taken;     /* The current connection or attempt is to the relay. */
    int64_t avoid_ns;  /* The relay is not tried before this time. */
    int64_t opened_ns; /* When the current connection was upgraded. */
    uint32_t breaks;   /* Connections through the relay that broke early, in a row. */
    uint32_t returns;  /* Direct connections that were given up since the relay last worked for long. */
    int64_t probe_ns;  /* When the probe takes its next step; INT64_MAX: there is none. */
    /* The probe. */
    struct wk_resolve *resolve;
    struct addrinfo *addresses, *next_address;
    struct wk_stream stream;
    uint32_t waits;
};

void wk_detour_init(struct wk_detour *detour);
void wk_detour_on_open(struct wk_detour *detour, int64_t now_ns); /* Call only if there is a relay. */
void wk_detour_on_close(struct wk_detour *detour);
/* The attempt or connection through the relay has failed. One that hangs or keeps breaking is avoided for a while. */
void wk_detour_on_failure(struct wk_detour *detour, int64_t now_ns, bool was_open, bool has_hung);
/* Call at `probe_ns`. Returns whether the relay's port is open. */
bool wk_detour_probe(struct wk_detour *detour, const struct dl_endpoint *relay, int64_t now_ns);
void wk_detour_on_return(struct wk_detour *detour);

/* Returns a socket that is bound to the address from which a relay on this machine reaches the job, as its answer to
 * the upgrade names it. -1: the relay is on another machine, or names none. */
int wk_detour_source(int fd, const char *answer, size_t size);

#endif
