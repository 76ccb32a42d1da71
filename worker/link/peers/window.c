/* Divides the parts of an optimizer state into windows, and frames each window with a checksum (see window.h). */
#include "worker/link/peers/window.h"

#include <stdlib.h>

#include "common/hash/hash.h"
#include "common/le.h"
#include "common/mem.h"
#include "worker/link/peers/spare.h"

/* With AdamW a window is then about as large as one of the default 24 fragments. */
#define WINDOWS 32
#define LIMIT_MIN (UINT64_C(32) << 20)
#define LIMIT_MAX (UINT64_C(4) << 30)
#define ROOM_SHARE 4 /* The trainer needs memory to gather a window, too. */
#define HEADER_BYTES 64
#define ALIGN_BYTES 64
#define CUT_BYTES 4096 /* Parts are cut at multiples of this. */

static uint64_t divide_up(uint64_t value, uint64_t divisor)
{
    return (value + divisor - 1) / divisor;
}

static uint64_t padded(uint64_t bytes)
{
    return divide_up(bytes, ALIGN_BYTES) * ALIGN_BYTES;
}

uint64_t wk_window_limit(const struct diloco_state_stream *stream, const struct wk_state *states, uint32_t count,
                         uint64_t room)
{
    uint64_t total = 0;
    for (uint32_t i = 0; i < count; i++) {
        total += states[i].bytes;
    }
    uint64_t usual = stream->window_bytes != 0 ? stream->window_bytes : DL_MAX(total / WINDOWS, LIMIT_MIN);
    usual = DL_MIN(usual, LIMIT_MAX);
    return DL_MAX(DL_MIN(usual, room / ROOM_SHARE), divide_up(usual, WK_WINDOW_SHRINK_MAX));
}

/* Consecutive parts: as many whole groups as fit into one window, or one group that needs several. */
struct span {
    uint32_t first, end;
    uint64_t windows;
};

static struct span span_at(const struct wk_state *states, uint32_t count, uint32_t first, uint64_t limit)
{
    struct span span = {.first = first, .end = first, .windows = 1};
    uint64_t bytes = 0;
    for (uint32_t i = first; i < count; i++) {
        bytes += states[i].bytes;
        if (i + 1 < count && states[i + 1].group == states[i].group) {
            continue;
        }
        if (bytes > limit && span.end > first) {
            break;
        }
        span.end = i + 1;
        span.windows = wk_state_is_optional(&states[i]) ? 1 : divide_up(bytes, limit);
    }
    return span;
}

uint64_t wk_window_of_part(const struct wk_state *states, uint32_t count, uint64_t limit, uint32_t part)
{
    uint64_t index = 0;
    for (struct span span = span_at(states, count, 0, limit); span.end <= part && span.end < count;
         span = span_at(states, count, span.end, limit)) {
        index += span.windows;
    }
    return index;
}

static void list_ranges(struct wk_window *window, const struct wk_state *states, struct span span, uint64_t share)
{
    window->range_count = 0;
    window->size = HEADER_BYTES;
    for (uint32_t i = span.first; i < span.end; i++) {
        uint64_t stride = divide_up(divide_up(states[i].bytes, span.windows), CUT_BYTES) * CUT_BYTES;
        uint64_t offset = share * stride;
        if (offset < states[i].bytes) {
            uint64_t size = DL_MIN(stride, states[i].bytes - offset);
            window->ranges[window->range_count++] =
                (struct diloco_state_range){.state = i, .offset = offset, .size = size};
            window->size += padded(size);
        }
    }
}

enum dl_rc wk_window_plan(struct wk_window *window, const struct wk_state *states, uint32_t count, struct dl_err *err)
{
    struct span span = span_at(states, count, 0, window->limit);
    uint64_t share = window->index;
    while (share >= span.windows) {
        if (span.end == count) {
            return dl_err_set(err, DL_ENOTFOUND, "the state has no window %llu", (unsigned long long)window->index);
        }
        share -= span.windows;
        span = span_at(states, count, span.end, window->limit);
    }
    window->is_last = span.end == count && share + 1 == span.windows;
    window->ranges = window->ranges != NULL ? window->ranges : calloc(count, sizeof *window->ranges);
    if (window->ranges == NULL) {
        return dl_err_set(err, DL_ENOMEM, "no memory for a table of %u parts of the state", count);
    }
    list_ranges(window, states, span, share);
    if (window->size > window->capacity) {
        wk_spare_unmap(dl_take(window->bytes), window->capacity);
        window->capacity = 0;
        enum dl_rc rc = wk_spare_map(window->size, &window->bytes, err);
        if (rc != DL_OK) {
            return rc;
        }
        window->capacity = window->size;
    }
    uint8_t *at = window->bytes + HEADER_BYTES;
    for (uint32_t i = 0; i < window->range_count; i++) {
        window->ranges[i].bytes = at;
        at += padded(window->ranges[i].size);
    }
    return DL_OK;
}

void wk_window_release(struct wk_window *window)
{
    wk_spare_unmap(window->bytes, window->capacity);
    free(window->ranges);
    *window = (struct wk_window){0};
}

static uint64_t checksum(const struct wk_window *window)
{
    uint64_t seed = window->index;
    for (uint32_t i = 0; i < window->range_count; i++) {
        uint8_t position[20];
        dl_le_put(position, window->ranges[i].state, 4);
        dl_le_put(position + 4, window->ranges[i].offset, 8);
        dl_le_put(position + 12, window->ranges[i].size, 8);
        seed = dl_hash64(position, sizeof position, seed);
    }
    return dl_hash64(window->bytes + 8, window->size - 8, seed);
}

void wk_window_seal(struct wk_window *window, uint64_t step)
{
    dl_le_put(window->bytes + 8, step, 8);
    dl_le_put(window->bytes, checksum(window), 8);
}

bool wk_window_verify(const struct wk_window *window, uint64_t *step)
{
    *step = dl_le_get(window->bytes + 8, 8);
    return *step <= INT64_MAX / 2 && dl_le_get(window->bytes, 8) == checksum(window);
}
