/* op_home: turns what a poller has heard from a remote job into the input of the policy in operator/reconcile/guest.h,
 * and keeps the invitation's settings current. `diloco join` and the relay share it. Owned by the poller's thread. */
#ifndef OP_RUN_HOME_H
#define OP_RUN_HOME_H

#include "operator/poller/poller.h"
#include "operator/reconcile/guest.h"

struct op_home {
    struct op_poller *poller; /* Borrowed; from op_poller_new_remote. */
    struct dl_spec *spec;     /* Borrowed; the invitation's job, whose settings are replaced by the current ones. */
    uint64_t epoch;           /* The start of shard 0 that they are from; 0: they are the invitation's. */
    uint32_t revision;        /* The job's data revision if it is not the invitation's; otherwise 0. */
};

/* Fetches the job's settings, and waits for them, unless they are current. Returns whether `spec` has changed. */
bool op_home_refresh(struct op_home *home, int64_t now_ns);

void op_home_news(const struct op_home *home, int64_t now_ns, struct op_home_news *out);

#endif
