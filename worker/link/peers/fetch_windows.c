/* The joiner's side of streaming (window.h): requests one window after the other, and gives each to the trainer. */
#include <inttypes.h>
#include <stdio.h>

#include "common/clock.h"
#include "common/mem.h"
#include "common/os/machine.h"
#include "worker/link/peers/fetch_internal.h"

static uint64_t limit_for(const struct wk_fetch *fetch, uint64_t room)
{
    return wk_window_limit(fetch->stream, fetch->states, fetch->manifest.state_count, room);
}

/* Any window can be requested, so this works with older peers too. */
static void skip_expendable_parts(struct wk_fetch *fetch)
{
    uint32_t count = fetch->manifest.state_count, first = (uint32_t)fetch->stream->expendable_parts;
    bool skips = fetch->moments == WK_MOMENTS_SKIP && !fetch->has_snapshot && first < count;
    fetch->skipped = skips ? first : 0;
    if (!skips) {
        return;
    }
    uint64_t bytes = 0;
    for (uint32_t i = first; i < count; i++) {
        bytes += fetch->states[i].bytes;
    }
    /* The first window may begin with skipped parts. A smaller one holds fewer of them. */
    fetch->window.limit = DL_MIN(fetch->window.limit, DL_MAX(bytes, limit_for(fetch, 0)));
    fetch->window.index = wk_window_of_part(fetch->states, count, fetch->window.limit, first);
}

void wk_fetch_windows_begin(struct wk_fetch *fetch)
{
    wk_window_release(&fetch->window);
    uint64_t offered = DL_MAX(fetch->manifest.window_limit, limit_for(fetch, 0));
    fetch->window.limit = DL_MIN(offered, limit_for(fetch, dl_machine_memory()));
    skip_expendable_parts(fetch);
    fetch->stream_due_ns = dl_now_ns() + WK_HTTP_STREAM_SECONDS * DL_NS_PER_SECOND;
    fetch->stage = STAGE_WINDOWS;
}

static uint8_t *place(void *context, uint64_t offset, uint64_t *room)
{
    struct wk_fetch *fetch = context;
    *room = fetch->window.size - offset;
    fetch->broken = fetch->get.answer.length != fetch->window.size;
    return fetch->broken ? NULL : fetch->window.bytes + offset;
}

static void progress(void *context, uint64_t offset, uint64_t bytes)
{
    struct wk_fetch *fetch = context;
    (void)offset;
    fetch->bytes += bytes;
    fetch->taken += bytes;
}

static enum dl_rc request(struct wk_fetch *fetch, struct dl_err *err)
{
    char path[64];
    snprintf(path, sizeof path, "/v1/state/%016" PRIx64 "/%" PRIu64, fetch->window.limit, fetch->window.index);
    enum dl_rc rc = wk_window_plan(&fetch->window, fetch->states, fetch->manifest.state_count, err);
    if (rc == DL_OK) {
        rc = wk_get_begin(&fetch->get, fetch->peer.serve, path, 0, 0, fetch->progress_ns, place, progress, fetch, err);
    }
    /* Before the first window nothing is lost by turning to another peer. */
    int64_t wait_ns = fetch->done == 0 ? DL_MIN(fetch->patience_ns, WK_WINDOW_WAIT_NS) : WK_WINDOW_WAIT_NS;
    fetch->window_due_ns = DL_MIN(dl_now_ns() + wait_ns, fetch->stream_due_ns);
    fetch->asked = rc == DL_OK;
    return rc;
}

static enum dl_rc receive(struct wk_fetch *fetch, struct dl_err *err)
{
    bool is_waiting = fetch->get.state == WK_GET_HEAD;
    if (is_waiting && dl_now_ns() >= fetch->window_due_ns) {
        return dl_err_set(err, DL_EGONE, "window %" PRIu64 " of its state did not come in time", fetch->window.index);
    }
    fetch->get.patience_ns = is_waiting ? INT64_MAX : fetch->progress_ns;
    return wk_fetch_pump(fetch, err);
}

enum dl_rc wk_fetch_windows_turn(struct wk_fetch *fetch, struct dl_err *err)
{
    struct wk_window *window = &fetch->window;
    enum dl_rc rc = fetch->asked ? DL_OK : request(fetch, err);
    rc = rc == DL_OK ? receive(fetch, err) : rc;
    if (fetch->broken || (rc == DL_OK && !wk_window_verify(window, &fetch->manifest.step))) {
        return dl_err_set(err, DL_ECORRUPT, "window %" PRIu64 " of its state is damaged, or has other groups",
                          window->index);
    }
    if (rc != DL_OK) {
        return rc;
    }
    fetch->asked = false;
    fetch->spent = 0;
    fetch->touched = true;
    uint32_t first = 0;
    while (first < window->range_count && window->ranges[first].state < fetch->skipped) {
        first++;
    }
    if (first < window->range_count &&
        fetch->stream->write(fetch->stream->context, window->ranges + first, window->range_count - first) != 0) {
        return dl_err_set(err, DL_EIO, "this trainer failed to write window %" PRIu64, window->index);
    }
    fetch->done += window->size;
    window->index++;
    return window->is_last ? DL_OK : DL_AGAIN;
}
