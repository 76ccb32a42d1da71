/* wk_fetch: a joiner's side of peer recovery: fetches optimiser state and fragments from a peer that serves them, in
 * turns on the trainer's thread while it waits in diloco_join.
 *
 * Order: the peer's manifest; the optimiser's state; then the syncer is asked, and the fragments that it confirms and
 * that nothing newer replaces meanwhile. Every part's hash is checked. A connection that breaks is resumed at the byte
 * where it broke; when a peer fails, the next one is taken: what was fetched of a fragment counts on when that one has
 * the same version with the same content, optimiser state begins anew, since it is each learner's own. A peer is given
 * up after WK_FETCH_PROGRESS_NS without a byte, when it gives its state at less than WK_STATE_RATE_MIN, and when all of
 * it would take longer than WK_FETCH_SECONDS_MAX. With no peer left: what came is kept, the rest comes from the syncer,
 * optimiser state that is not complete becomes zeros.
 *
 * If both trainers stream their state, it comes window by window (window.h), and a broken window is requested again. A
 * joiner that streams takes all fragments from the syncer. */
#ifndef DL_WORKER_LINK_PEERS_FETCH_H
#define DL_WORKER_LINK_PEERS_FETCH_H

#include "worker/link/net/hub.h"
#include "worker/link/peers/moments.h"

#define WK_FETCH_PROGRESS_NS (10 * INT64_C(1000000000))
#define WK_FETCH_SECONDS_MAX 1800
/* Until some peer has answered with its manifest: the syncer's fragments are held back meanwhile. And as much longer as
 * a snapshot of this learner's size may take (WK_PREPARE_RATE). */
#define WK_FETCH_MANIFEST_NS (60 * INT64_C(1000000000))
#define WK_FETCH_CONFIRM_NS (15 * INT64_C(1000000000)) /* The syncer has so long to say which fragments are current. */

struct wk_fetch; /* Opaque. */

/* `states` and `hub` are borrowed. `progress_ns` 0: WK_FETCH_PROGRESS_NS. NULL: no memory. */
struct wk_fetch *wk_fetch_new(struct wk_hub *hub, const struct wk_state *states, uint32_t state_count,
                              int64_t progress_ns);
/* Before the first turn: the trainer streams its state. `stream` is borrowed; NULL: it does not. */
void wk_fetch_use_stream(struct wk_fetch *fetch, const struct diloco_state_stream *stream, enum wk_moments moments);
void wk_fetch_free(struct wk_fetch *fetch); /* NULL is fine. */

/* WK_STEP_FETCH: goes on for about a tenth of a second at most. Takes the hub's lock where it needs it. */
void wk_fetch_turn(struct wk_fetch *fetch);

/* After the join: tries these peers for their optimizer state alone, and returns when that is over. */
void wk_fetch_again(struct wk_fetch *fetch, const struct dl_wire_peers *peers);
/* After wk_fetch_again: every peer has answered, with a state of other parts than this trainer's. */
bool wk_fetch_found_other_state(const struct wk_fetch *fetch);

/* Returns from whom optimiser state was taken over; NULL: from nobody. */
const struct dl_wire_recovered *wk_fetch_report(const struct wk_fetch *fetch);

#endif
