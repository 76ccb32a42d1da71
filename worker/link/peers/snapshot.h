/* wk_snapshot: a learner's state as of one boundary, for others to fetch: base copies of the fragments, registered
 * optimiser state, the learner's own tape entries that the syncer may not have yet.
 *
 * Memory (spare.h): the registered state and one encoded model; released when nobody fetches any more. The model is
 * omitted, and left to the syncer, if it does not fit, has buffers, or the trainer streams its state. Thread rule: made
 * and sealed by the serving thread; filled by the trainer's, to which it is lent meanwhile. */
#ifndef DL_WORKER_LINK_PEERS_SNAPSHOT_H
#define DL_WORKER_LINK_PEERS_SNAPSHOT_H

#include "worker/link/core/store.h"
#include "worker/link/peers/manifest.h"

/* Bytes a second at which a snapshot is made where no core is idle: who waits for one waits that much longer. */
#define WK_PREPARE_RATE (64u << 20)
/* Bytes a second at which states travel at least: slower ones are given up, on either side. */
#define WK_STATE_RATE_MIN (UINT64_C(64) << 10)

struct wk_state { /* What diloco_register_state declared. */
    char name[WK_STATE_NAME_MAX];
    void *data; /* The caller's; NULL: it copies the state by itself (wk_store_state). */
    uint64_t bytes;
    uint32_t group; /* As in struct diloco_state_stream. */
};

/* Whether this part, if it is the last one, may be missing on either side of a transfer. */
bool wk_state_is_optional(const struct wk_state *state);

struct wk_snapshot {
    struct wk_manifest manifest;
    bool has_fragments;
    uint8_t *data; /* All but the tape, and omitted fragments. */
    uint64_t data_bytes;
    uint8_t *tape; /* manifest.tape_bytes; NULL: none. */
    uint8_t *head; /* The encoded manifest. */
    size_t head_bytes;
};

/* Says whose state it is and how it is laid out. Borrowed for as long as snapshots are made. */
struct wk_snapshot_source {
    const struct dl_layout *layout;
    struct wk_store *store;
    enum dl_codec codec;
    const struct wk_state *states;
    uint32_t state_count;
    const struct diloco_state_stream *stream; /* NULL: the trainer does not stream its state. */
    uint32_t learner;
    uint64_t nonce;
    const char *uid;
};

DL_MUST_CHECK enum dl_rc wk_snapshot_new(const struct wk_snapshot_source *source, uint64_t id, struct wk_snapshot **out,
                                         struct dl_err *err);
void wk_snapshot_free(struct wk_snapshot *snapshot); /* NULL is fine. */
/* Encodes the manifest that offers windows in place of a snapshot. The caller frees `*out`. */
DL_MUST_CHECK enum dl_rc wk_snapshot_describe_stream(const struct wk_snapshot_source *source, uint64_t window_limit,
                                                     uint8_t **out, size_t *size, struct dl_err *err);
/* How much longer than usual it may take to make one of so many bytes. */
int64_t wk_snapshot_allowance_ns(uint64_t bytes);

/* Trainer's thread, at a boundary after step `step`: one pass over base copies and state. `offers`: one a fragment.
 * `tape`: `tape_bytes` bytes, taken over (NULL: none). False: the trainer could not copy its state. */
bool wk_snapshot_fill(struct wk_snapshot *snapshot, const struct wk_snapshot_source *source,
                      const struct wk_offer *offers, uint64_t step, uint8_t *tape, uint64_t tape_bytes);
/* Hashes everything and encodes the manifest. */
DL_MUST_CHECK enum dl_rc wk_snapshot_seal(struct wk_snapshot *snapshot, struct dl_err *err);

#endif
