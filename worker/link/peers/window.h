/* wk_window: one installment of an optimizer state that is streamed to a joiner.
 *
 * A snapshot of the whole state would double its memory and stop training while it is copied. Instead the donor copies
 * one window at a step boundary, and the next one once that was sent. Windows thus come from different steps. Parts
 * that must agree, such as the two moments of one parameter, form a group. A group lies within one window, or, if it
 * is too large, each of its windows has the same share of all its parts:
 *
 *     window 0: a.m a.v b.m b.v       window 1: first halves of c.m and c.v       window 2: their second halves
 *
 * Both sides compute the ranges from the parts and the size limit. On the wire, little-endian:
 *
 *     0 checksum u64   8 the donor's step u64   64 the ranges, each padded to 64 bytes
 *
 * The checksum is XXH3-64 of all that follows it, seeded with a hash of the ranges' positions. One thread at a time. */
#ifndef DL_WORKER_LINK_PEERS_WINDOW_H
#define DL_WORKER_LINK_PEERS_WINDOW_H

#include "worker/link/peers/snapshot.h"

#define WK_WINDOW_SHRINK_MAX 16 /* A process that is short of memory may use windows so many times smaller. */
/* How long a request waits for its window. The donor may be evaluating or saving, and has no boundary meanwhile. */
#define WK_WINDOW_WAIT_NS (120 * INT64_C(1000000000))

struct wk_window { /* Zeroed: empty. */
    uint64_t limit, index;
    bool is_last;
    struct diloco_state_range *ranges;
    uint32_t range_count;
    uint8_t *bytes; /* As on the wire. */
    uint64_t size, capacity;
};

/* The size limit of the windows of these parts, for a process that may allocate `room` more bytes. */
uint64_t wk_window_limit(const struct diloco_state_stream *stream, const struct wk_state *states, uint32_t count,
                         uint64_t room);

/* Makes `window` number `window->index` for `window->limit`, with memory for it. Always pass the same parts.
 * DL_ENOTFOUND: there are fewer windows. DL_ENOMEM. */
DL_MUST_CHECK enum dl_rc wk_window_plan(struct wk_window *window, const struct wk_state *states, uint32_t count,
                                        struct dl_err *err);
/* The number of the first window that holds some of `part` or of a later one. */
uint64_t wk_window_of_part(const struct wk_state *states, uint32_t count, uint64_t limit, uint32_t part);
void wk_window_release(struct wk_window *window);

/* Writes the header, once the ranges are filled. */
void wk_window_seal(struct wk_window *window, uint64_t step);
/* Whether the bytes are intact and hold the planned ranges. */
bool wk_window_verify(const struct wk_window *window, uint64_t *step);

#endif
