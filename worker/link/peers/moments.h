/* The one policy for optimizer moments: whether a joiner copies them from a peer, and whether it waits for one.
 *
 * Each window of a streamed state takes one of the peer's steps, during which the joiner does not train. Moments soon
 * recover from a fresh start (docs/quality.md), so large ones are not worth that. Pure. */
#ifndef DL_WORKER_LINK_PEERS_MOMENTS_H
#define DL_WORKER_LINK_PEERS_MOMENTS_H

#include "worker/link/peers/snapshot.h"

enum wk_moments {
    WK_MOMENTS_SKIP,  /* Leave the stream's expendable parts as they are. */
    WK_MOMENTS_COPY,  /* Copy them if a peer can serve them now. */
    WK_MOMENTS_AWAIT, /* Also wait for a peer that is paused or away. */
};

/* `stream`: NULL if the trainer does not stream its state. `insists`: DILOCO_WAIT_FOR_STATE is 1. */
enum wk_moments wk_moments_policy(const struct diloco_state_stream *stream, const struct wk_state *states,
                                  uint32_t count, bool insists);

#endif
