/* sy_bond_dialer: adds connections to a WebSocket's bond once one window is likely to be its limit.
 *
 * A slow link keeps its single connection, on which control messages wait least. Owned by the WebSocket's thread. The
 * connections are opened on threads of their own, so that the WebSocket goes on meanwhile. */
#ifndef DL_SYNCER_SITE_DIALER_H
#define DL_SYNCER_SITE_DIALER_H

#include <pthread.h>

#include "syncer/site/websocket.h"

struct sy_bond_dialer { /* Zeroed: it has not measured or added anything. */
    int64_t since_ns;
    uint64_t since_bytes;
    bool has_begun;
    int cancel_fd;
    const struct sy_websocket *ws;
    const struct sy_route *route;
    uint32_t thread_count;
    pthread_t threads[SY_BOND_MEMBERS_MAX - 1];
};

struct sy_link_reading {
    int64_t now_ns, dialed_ns, round_trip_ns;
    uint64_t delivered; /* Bytes in both directions since it was dialed. */
    bool is_resumable;  /* The syncer has granted a session, because it has seen this learner's transfers cut. */
};

/* Ends a measurement, and returns whether the link needs more connections. Pure. */
bool sy_bond_dialer_measure(struct sy_bond_dialer *dialer, struct sy_link_reading reading);
/* Call at every turn of a WebSocket. It completes `reading` from the WebSocket. */
void sy_bond_dialer_turn(struct sy_bond_dialer *dialer, const struct sy_websocket *ws, const struct sy_route *route,
                         struct sy_link_reading reading);
/* Call before that WebSocket is closed. The dialer is then as new. */
void sy_bond_dialer_stop(struct sy_bond_dialer *dialer);

#endif
