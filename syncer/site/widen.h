/* sy_widener: adds connections to a leg's bond once one window is likely to be its limit.
 *
 * A slow link keeps its single connection, on which control messages wait least. Owned by the leg's thread. The
 * connections are opened on threads of their own, so that the leg goes on meanwhile. */
#ifndef DL_SYNCER_SITE_WIDEN_H
#define DL_SYNCER_SITE_WIDEN_H

#include <pthread.h>

#include "syncer/site/leg.h"

struct sy_widener { /* Zeroed: it has not measured or added anything. */
    int64_t since_ns;
    uint64_t since_bytes;
    bool has_begun;
    int cancel_fd;
    const struct sy_leg *leg;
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
bool sy_widener_measure(struct sy_widener *widener, struct sy_link_reading reading);
/* Call at every turn of a leg. It completes `reading` from the leg. */
void sy_widener_turn(struct sy_widener *widener, const struct sy_leg *leg, const struct sy_route *route,
                     struct sy_link_reading reading);
/* Call before that leg is closed. The widener is then as new. */
void sy_widener_stop(struct sy_widener *widener);

#endif
