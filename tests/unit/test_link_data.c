/* Tests how the learner's link core takes the job's data in leases, and goes on without one. */
#include "common/wire/parts.h"
#include "tests/unit/link_rig.h"
#include "worker/link/core/bookmarks.h"
#include "worker/link/core/lease.h"

/* --- the job's data ---------------------------------------------------------------------------------------------- */

static void lease(uint64_t number, uint64_t first, uint32_t count, bool revoked)
{
    make_lease(&in, number, first, count);
    in.as.lease.revoked = revoked;
    say(0);
}

static void expect_request(uint64_t last, uint8_t want)
{
    CU_ASSERT_TRUE_FATAL(sends(0, DL_WIRE_LEASE_REQUEST));
    CU_ASSERT_EQUAL(act.message->as.lease_request.last, last);
    CU_ASSERT_EQUAL(act.message->as.lease_request.want, want);
    CU_ASSERT_EQUAL(act.message->as.lease_request.batch, batch);
}

static struct wk_range take(uint64_t count)
{
    struct wk_range range;
    wk_link_data(link_, count, &range);
    check();
    return range;
}

/* Whatever goes before it. */
static void expect_push_of(uint64_t number, uint64_t cursor)
{
    while (next_act(0) == WK_ACT_SEND && act.message->type != DL_WIRE_PUSH) {
    }
    CU_ASSERT_EQUAL_FATAL(act.type, WK_ACT_SEND);
    CU_ASSERT_EQUAL(act.message->as.push.facts.lease, number);
    CU_ASSERT_EQUAL(act.message->as.push.facts.cursor, cursor);
}

/* Connected, joined, META out, and the first lease (1: positions 1000 to 1015) here. */
static void join_for_data(uint32_t shards)
{
    batch = 4;
    begin(shards);
    for (uint32_t s = 0; s < shards; s++) {
        connect(s);
        welcome(s, shards, 1);
        say(s);
    }
    expect_request(0, 1);
    for (uint32_t p = 0; p < FRAGMENTS; p++) {
        update(p % shards, p, 1, 0);
        CU_ASSERT_EQUAL(boundary(), WK_STEP_WAIT);
    }
    CU_ASSERT_EQUAL(next_step(), WK_STEP_WAIT); /* Joined, and waits for its first lease. */
    CU_ASSERT_EQUAL(step_.until_ns, now + WK_LEASE_WAIT_MS * MS);
    lease(1, 1000, 16, false);
    CU_ASSERT_EQUAL(boundary(), WK_STEP_GO);
    for (uint32_t s = 0; s < shards; s++) {
        CU_ASSERT_TRUE(shards == 1 || sends(s, DL_WIRE_HEARTBEAT)); /* With what it has heard of the other shards. */
        CU_ASSERT_TRUE(sends(s, DL_WIRE_META));
        CU_ASSERT_EQUAL(next_act(s), WK_ACT_NONE);
    }
}

static void end_data(void)
{
    end();
    batch = 0;
}

/* In order, across leases, asked for in time; a push says how far its snapshot has come, and no further. */
static void test_data_is_taken_in_order(void)
{
    join_for_data(1);
    struct wk_range range = take(4);
    CU_ASSERT(range.lease == 1 && range.first == 1000 && range.count == 4);
    CU_ASSERT_EQUAL(next_act(0), WK_ACT_NONE);
    train();
    range = take(4);
    CU_ASSERT_EQUAL(range.first, 1004);
    pull(0, 2, 1, 8);
    CU_ASSERT_EQUAL(boundary(), WK_STEP_GO); /* Not yet trained on: the last boundary counts. */
    expect_request(1, 1);                    /* Half is used. */
    expect_push_of(1, 4);
    train();
    lease(2, 5000, 16, false);
    lease(2, 5000, 16, false); /* A repeat. */
    take(6);
    range = take(10);
    CU_ASSERT(range.first == 1014 && range.count == 2); /* Fewer, where a lease ends ... */
    range = take(8);
    CU_ASSERT(range.lease == 2 && range.first == 5000 && range.count == 8); /* ... and the rest from the next. */
    train();
    struct wk_data_view view;
    wk_link_data_view(link_, &view);
    CU_ASSERT(view.leases == 2 && view.sequences == 24 && view.unleased == 0);
    end_data();
}

/* A loader takes positions ahead of the steps that train on them: a push says what was trained on, across leases. */
static void test_data_taken_ahead_counts_when_it_is_trained_on(void)
{
    join_for_data(1);
    lease(2, 5000, 16, false);
    take(16);
    take(8);
    CU_ASSERT_EQUAL(wk_link_trained(link_, 25), 24); /* More than was taken: refused. */
    CU_ASSERT_EQUAL(wk_link_trained(link_, 3), 24);
    CU_ASSERT_EQUAL(wk_link_trained(link_, 1), 21);
    train();
    pull(0, 0, 1, 8);
    boundary();
    expect_push_of(1, 4);
    train(); /* A step that names no data counts none. */
    wk_link_trained(link_, 14);
    train();
    pull(0, 0, 1, 9);
    boundary();
    expect_push_of(2, 2);
    CU_ASSERT_EQUAL(wk_link_trained(link_, 0), 6);
    end_data();
}

/* The queue of what was taken ahead is short. Where stretches have become one, a push never says too much. */
static void test_data_taken_far_ahead_is_never_counted_early(void)
{
    join_for_data(1);
    uint64_t taken = take(16).count;
    for (uint64_t number = 2; number <= 3 * WK_TAKEN_MAX; number++) {
        lease(number, 1000 * number, 16, false);
        taken += take(16).count;
    }
    for (uint64_t trained = 4; trained <= taken; trained += 4) {
        wk_link_trained(link_, 4);
        train();
        pull(0, 0, 1, 8 + trained);
        boundary();
        while (next_act(0) == WK_ACT_SEND && act.message->type != DL_WIRE_PUSH) {
        }
        const struct dl_push_facts *facts = &act.message->as.push.facts;
        uint64_t told = facts->lease == 0 ? 0 : (facts->lease - 1) * 16 + facts->cursor;
        CU_ASSERT_FATAL(told <= trained);
        CU_ASSERT_FATAL(told == trained || trained <= taken - 16 * WK_TAKEN_MAX);
    }
    CU_ASSERT_EQUAL(wk_link_trained(link_, 0), 0);
    end_data();
}

static void test_data_without_a_lease(void)
{
    join_for_data(1);
    take(16);
    train();
    wk_link_on_disconnected(link_, now, 0, "cable");
    struct wk_range first = take(4), second = take(4);
    CU_ASSERT(first.lease == 0 && first.first >= WK_UNLEASED_FIRST && first.count == 4);
    CU_ASSERT(second.lease == 0 && second.first == first.first + 4);
    train();
    now += 11 * SECOND;
    connect(0);
    welcome(0, 1, 1);
    say(0);
    expect_request(1, 1);
    pull(0, 0, 1, 8);
    boundary();
    expect_push_of(1, 16); /* All that was leased. */
    lease(9, 40, 8, false);
    struct wk_range range = take(4);
    CU_ASSERT(range.lease == 9 && range.first == 40);
    struct wk_data_view view;
    wk_link_data_view(link_, &view);
    CU_ASSERT_EQUAL(view.unleased, 8);
    end_data();
}

static void test_the_first_lease_is_not_waited_for_long(void)
{
    batch = 4;
    begin(1);
    connect(0);
    welcome(0, 1, 1);
    say(0);
    for (uint32_t p = 0; p < FRAGMENTS; p++) {
        update(0, p, 1, 0);
    }
    CU_ASSERT_EQUAL(boundary(), WK_STEP_WAIT);
    now += WK_LEASE_WAIT_MS * MS;
    CU_ASSERT_EQUAL(boundary(), WK_STEP_GO);
    CU_ASSERT_EQUAL(take(4).lease, 0);
    /* Nor is an answer: it is asked for again. */
    expect_request(0, 1);
    while (next_act(0) == WK_ACT_SEND) {
    }
    now += WK_LEASE_RETRY_MS * MS;
    CU_ASSERT(wk_link_deadline(link_) <= now);
    expect_request(0, 1);
    end_data();
}

/* Gone for too long: its data is others' by now. What it trained and has not pushed is dropped, everywhere. */
static void test_lost_leases_drop_what_was_trained(void)
{
    join_for_data(2);
    take(8);
    train();
    pull(1, 1, 1, 8);
    boundary();
    CU_ASSERT_EQUAL(snapshots, 1);
    lease(1, 0, 0, true);
    for (uint32_t s = 0; s < 2; s++) {
        CU_ASSERT_EQUAL(next_act(s), WK_ACT_CLOSE);
    }
    CU_ASSERT_EQUAL(take(4).lease, 0); /* Also what is left of the lease is not its any more. */
    train();
    now += SECOND;
    for (uint32_t s = 0; s < 2; s++) {
        connect(s);
        const struct dl_wire_hello *hello = &act.message->as.hello;
        CU_ASSERT_EQUAL(hello->fragments[0].version, 0);
        CU_ASSERT_EQUAL(hello->fragments[1].version, 0);
        welcome(s, 2, 1);
        say(s);
    }
    expect_request(0, 1);
    lease(7, 300, 16, false);
    CU_ASSERT_EQUAL(take(4).lease, 0); /* What is trained before the global state is here is lost with it. */
    for (uint32_t p = 0; p < FRAGMENTS; p++) {
        announce(p % 2, p, 1, 0);
        CU_ASSERT_EQUAL_FATAL(deliver(p % 2, p), WK_PLACE_STORE);
        CU_ASSERT_EQUAL_FATAL(next_step(), WK_STEP_APPLY);
        CU_ASSERT_EQUAL(step_.alpha, 0.0f);
        CU_ASSERT_FALSE(step_.rebase);
        wk_link_on_applied(link_, p);
        CU_ASSERT_EQUAL(state_of(p).steps, 0);
    }
    boundary();
    CU_ASSERT_EQUAL(take(4).lease, 7);
    train();
    pull(0, 2, 1, 11);
    boundary();
    expect_push_of(7, 4);
    /* A verdict says the same as a message. */
    make_result(&in, 2, 11, DL_VERDICT_LEASE_LOST);
    say(0);
    CU_ASSERT_EQUAL(next_act(1), WK_ACT_CLOSE);
    struct wk_data_view view;
    wk_link_data_view(link_, &view);
    CU_ASSERT_EQUAL(view.revoked, 2);
    end_data();
}

static void recall(uint64_t number, uint32_t keep)
{
    make_lease(&in, number, 0, 0);
    in.as.lease.keep = keep;
    say(0);
}

static void expect_offer(uint64_t number, uint32_t kept)
{
    CU_ASSERT_TRUE_FATAL(sends(0, DL_WIRE_LEASE_REQUEST));
    CU_ASSERT_EQUAL(act.message->as.lease_request.offered_lease, number);
    CU_ASSERT_EQUAL(act.message->as.lease_request.kept, kept);
}

/* The syncer has not heard of the 7 positions that were taken. */
static void test_only_untaken_positions_are_offered(void)
{
    for (int is_accepted = 0; is_accepted < 2; is_accepted++) {
        int64_t until_ns;
        join_for_data(1);
        wk_link_pace_data(link_, 0);
        lease(2, 5000, 16, false);
        take(7);
        recall(1, 4);
        expect_offer(1, 11);
        recall(2, 4);
        lease(1, 1000, 16, false); /* A repeat is no answer. */
        CU_ASSERT_EQUAL(take(16).count, 4);
        CU_ASSERT(wk_link_awaits_data(link_, now, 4, &until_ns));
        CU_ASSERT_EQUAL(take(4).lease, 0); /* A push from lease 2 would count the offered positions. */
        is_accepted ? lease(1, 1000, 11, false) : recall(1, UINT32_MAX);
        expect_offer(2, 4);
        CU_ASSERT_FALSE(wk_link_awaits_data(link_, now, 4, &until_ns));
        CU_ASSERT_EQUAL(take(4).first, is_accepted ? 5000 : 1011);
        end_data();
    }
}

static void test_a_rest_lasts_until_data_is_used_again(void)
{
    for (int is_taken = 0; is_taken < 2; is_taken++) {
        join_for_data(1);
        wk_link_pace_data(link_, 0);
        take(4);
        wk_lease_boundary(link_);
        take(8);
        wk_link_rest(link_);
        expect_request(1, 0);
        CU_ASSERT(act.message->as.lease_request.rest_lease == 1 && act.message->as.lease_request.rest_cursor == 4);
        wk_link_rest(link_);
        CU_ASSERT_FALSE(wk_link_asks_for_data(link_));
        is_taken ? take(1).count : wk_link_trained(link_, 4);
        expect_request(1, 1);
        CU_ASSERT_EQUAL(act.message->as.lease_request.rest_lease, 0);
        end_data();
    }
}

static void test_leases_that_nobody_asked_for(void)
{
    begin(1);
    join(1);
    lease(1, 0, 4, false);
    CU_ASSERT_EQUAL(next_act(0), WK_ACT_CLOSE);
    end();
    join_for_data(2);
    make_lease(&in, 2, 0, 4);
    say(1);
    CU_ASSERT_EQUAL(next_act(1), WK_ACT_CLOSE);
    /* More than there is room for: those that were not taken are told again later. */
    for (uint64_t n = 2; n < 2 + 2 * WK_LEASES_MAX; n++) {
        lease(n, 100 * n, 4, false);
    }
    struct wk_data_view view;
    wk_link_data_view(link_, &view);
    CU_ASSERT_EQUAL(view.leases, WK_LEASES_MAX);
    end_data();
}

/* --- bookmarks --------------------------------------------------------------------------------------------------- */

static char long_state[DL_WIRE_RECORD_MAX + 1];

static void reconnect(void)
{
    wk_link_on_disconnected(link_, now, 0, "cable");
    now += 60000 * WK_NS_PER_MS;
    connect(0);
    welcome(0, 1, 1);
    say(0);
}

/* Returns NULL if everything else has gone out without one. */
static const struct dl_wire_bookmark *next_bookmark(void)
{
    while (next_act(0) == WK_ACT_SEND) {
        if (act.message->type == DL_WIRE_BOOKMARK) {
            return &act.message->as.bookmark;
        }
    }
    return NULL;
}

static bool sends_part(uint64_t position, uint32_t size, uint32_t offset)
{
    const struct dl_wire_bookmark *sent = next_bookmark();
    return sent != NULL && sent->key == 7 && sent->position == position && sent->part.size == size &&
           sent->part.offset == offset;
}

static size_t answer_with(uint64_t position, const char *state, size_t offset)
{
    in = (struct dl_wire_message){.type = DL_WIRE_BOOKMARK, .as.bookmark = {.key = 7, .position = position}};
    offset = dl_parts_split(state, strlen(state), offset, &in.as.bookmark.part);
    say(0);
    return offset;
}

static void test_bookmarks_outlast_a_cut_and_have_a_limit(void)
{
    memset(long_state, 'x', DL_WIRE_RECORD_MAX);
    join_for_data(1);
    reconnect();
    CU_ASSERT(wk_bookmarks_keep(link_, 7, 0, long_state) && sends_part(0, DL_WIRE_RECORD_MAX, 0));
    reconnect();
    CU_ASSERT(sends_part(0, DL_WIRE_RECORD_MAX, 0) && sends_part(0, DL_WIRE_RECORD_MAX, DL_WIRE_RECORD_PART_MAX - 1));
    for (uint64_t position = 1; position <= 100; position++) {
        CU_ASSERT(wk_bookmarks_keep(link_, 7, position, long_state));
    }
    CU_ASSERT(sends_part(101 - WK_BOOKMARKS_BYTES_MAX / DL_WIRE_RECORD_MAX, DL_WIRE_RECORD_MAX, 0));
    end();
}

static void test_bookmarks_do_not_starve_a_push(void)
{
    memset(long_state, 'x', DL_WIRE_RECORD_MAX);
    join_for_data(1);
    reconnect();
    CU_ASSERT_PTR_NULL(next_bookmark());
    CU_ASSERT(wk_bookmarks_keep(link_, 7, 0, long_state));
    take(4);
    train();
    pull(0, 2, 1, 8);
    CU_ASSERT_EQUAL(boundary(), WK_STEP_GO);
    unsigned parts = 0;
    while (next_act(0) == WK_ACT_SEND && act.message->type != DL_WIRE_PUSH) {
        parts += act.message->type == DL_WIRE_BOOKMARK;
    }
    CU_ASSERT_EQUAL(act.type, WK_ACT_SEND);
    CU_ASSERT_EQUAL(parts, 2); /* One before the tape that the push depends on, and one after it. */
    end_data();
}

static void test_a_request_for_a_bookmark_gets_its_own_answer(void)
{
    memset(long_state, 'x', DL_WIRE_RECORD_MAX);
    join_for_data(1);
    reconnect();
    wk_bookmarks_ask(link_, 7, 40);
    CU_ASSERT(sends_part(40, 0, 0));
    wk_bookmarks_ask(link_, 7, 50);
    CU_ASSERT(sends_part(50, 0, 0));
    answer_with(40, "too late", 0);
    answer_with(50, long_state, 0);
    CU_ASSERT_PTR_NULL(wk_bookmarks_answer(link_));
    reconnect();
    CU_ASSERT(sends_part(50, 0, 0));
    for (size_t offset = 0; offset < DL_WIRE_RECORD_MAX;) {
        offset = answer_with(50, long_state, offset);
    }
    CU_ASSERT(wk_bookmarks_answer(link_) != NULL && strcmp(wk_bookmarks_answer(link_), long_state) == 0);
    wk_bookmarks_ask(link_, 7, 0);
    CU_ASSERT(sends_part(0, 0, 0));
    answer_with(0, "", 0);
    CU_ASSERT(wk_bookmarks_answer(link_) != NULL && wk_bookmarks_answer(link_)[0] == 0);
    end();
}

UNIT_MAIN("link: data", {"data is taken in order", test_data_is_taken_in_order},
          {"data taken ahead", test_data_taken_ahead_counts_when_it_is_trained_on},
          {"data taken far ahead", test_data_taken_far_ahead_is_never_counted_early},
          {"data without a lease", test_data_without_a_lease},
          {"the first lease", test_the_first_lease_is_not_waited_for_long},
          {"lost leases", test_lost_leases_drop_what_was_trained},
          {"leases nobody asked for", test_leases_that_nobody_asked_for},
          {"unsent bookmarks", test_bookmarks_outlast_a_cut_and_have_a_limit},
          {"bookmarks and pushes", test_bookmarks_do_not_starve_a_push},
          {"a request for a bookmark", test_a_request_for_a_bookmark_gets_its_own_answer},
          {"a rest", test_a_rest_lasts_until_data_is_used_again},
          {"only untaken positions are offered", test_only_untaken_positions_are_offered})
