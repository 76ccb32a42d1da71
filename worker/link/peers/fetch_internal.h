/* The inside of a joiner's fetch, shared by fetch.c (peers, snapshots, fragments) and fetch_windows.c (streaming). */
#ifndef DL_WORKER_LINK_PEERS_FETCH_INTERNAL_H
#define DL_WORKER_LINK_PEERS_FETCH_INTERNAL_H

#include "worker/link/peers/fetch.h"
#include "worker/link/peers/get.h"
#include "worker/link/peers/window.h"

enum stage { STAGE_PICK, STAGE_MANIFEST, STAGE_STATES, STAGE_WINDOWS, STAGE_FRAGMENTS, STAGE_OVER };

struct wk_fetch {
    /* Hashes of the piece that is under way (optimiser state, tape or fragment), taken as it comes. When a connection
     * breaks they go on with the next one, as the transfer does. */
    struct dl_content state_content, fragment_content;
    struct wk_hub *hub;
    const struct wk_state *states;
    uint32_t state_count;
    int64_t progress_ns;
    enum stage stage;
    struct wk_get get;
    bool asked; /* A request is under way. */
    int64_t begun_ns, waiting_ns;
    int64_t allowance_ns; /* Extra time for a peer to make a snapshot as large as this learner's state. */
    uint64_t bytes;

    struct dl_wire_peers late; /* Those of wk_fetch_again. Count 0: the learner is still joining. */
    uint32_t late_tried, mismatches;

    struct dl_wire_peer peer;
    struct dl_expected_server server; /* The key that this peer shows. */
    unsigned spent;                   /* So much of RETRY_BUDGET is used up. */
    int64_t busy_ns, patience_ns;     /* How long its answers have been waited for, and how long a manifest may take. */
    uint64_t taken;                   /* Bytes of its state that have come from it. */
    bool broken;                      /* Something of this peer did not match its hash. */
    bool answered;                    /* Some peer's manifest was accepted. */
    uint8_t *head;                    /* The manifest while it comes in. */
    struct wk_manifest manifest;

    uint64_t state_bytes; /* All states and the tape entries. */
    uint64_t done;        /* So many of them came from this peer. */
    bool touched, complete;
    struct dl_wire_recovered report;
    uint8_t *tape;
    uint64_t tape_bytes;

    const struct diloco_state_stream *stream; /* NULL: the trainer does not stream its state. */
    enum wk_moments moments;
    struct wk_window window;
    uint32_t skipped;                     /* So many first parts are left as they are. */
    bool has_snapshot;                    /* Some of a snapshot was written, so that nothing may be skipped any more. */
    int64_t window_due_ns, stream_due_ns; /* By when the window must begin to arrive, and the last one. */

    struct wk_memory state;   /* One part of the state, for a trainer that copies it by itself. */
    struct wk_memory staging; /* One fragment. */
    uint64_t staged;
    uint32_t staged_fragment;
    uint64_t staged_version, staged_hash;
};

/* Continues the request that is under way, as wk_get_pump does. DL_EGONE: the peer is too slow. */
DL_MUST_CHECK enum dl_rc wk_fetch_pump(struct wk_fetch *fetch, struct dl_err *err);

/* Prepares to fetch the windows that the peer's manifest offers. */
void wk_fetch_windows_begin(struct wk_fetch *fetch);
/* DL_AGAIN: call again. DL_OK: the trainer has all windows. After an error, a call requests the same window again. */
DL_MUST_CHECK enum dl_rc wk_fetch_windows_turn(struct wk_fetch *fetch, struct dl_err *err);

#endif
