/* Tests a joiner's link while a syncer holds its fragments back, or lets it wait. */
#include "tests/unit/link_rig.h"
#include "worker/link/core/recover.h"

static void connect_with_a_peer(void)
{
    connect(0);
    welcome(0, 1, 1);
    say(0);
    make_message(&in, DL_WIRE_PEERS);
    in.as.peers = (struct dl_wire_peers){.count = 1, .peers = {{.nonce = 7, .uid = "pod-0", .serve = "peer:1"}}};
    say(0);
}

/* Returns the fragments of all HELDs that are due, as bits. */
static uint32_t take_helds(void)
{
    uint32_t told = 0;
    while (next_act(0) == WK_ACT_SEND) {
        told |= act.message->type == DL_WIRE_HELD ? 1u << act.message->as.held.fragment : 0;
    }
    return told;
}

static void test_after_a_reconnect_it_releases_the_fragments_that_it_lacks(void)
{
    const uint32_t all = (1u << FRAGMENTS) - 1;
    struct wk_offer offers[FRAGMENTS];
    struct dl_wire_peer peer;
    recovers = true;
    begin(1);
    connect_with_a_peer();
    CU_ASSERT_FATAL(boundary() == WK_STEP_FETCH && wk_link_next_peer(link_, &peer) && boundary() == WK_STEP_FETCH);
    for (uint32_t p = 0; p < FRAGMENTS; p++) {
        offers[p] = (struct wk_offer){.version = 1, .content_hash = 77};
    }
    wk_link_on_offers(link_, offers);
    wk_link_tell_offers(link_);
    CU_ASSERT_EQUAL(take_helds(), all);
    make_message(&in, DL_WIRE_HELD);
    in.as.held = (struct dl_wire_held){.fragment = 0, .version = 1, .content_hash = 77};
    say(0);
    CU_ASSERT_FATAL(wk_link_adopt(link_, 0));
    wk_link_on_applied(link_, 0);

    wk_link_on_disconnected(link_, now, 0, "reset");
    now += 10 * SECOND;
    connect_with_a_peer();
    CU_ASSERT_EQUAL(take_helds(), all & ~1u);
    wk_link_on_recovered(link_, NULL);
    CU_ASSERT_EQUAL(take_helds(), all & ~1u);
    end();
}

static void test_waiting_with_abandoned_code_does_not_use_up_the_join_timeout(void)
{
    for (int is_code = 0; is_code < 2; is_code++) {
        struct wk_link_view view;
        begin(1);
        connect(0);
        make_message(&in, DL_WIRE_REFUSE);
        in.as.refuse = (struct dl_wire_refuse){.code = DL_REFUSE_BUSY};
        snprintf(in.as.refuse.fields, sizeof in.as.refuse.fields, "%s", is_code ? DL_REFUSED_CODE : "reason=data");
        now += SECOND;
        say(0);
        wk_link_view(link_, &view);
        CU_ASSERT_EQUAL(view.progress_ns == now, is_code);
        end();
    }
}

UNIT_MAIN("link: recover", {"a reconnect", test_after_a_reconnect_it_releases_the_fragments_that_it_lacks},
          {"abandoned code", test_waiting_with_abandoned_code_does_not_use_up_the_join_timeout})
