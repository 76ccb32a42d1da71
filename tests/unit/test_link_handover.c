/* Tests the learner's side of the handover: what it confirms, how long it asks again, and the moments' policy. */
#include "tests/unit/link_rig.h"
#include "worker/link/core/recover_handover.h"
#include "worker/link/peers/moments.h"

#define LIMIT_NS (1800 * SECOND)

static void drain(void)
{
    while (next_act(0) != WK_ACT_NONE) {
    }
}

static void greet(void)
{
    welcome(0, 1, 1);
    say(0);
}

static void reconnect(void)
{
    wk_link_on_disconnected(link_, now, 0, "cut");
    now += 20 * SECOND;
    connect(0);
}

static void start(void)
{
    begin(1);
    join(1);
    wk_handover_confirm(link_, (struct dl_handover){.holding = DL_HOLDING_SEEKING});
    reconnect();
    CU_ASSERT_EQUAL(act.message->as.hello.handover.holding, DL_HOLDING_SEEKING);
    greet();
    drain();
}

static enum wk_search search(enum dl_outlook outlook)
{
    wk_handover_ask(link_, now);
    CU_ASSERT_FATAL(sends(0, DL_WIRE_HEARTBEAT));
    CU_ASSERT(act.message->as.heartbeat.asks_peers == 1 && wk_handover_answer(link_) == NULL);
    in = (struct dl_wire_message){.type = DL_WIRE_PEERS, .as.peers.outlook = (uint8_t)outlook};
    say(0);
    now += SECOND;
    return wk_handover_conclude(link_, now, LIMIT_NS);
}

static void test_each_outlook_has_its_limit(void)
{
    static const struct {
        enum dl_outlook outlook;
        enum wk_search end;
        int seconds;
    } rows[] = {{DL_OUTLOOK_NOBODY, WK_SEARCH_NOBODY, 1},
                {DL_OUTLOOK_UNREACHABLE, WK_SEARCH_GIVEN_UP, 1},
                {DL_OUTLOOK_READY, WK_SEARCH_GIVEN_UP, 10},
                {DL_OUTLOOK_WAIT, WK_SEARCH_GIVEN_UP, 1800}};
    for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++) {
        start();
        for (int second = 1; second <= rows[i].seconds; second++) {
            CU_ASSERT_EQUAL(search(rows[i].outlook), second < rows[i].seconds ? WK_SEARCH_AGAIN : rows[i].end);
        }
        end();
    }
}

static void test_a_question_is_repeated_on_a_new_connection(void)
{
    start();
    wk_handover_ask(link_, now);
    CU_ASSERT(sends(0, DL_WIRE_HEARTBEAT));
    reconnect();
    greet();
    CU_ASSERT(sends(0, DL_WIRE_HEARTBEAT) && act.message->as.heartbeat.asks_peers == 1);
    drain();
    wk_handover_confirm(link_, (struct dl_handover){DL_HOLDING_HAS, DL_ORIGIN_SKIPPED, DL_ORIGIN_PEER});
    CU_ASSERT(sends(0, DL_WIRE_HEARTBEAT) && act.message->as.heartbeat.handover.moments == DL_ORIGIN_SKIPPED);
    end();
}

static void test_moments_are_skipped_above_128_mib(void)
{
    enum { PARTS = 129 };
    static struct wk_state states[PARTS + 1];
    for (uint32_t mib = PARTS - 2; mib <= PARTS; mib++) {
        for (uint32_t i = 0; i <= mib; i++) {
            states[i] = (struct wk_state){.bytes = i < mib ? 1u << 20 : 1024, .group = i};
        }
        const struct diloco_state_stream stream = {.expendable_parts = mib}, essential = {0};
        CU_ASSERT_EQUAL(wk_moments_policy(&stream, states, mib + 1, false),
                        mib < 128 ? WK_MOMENTS_COPY : WK_MOMENTS_SKIP);
        CU_ASSERT_EQUAL(wk_moments_policy(&stream, states, mib + 1, true), WK_MOMENTS_AWAIT);
        CU_ASSERT_EQUAL(wk_moments_policy(&essential, states, mib + 1, false), WK_MOMENTS_COPY);
        CU_ASSERT_EQUAL(wk_moments_policy(NULL, states, mib + 1, false), WK_MOMENTS_COPY);
    }
}

UNIT_MAIN("link_handover", {"each outlook has its limit", test_each_outlook_has_its_limit},
          {"a question is repeated on a new connection", test_a_question_is_repeated_on_a_new_connection},
          {"moments are skipped above 128 MiB", test_moments_are_skipped_above_128_mib})
