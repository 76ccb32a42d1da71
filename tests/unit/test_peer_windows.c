/* Tests streamed joining: how a state is divided into windows, and their transfer from a donor that keeps training. */
#include "common/hash/rng.h"
#include "common/os/machine.h"
#include "tests/unit/peer_rig.h"
#include "worker/link/peers/serve_http.h"
#include "worker/link/peers/window.h"

enum { LIMIT = 64 << 10, PARTS_MAX = 12, WINDOWS = 11 };

static void check_windows(const struct wk_state *parts, uint32_t count, uint64_t limit)
{
    uint64_t covered[PARTS_MAX] = {0};
    struct wk_window window = {.limit = limit};
    struct dl_err err;
    for (; !window.is_last; window.index++) {
        CU_ASSERT_EQUAL_FATAL(wk_window_plan(&window, parts, count, &err), DL_OK);
        CU_ASSERT(window.size <= limit + 64 + UINT64_C(4096) * window.range_count);
        for (uint32_t i = 0; i < window.range_count; i++) {
            const struct diloco_state_range *range = &window.ranges[i];
            CU_ASSERT(range->offset == covered[range->state] && range->offset % 4096 == 0);
            CU_ASSERT((uint8_t *)range->bytes + range->size <= window.bytes + window.size);
            covered[range->state] += range->size;
        }
        for (uint32_t i = 1; i < count; i++) {
            bool are_moments = parts[i].group == parts[i - 1].group && parts[i].bytes == parts[i - 1].bytes;
            CU_ASSERT(!are_moments || covered[i] == covered[i - 1]);
        }
    }
    for (uint32_t i = 0; i < count; i++) {
        CU_ASSERT_EQUAL(covered[i], parts[i].bytes);
    }
    CU_ASSERT_EQUAL(wk_window_plan(&window, parts, count, &err), DL_ENOTFOUND);
    wk_window_release(&window);
}

static void test_windows_cover_the_state_once(void)
{
    struct dl_rng rng;
    dl_rng_init(&rng, 31, 0);
    for (int round = 0; round < 100; round++) {
        struct wk_state parts[PARTS_MAX] = {{.bytes = 1 + dl_rng_below(&rng, 100000)}};
        uint32_t count = 1 + (uint32_t)dl_rng_below(&rng, PARTS_MAX);
        for (uint32_t i = 1; i < count; i++) {
            parts[i].group = parts[i - 1].group + (dl_rng_below(&rng, 3) == 0 ? 1 : 0);
            parts[i].bytes = dl_rng_below(&rng, 2) == 0 ? parts[i - 1].bytes : 1 + dl_rng_below(&rng, 100000);
        }
        check_windows(parts, count, 5000 + dl_rng_below(&rng, 300000));
    }
}

static void test_the_limit_follows_state_and_memory(void)
{
    static const struct {
        uint64_t state_mib, room_mib, limit_mib;
    } rows[] = {{1, 9999, 32}, {3200, 9999, 100}, {3200, 200, 50}, {1, 0, 2}, {560000, 99999, 4096}};
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        const struct wk_state state = {.bytes = rows[i].state_mib << 20};
        uint64_t limit = wk_window_limit(&(struct diloco_state_stream){0}, &state, 1, rows[i].room_mib << 20);
        CU_ASSERT_EQUAL(limit, rows[i].limit_mib << 20);
    }
}

/* --- transfers --- */

static struct rig_peer donors[2];
static struct rig_peer *const both[] = {&donors[0], &donors[1]};
static struct rig_joiner joiner;
static struct diloco_state_stream streams[3];
static unsigned reads, failing_read;

static int read_ranges(void *context, const struct diloco_state_range *ranges, uint32_t count)
{
    const struct rig_model *model = context;
    for (uint32_t i = 0; i < count; i++) {
        memcpy(ranges[i].bytes, model->states[ranges[i].state] + ranges[i].offset, ranges[i].size);
    }
    return ++reads == failing_read ? -1 : 0;
}

static int write_ranges(void *context, const struct diloco_state_range *ranges, uint32_t count)
{
    struct rig_model *model = context;
    for (uint32_t i = 0; i < count; i++) {
        memcpy(model->states[ranges[i].state] + ranges[i].offset, ranges[i].bytes, ranges[i].size);
    }
    return 0;
}

static const struct diloco_state_stream *stream_for(struct rig_model *model, uint32_t slot)
{
    model->registered[RIG_STATES - 1].group = 1;
    streams[slot] = (struct diloco_state_stream){
        .context = model, .window_bytes = LIMIT, .read = read_ranges, .write = write_ranges};
    return &streams[slot];
}

static void use_stream(const struct diloco_state_stream *stream)
{
    wk_fetch_use_stream(joiner.fetch, stream, wk_moments_policy(stream, joiner.model.registered, RIG_STATES, false));
}

static void start(bool donors_stream, bool joiner_streams)
{
    reads = failing_read = 0;
    for (uint32_t i = 0; i < 2; i++) {
        rig_peer_start(&donors[i], i, 50, i + 1, DL_CODEC_NONE, NULL);
        donors[i].source.stream = donors_stream ? stream_for(&donors[i].model, i) : NULL;
        rig_peer_open(&donors[i]);
    }
    rig_joiner_start(&joiner, 50, DL_CODEC_NONE);
    use_stream(joiner_streams ? stream_for(&joiner.model, 2) : NULL);
}

static void boundaries(struct rig_joiner *unused)
{
    (void)unused;
    for (uint32_t i = 0; i < 2; i++) {
        if (wk_serve_wants_window(donors[i].serve)) {
            wk_serve_fill_window(donors[i].serve, 77);
        }
    }
}

/* Joins with `count` donors. The connection to the first one has `fault` in the third window. */
static void expect(uint32_t count, enum rig_fault fault, const struct rig_peer *source)
{
    struct rig_relay relay;
    rig_relay_start(&relay, &donors[0], fault, 5 * LIMIT / 2, NULL, 0);
    rig_join(&joiner, both, (const char *const[]){relay.address, donors[1].address}, count);
    rig_run(&joiner, both, count, boundaries);
    rig_relay_stop(&relay);
    CU_ASSERT_EQUAL(relay.happened, fault != RIG_PASS);
    rig_check(&joiner, source);
    CU_ASSERT_EQUAL(joiner.sent, RIG_FRAGMENTS);
    rig_joiner_release(&joiner);
    rig_peer_release(&donors[0]);
    rig_peer_release(&donors[1]);
}

/* Returns how many bytes of a part are the donor's. */
static uint64_t bytes_taken(uint32_t part)
{
    uint64_t count = 0;
    for (uint64_t i = 0; i < rig_state_bytes(part); i++) {
        count += joiner.model.states[part][i] == donors[0].model.states[part][i];
    }
    return count;
}

static void test_expendable_parts_are_skipped_if_they_take_long(void)
{
    for (uint32_t is_long = 0; is_long < 2; is_long++) {
        start(true, true);
        streams[2].expendable_parts = RIG_STATES - 1;
        streams[0].window_bytes = streams[2].window_bytes = is_long ? LIMIT : 4 * LIMIT;
        use_stream(&streams[2]);
        uint64_t before = bytes_taken(0);
        rig_join(&joiner, both, (const char *const[]){donors[0].address}, 1);
        rig_run(&joiner, both, 1, boundaries);
        CU_ASSERT(joiner.reported && joiner.sent == RIG_FRAGMENTS && (reads == 1) == is_long);
        CU_ASSERT_EQUAL(bytes_taken(0), is_long ? before : rig_state_bytes(0));
        CU_ASSERT_EQUAL(bytes_taken(RIG_STATES - 1), rig_state_bytes(RIG_STATES - 1));
        rig_joiner_release(&joiner);
        rig_peer_release(&donors[0]);
        rig_peer_release(&donors[1]);
    }
}

static void test_a_broken_window_is_read_again(void)
{
    start(true, true);
    expect(1, RIG_CUT, &donors[0]);
    CU_ASSERT_EQUAL(reads, WINDOWS + 1);
    CU_ASSERT_EQUAL(donors[0].filled, 0);
}

static void test_a_bad_donor_leaves_nothing_behind(void)
{
    start(true, true);
    expect(2, RIG_DIE, &donors[1]);
    start(true, true);
    expect(1, RIG_FLIP, NULL);
    start(true, true);
    failing_read = 2;
    expect(1, RIG_PASS, NULL);
    start(true, true);
    donors[0].model.registered[0].group = 7;
    expect(1, RIG_PASS, NULL);
    CU_ASSERT_PTR_NOT_NULL(strstr(joiner.log, "other groups"));
}

static void test_a_peer_that_does_not_stream_uses_a_snapshot(void)
{
    for (int side = 0; side < 2; side++) {
        start(side == 0, side == 1);
        expect(1, RIG_PASS, &donors[0]);
        CU_ASSERT(reads == 0 && donors[0].filled == 1);
    }
}

static void test_a_snapshot_that_does_not_fit_is_refused(void)
{
    rig_peer_start(&donors[0], 0, 50, 1, DL_CODEC_NONE, NULL);
    donors[0].model.registered[0].bytes = dl_machine_memory() / 10 * 9;
    struct wk_snapshot *snapshot = NULL;
    struct dl_err err;
    CU_ASSERT_EQUAL_FATAL(wk_snapshot_new(&donors[0].source, 1, &snapshot, &err), DL_ENOMEM);
    CU_ASSERT_PTR_NOT_NULL(strstr(err.text, "memory limit"));
    rig_peer_release(&donors[0]);
}

static void test_a_ticket_opens_windows_for_a_limited_time(void)
{
    char key[DL_TICKET_KEY_BYTES], ticket[DL_TICKET_BYTES], head[512];
    dl_ticket_key(RIG_TOKEN, "peer", 1, key);
    dl_ticket_make(key, 7, 1000, ticket);
    snprintf(head, sizeof head, "GET /v1/state/0000000000010000/12 HTTP/1.1\r\nAuthorization: Bearer %s\r\n\r\n",
             ticket);
    struct wk_http_request request;
    uint64_t last = 1000 + DL_TICKET_SECONDS + WK_HTTP_STREAM_SECONDS;
    CU_ASSERT_EQUAL(wk_http_request_parse(head, strlen(head), key, last, &request), 200);
    CU_ASSERT(request.is_window && request.id == LIMIT && request.window == 12);
    CU_ASSERT_EQUAL(wk_http_request_parse(head, strlen(head), key, last + 1, &request), 401);
}

UNIT_MAIN("peer_windows", {"windows cover the state once", test_windows_cover_the_state_once},
          {"the limit follows state and memory", test_the_limit_follows_state_and_memory},
          {"expendable parts are skipped if they take long", test_expendable_parts_are_skipped_if_they_take_long},
          {"a broken window is read again", test_a_broken_window_is_read_again},
          {"a bad donor leaves nothing behind", test_a_bad_donor_leaves_nothing_behind},
          {"a peer that does not stream uses a snapshot", test_a_peer_that_does_not_stream_uses_a_snapshot},
          {"a snapshot that does not fit is refused", test_a_snapshot_that_does_not_fit_is_refused},
          {"a ticket opens windows for a limited time", test_a_ticket_opens_windows_for_a_limited_time})
