/* Tests the syncer's side of the handover: who counts as lacking the training state, who may be donor or keeper, and
 * what a joiner that asks again is told. */
#include "common/mem.h"
#include "common/status/status.h"
#include "syncer/artifacts/keeper.h"
#include "syncer/core/report/audit.h"
#include "tests/unit/core_rig.h"

#define SECOND INT64_C(1000000000)

enum { HOLDER, JOINER }; /* Both are members and learner ids. */

static uint32_t say_hello(struct rig *rig, int32_t learner, enum dl_holding holding, bool serves)
{
    struct dl_wire_hello hello = rig_hello_of(rig, learner, (uint64_t)learner + 100);
    uint32_t member;
    hello.handover.holding = (uint8_t)holding;
    snprintf(hello.serve, sizeof hello.serve, "%s", serves ? "127.0.0.1:7" : "");
    for (uint32_t p = 0; p < rig->spec->sync.fragments; p++) {
        hello.fragments[hello.fragment_count++] = (struct dl_wire_fragment){.fragment = p, .version = 1};
    }
    CU_ASSERT_EQUAL_FATAL(rig_hello(rig, &hello, &member), DL_OK);
    return member;
}

static struct rig *start(enum dl_holding holder, enum dl_holding joiner)
{
    struct rig *rig = rig_start(rig_spec());
    rig_seed(rig, 2);
    say_hello(rig, HOLDER, holder, true);
    say_hello(rig, JOINER, joiner, true);
    rig_step(rig, HOLDER);
    return rig;
}

static void beat(struct rig *rig, uint32_t member, struct dl_wire_heartbeat heartbeat)
{
    heartbeat.step = rig->members[member].step;
    sy_core_on_heard(rig->core, rig->now_ns, member);
    sy_core_on_heartbeat(rig->core, rig->now_ns, member, &heartbeat);
    rig_event(rig);
}

static struct dl_wire_peers ask(struct rig *rig, uint32_t member)
{
    beat(rig, member, (struct dl_wire_heartbeat){.handover.holding = DL_HOLDING_SEEKING, .asks_peers = 1});
    const struct sy_action *action = rig_action(rig, SY_ACT_PEERS, 0);
    CU_ASSERT_PTR_NOT_NULL_FATAL(action);
    return action->as.peers;
}

static struct sy_member_view view_of(const struct rig *rig, uint32_t member)
{
    struct sy_member_view view;
    CU_ASSERT_FATAL(sy_core_member(rig->core, member, &view));
    return view;
}

static bool names(const struct dl_wire_peers *peers, uint32_t learner)
{
    for (uint32_t i = 0; i < peers->count; i++) {
        if (peers->peers[i].learner == learner) {
            return true;
        }
    }
    return false;
}

static void test_every_pair_of_holdings(void)
{
    for (enum dl_holding other = DL_HOLDING_UNKNOWN; other <= DL_HOLDING_HAS; other++) {
        for (enum dl_holding own = DL_HOLDING_UNKNOWN; own <= DL_HOLDING_HAS; own++) {
            struct rig *rig = start(other, own);
            bool is_held = other == DL_HOLDING_HAS || other == DL_HOLDING_UNKNOWN;
            bool holds = own == DL_HOLDING_HAS || own == DL_HOLDING_UNKNOWN;
            CU_ASSERT_EQUAL(view_of(rig, JOINER).lacks_state,
                            own == DL_HOLDING_SEEKING || (own == DL_HOLDING_LACKS && is_held));
            bool donates = holds || (own == DL_HOLDING_LACKS && !is_held);
            struct dl_wire_hello hello = rig_hello_of(rig, 2, 102);
            uint32_t third;
            hello.recover = 1;
            CU_ASSERT_EQUAL_FATAL(rig_hello(rig, &hello, &third), DL_OK);
            CU_ASSERT_EQUAL(names(&rig_action(rig, SY_ACT_PEERS, 0)->as.peers, JOINER), donates);
            const struct dl_wire_peers again = ask(rig, third);
            CU_ASSERT_EQUAL(names(&again, JOINER), donates);
            rig_free(rig);
        }
    }
}

static void test_a_holder_is_awaited_through_a_pause_of_an_hour(void)
{
    for (uint8_t is_declared = 0; is_declared < 2; is_declared++) {
        struct rig *rig = start(DL_HOLDING_HAS, DL_HOLDING_SEEKING);
        CU_ASSERT(ask(rig, JOINER).outlook == DL_OUTLOOK_READY && !view_of(rig, HOLDER).is_paused);
        for (int i = 0; i < 360; i++) {
            rig_tick(rig, 10 * SECOND);
            beat(rig, HOLDER, (struct dl_wire_heartbeat){.handover.holding = DL_HOLDING_HAS, .is_paused = is_declared});
            const struct dl_wire_peers answer = ask(rig, JOINER);
            CU_ASSERT(answer.outlook == DL_OUTLOOK_WAIT && answer.count == !is_declared);
            CU_ASSERT(view_of(rig, HOLDER).is_paused && view_of(rig, JOINER).lacks_state);
        }
        rig_step(rig, HOLDER);
        CU_ASSERT(ask(rig, JOINER).outlook == DL_OUTLOOK_READY && !view_of(rig, HOLDER).is_paused);
        beat(rig, JOINER, (struct dl_wire_heartbeat){.handover.holding = DL_HOLDING_HAS});
        CU_ASSERT_FALSE(view_of(rig, JOINER).lacks_state);
        rig_free(rig);
    }
}

static void test_a_holder_that_has_gone_is_awaited_for_a_while(void)
{
    static const enum sy_leave ways[] = {SY_LEAVE_LOST, SY_LEAVE_PREEMPTED, SY_LEAVE_GOODBYE};
    for (size_t i = 0; i < DL_COUNT_OF(ways); i++) {
        struct rig *rig = start(DL_HOLDING_HAS, DL_HOLDING_SEEKING);
        sy_core_on_leave(rig->core, rig->now_ns, HOLDER, ways[i]);
        rig_event(rig);
        for (int seconds = 0; seconds <= 40; seconds += 10) {
            CU_ASSERT_EQUAL(ask(rig, JOINER).outlook, seconds < 30 ? DL_OUTLOOK_WAIT : DL_OUTLOOK_NOBODY);
            rig_tick(rig, 10 * SECOND);
        }
        rig_free(rig);
    }
}

static void test_nobody_waits_for_a_holder_that_is_replaced_remote_or_mute(void)
{
    struct rig *rig = start(DL_HOLDING_HAS, DL_HOLDING_SEEKING);
    sy_core_set_remote(rig->core, HOLDER, true);
    CU_ASSERT_EQUAL(ask(rig, JOINER).outlook, DL_OUTLOOK_NOBODY);
    sy_core_set_remote(rig->core, HOLDER, false);
    say_hello(rig, HOLDER, DL_HOLDING_HAS, false);
    CU_ASSERT_EQUAL(ask(rig, JOINER).outlook, DL_OUTLOOK_UNREACHABLE);
    sy_core_on_leave(rig->core, rig->now_ns, HOLDER, SY_LEAVE_LOST);
    struct dl_wire_hello hello = rig_hello_of(rig, HOLDER, 999);
    uint32_t member;
    hello.handover.holding = DL_HOLDING_SEEKING;
    CU_ASSERT_EQUAL_FATAL(rig_hello(rig, &hello, &member), DL_OK);
    CU_ASSERT_EQUAL(ask(rig, JOINER).outlook, DL_OUTLOOK_NOBODY);
    rig_free(rig);
}

static void test_after_a_failover_unknown_holders_may_return(void)
{
    struct rig *rig = rig_spec();
    struct dl_err err;
    const struct sy_core_config config = {.spec = rig->spec, .epoch = 7, .takeover.first_version = 10000};
    CU_ASSERT_EQUAL_FATAL(sy_core_new(&config, &rig->core, &err), DL_OK);
    uint32_t seeking = say_hello(rig, 1, DL_HOLDING_SEEKING, true), lacking = say_hello(rig, 2, DL_HOLDING_LACKS, true);
    for (int seconds = 0; seconds <= 30; seconds += 10) {
        CU_ASSERT_EQUAL(view_of(rig, lacking).lacks_state, seconds < 30);
        const struct dl_wire_peers answer = ask(rig, seeking);
        CU_ASSERT(seconds == 30 || (answer.outlook == DL_OUTLOOK_WAIT && answer.count == 0));
        beat(rig, lacking, (struct dl_wire_heartbeat){.handover.holding = DL_HOLDING_LACKS});
        rig_tick(rig, 10 * SECOND);
    }
    rig_free(rig);
}

static void test_a_learner_that_lacks_the_state_keeps_it_only_if_nobody_has_it(void)
{
    const struct sy_applicant holder = {.process = 10}, alone = {.learner = 1, .process = 11, .lacks_state = true};
    struct sy_applicant outranked = alone;
    outranked.is_outranked = true;
    struct sy_keeper keeper = {0};
    CU_ASSERT_EQUAL(sy_keeper_on_offer(&keeper, outranked, false, SECOND), SY_KEEPER_WAIT);
    CU_ASSERT_FALSE(sy_keeper_on_claim(&keeper, outranked, true, SECOND));
    CU_ASSERT_EQUAL(sy_keeper_on_offer(&keeper, alone, false, SECOND), SY_KEEPER_KEEP);
    CU_ASSERT_EQUAL(sy_keeper_on_offer(&keeper, outranked, true, SECOND), SY_KEEPER_WAIT); /* The holder is back. */
    CU_ASSERT_EQUAL(sy_keeper_on_offer(&keeper, holder, true, SECOND), SY_KEEPER_KEEP);
    CU_ASSERT(sy_keeper_on_claim(&keeper, holder, true, SECOND));
    CU_ASSERT_EQUAL(sy_keeper_on_offer(&keeper, alone, false, SECOND), SY_KEEPER_WAIT);
    sy_keeper_on_release(&keeper, holder.process, true);
    CU_ASSERT_EQUAL(sy_keeper_on_offer(&keeper, alone, false, 999 * SECOND), SY_KEEPER_LEAVE);
    CU_ASSERT_FALSE(sy_keeper_on_claim(&keeper, alone, true, 999 * SECOND));
}

static void test_the_audit_counts_each_start_once_across_a_restart(void)
{
    static struct sy_audit audit, restored;
    static const enum dl_origin starts[] = {DL_ORIGIN_PEER, DL_ORIGIN_STORED, DL_ORIGIN_SKIPPED, DL_ORIGIN_PEER};
    for (size_t i = 0; i < DL_COUNT_OF(starts); i++) {
        sy_audit_on_join(&audit, 0, i);
        CU_ASSERT(sy_audit_on_moments(&audit, 0, starts[i]) && !sy_audit_on_moments(&audit, 0, starts[i]));
    }
    CU_ASSERT(sy_audit_on_moments(&audit, 0, DL_ORIGIN_FRESH)); /* It discards what it has copied. */
    struct dl_err err;
    DL_AUTO_FREE char *saved = sy_audit_save(&audit);
    DL_AUTO_JSON cJSON *tree = NULL;
    CU_ASSERT_EQUAL_FATAL(dl_json_parse(saved, strlen(saved), &tree, &err), DL_OK);
    sy_audit_restore(&restored, tree);
    CU_ASSERT_FALSE(sy_audit_on_moments(&restored, 0, DL_ORIGIN_FRESH));
    struct dl_audit out;
    sy_audit_judge(&restored, &(struct sy_audit_job){0}, &(struct dl_coverage){0}, &out);
    CU_ASSERT(out.moments_copied == 1 && out.moments_stored == 1 && out.moments_fresh == 2);
    CU_ASSERT_PTR_NOT_NULL(strstr(out.summary, "; 2 starts with fresh optimizer moments; 3 rejoins"));
}

static void test_the_words_promise_only_what_came(void)
{
    for (enum dl_origin moments = DL_ORIGIN_NONE; moments <= DL_ORIGIN_SKIPPED; moments++) {
        for (enum dl_origin rest = DL_ORIGIN_NONE; rest <= DL_ORIGIN_FRESH; rest++) {
            char text[DL_HANDOVER_TEXT_MAX];
            dl_handover_text(moments, rest, 1023, text);
            bool is_empty = moments == DL_ORIGIN_NONE && rest == DL_ORIGIN_NONE;
            CU_ASSERT(strlen(text) < sizeof text - 1 && (text[0] == 0) == is_empty);
            CU_ASSERT_EQUAL(strstr(text, "took over the state of learner 1023") != NULL,
                            !is_empty && moments <= DL_ORIGIN_PEER && rest <= DL_ORIGIN_PEER);
            CU_ASSERT_EQUAL(strstr(text, "fresh optimizer") != NULL,
                            moments == DL_ORIGIN_FRESH || moments == DL_ORIGIN_SKIPPED);
            CU_ASSERT_EQUAL(strstr(text, "without the job's state=") != NULL, rest == DL_ORIGIN_FRESH);
        }
    }
}

static void test_one_shard_is_enough_to_show_a_lack(void)
{
    static const char *const rows[] = {"{\"job\":\"j\",\"phase\":\"Training\",\"learners\":[{\"uid\":\"u\"}]}",
                                       "{\"job\":\"j\",\"phase\":\"Training\",\"learners\":[{\"uid\":\"u\","
                                       "\"lacksState\":true,\"paused\":true}]}"};
    struct dl_job_status shards[2], all;
    struct dl_err err;
    dl_status_init(&all);
    for (size_t i = 0; i < 2; i++) {
        dl_status_init(&shards[i]);
        CU_ASSERT_EQUAL_FATAL(dl_status_parse(rows[i], strlen(rows[i]), &shards[i], &err), DL_OK);
    }
    for (size_t first = 0; first < 2; first++) {
        const struct dl_job_status *const both[] = {&shards[first], &shards[1 - first]};
        CU_ASSERT_EQUAL_FATAL(dl_status_combine(both, 2, &all, &err), DL_OK);
        CU_ASSERT(all.learner_count == 1 && all.learners[0].lacks_state && all.learners[0].is_paused);
    }
    dl_status_release(&shards[0]);
    dl_status_release(&shards[1]);
    dl_status_release(&all);
}

UNIT_MAIN("core_handover", {"every pair of holdings", test_every_pair_of_holdings},
          {"a holder is awaited through a pause of an hour", test_a_holder_is_awaited_through_a_pause_of_an_hour},
          {"a holder that has gone is awaited for a while", test_a_holder_that_has_gone_is_awaited_for_a_while},
          {"nobody waits for a holder that is replaced, remote or mute",
           test_nobody_waits_for_a_holder_that_is_replaced_remote_or_mute},
          {"after a failover unknown holders may return", test_after_a_failover_unknown_holders_may_return},
          {"a learner that lacks the state keeps it only if nobody has it",
           test_a_learner_that_lacks_the_state_keeps_it_only_if_nobody_has_it},
          {"the audit counts each start once across a restart", test_the_audit_counts_each_start_once_across_a_restart},
          {"the words promise only what came", test_the_words_promise_only_what_came},
          {"one shard is enough to show a lack", test_one_shard_is_enough_to_show_a_lack})
