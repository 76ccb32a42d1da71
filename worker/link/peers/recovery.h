/* wk_recovery: both sides of peer recovery behind one handle: the registered optimiser state, the server that lets
 * others fetch it, and the fetching of a peer's while joining. Trainer's thread. */
#ifndef DL_WORKER_LINK_PEERS_RECOVERY_H
#define DL_WORKER_LINK_PEERS_RECOVERY_H

#include "worker/link/peers/fetch.h"
#include "worker/link/peers/serve.h"

struct wk_recovery { /* Zeroed: nothing registered, does not serve. */
    struct wk_state *states;
    uint32_t state_count, state_capacity;
    uint32_t *places;                  /* A hash table that finds states by name. */
    struct diloco_state_stream stream; /* `read` is NULL: the state is not streamed. */
    struct wk_serve *serve;            /* NULL: it does not serve. */
    struct wk_fetch *fetch;            /* While joining, and then for its report. */
};

void wk_recovery_release(struct wk_recovery *recovery);

/* DL_EINVAL: name (1 to WK_STATE_NAME_MAX - 1 characters, printable, not used before) or bytes. DL_ENOMEM. */
DL_MUST_CHECK enum dl_rc wk_recovery_register(struct wk_recovery *recovery, const char *name, void *data,
                                              uint64_t bytes, struct dl_err *err);

/* The registered state is streamed. `stream` and its groups are copied. DL_EINVAL: it is incomplete. */
DL_MUST_CHECK enum dl_rc wk_recovery_stream(struct wk_recovery *recovery, const struct diloco_state_stream *stream,
                                            struct dl_err *err);

struct wk_recovery_options { /* As in diloco.h. */
    const char *listen, *address;
};
/* Prepares to serve, unless that is switched off, or there is no token. */
DL_MUST_CHECK enum dl_rc wk_recovery_serve(struct wk_recovery *recovery, struct wk_hub *hub,
                                           const struct wk_recovery_options *options, struct dl_err *err);

/* WK_STEP_FETCH; without the hub's lock. DL_ENOMEM. */
DL_MUST_CHECK enum dl_rc wk_recovery_fetch(struct wk_recovery *recovery, struct wk_hub *hub, struct dl_err *err);
/* After the join, as wk_fetch_again; without the hub's lock. DL_ENOMEM. */
DL_MUST_CHECK enum dl_rc wk_recovery_fetch_again(struct wk_recovery *recovery, struct wk_hub *hub,
                                                 const struct dl_wire_peers *peers, struct dl_err *err);
enum wk_moments wk_recovery_moments(const struct wk_recovery *recovery); /* The policy for the registered state. */
/* Joined: from now on there is something to serve. With the hub's lock. */
void wk_recovery_joined(struct wk_recovery *recovery, struct wk_hub *hub);
/* At a boundary, all updates applied: fills a snapshot or window if one is wanted. Lock held; let go while memory is
 * copied, and then true. */
bool wk_recovery_boundary(struct wk_recovery *recovery, struct wk_hub *hub);

/* Returns from whom optimiser state was taken over; NULL: from nobody. */
const struct dl_wire_recovered *wk_recovery_report(const struct wk_recovery *recovery);

#endif
