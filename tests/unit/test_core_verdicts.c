/* Tests which verdict the syncer's core gives to each push, and why; among them the bound on a push's length against
 * the others'. */
#include "common/mem.h"
#include "syncer/merge/median.h"
#include "tests/unit/core_rig.h"

/* Each verdict of an announcement, by what is wrong with it. */
static void test_verdicts(void)
{
    struct rig *rig = rig_spec();
    rig->spec->sync.quorum = (struct dl_count_or_percent){.value = 2};
    rig->spec->sync.merge.staleness_max = 1;
    rig_start(rig);
    rig_seed(rig, 2);
    struct dl_wire_pull pull = rig_open_round(rig, 2);
    rig_step(rig, 1);
    const struct dl_wire_push good = rig_push_of(rig, 0, pull.fragment, pull.round);
    struct {
        const char *what;
        struct dl_wire_push push;
        enum dl_verdict verdict;
    } table[] = {
        {"bytes", good, DL_VERDICT_MALFORMED},
        {"no steps", good, DL_VERDICT_MALFORMED},
        {"no tokens", good, DL_VERDICT_MALFORMED},
        {"more steps than t_m", good, DL_VERDICT_MALFORMED},
        {"absurd tokens", good, DL_VERDICT_MALFORMED},
        {"future base", good, DL_VERDICT_STALE_BASE},
        {"base zero", good, DL_VERDICT_STALE_BASE},
        {"round zero", good, DL_VERDICT_UNKNOWN_ROUND},
        {"future round", good, DL_VERDICT_UNKNOWN_ROUND},
        {"foreign fragment", good, DL_VERDICT_MALFORMED},
    };
    table[0].push.bytes++;
    table[1].push.facts.steps = 0;
    table[2].push.facts.tokens = 0;
    table[3].push.facts.steps = 100;
    table[4].push.facts.tokens = rig->members[0].tokens + 1;
    table[5].push.facts.base_version = 2;
    table[6].push.facts.base_version = 0;
    table[7].push.round = 0;
    table[8].push.round += 100;
    table[9].push.fragment = 99;
    uint64_t counted[DL_VERDICT_COUNT] = {0};
    for (size_t i = 0; i < sizeof table / sizeof table[0]; i++) {
        CU_ASSERT_EQUAL(rig_announce(rig, 0, &table[i].push), table[i].verdict);
        CU_ASSERT_EQUAL(rig_result(rig, 0), table[i].verdict);
        counted[table[i].verdict]++;
    }
    CU_ASSERT_EQUAL(rig_announce(rig, 0, &good), DL_VERDICT_ACCEPTED);
    CU_ASSERT_EQUAL(rig_announce(rig, 0, &good), DL_VERDICT_DUPLICATE); /* Sent again while it is on its way, */
    rig_received(rig, 0, pull.fragment, pull.round, 1);
    CU_ASSERT_EQUAL(rig_announce(rig, 0, &good), DL_VERDICT_DUPLICATE); /* when it is here, */
    CU_ASSERT_EQUAL(rig_push(rig, 1, pull.fragment, pull.round, 1), DL_VERDICT_ACCEPTED);
    CU_ASSERT_EQUAL(rig_announce(rig, 0, &good),
                    DL_VERDICT_DUPLICATE); /* while it is merged: its buffer must live on; */
    rig_commit(rig, pull.fragment);
    CU_ASSERT_EQUAL(rig_announce(rig, 0, &good), DL_VERDICT_LATE); /* after. */
    counted[DL_VERDICT_ACCEPTED] = 4 + 2;                          /* Four seeds. */
    counted[DL_VERDICT_DUPLICATE] = 3;
    counted[DL_VERDICT_LATE] = 1;
    struct sy_core_view view = rig_view(rig);
    for (uint32_t v = 0; v < DL_VERDICT_COUNT; v++) {
        CU_ASSERT_EQUAL(view.verdicts[v], counted[v]);
    }
    rig_free(rig);
}

static void test_a_base_is_merged_once_an_incarnation(void)
{
    struct rig *rig = rig_spec();
    rig->spec->sync.merge.staleness_max = 2;
    rig_start(rig);
    rig_seed(rig, 3);
    rig_step(rig, 2);
    struct dl_wire_pull pull = rig_open_round(rig, 2);
    CU_ASSERT_EQUAL(rig_push(rig, 0, pull.fragment, pull.round, 1), DL_VERDICT_ACCEPTED); /* Base 1 of member 0. */
    rig_commit(rig, pull.fragment);
    uint32_t fragment = pull.fragment;
    for (uint32_t cycle = 0; cycle < 3; cycle++) {
        do {
            for (uint32_t p = 0; p < 4;
                 p++) { /* Both stay on base 1 of our fragment; member 1 tells so only in its push. */
                if (p != fragment) {
                    rig_apply(rig, 0, p);
                    rig_apply(rig, 1, p);
                }
            }
            rig_apply(rig, 1, fragment);
            pull = rig_open_round(rig, 2);
            if (pull.fragment != fragment) {
                rig_merge_all(rig, 2, &pull);
            }
        } while (pull.fragment != fragment);
        struct dl_wire_push again = rig_push_of(rig, 0, fragment, pull.round);
        again.facts.base_version = 1;
        CU_ASSERT_EQUAL(rig_announce(rig, 0, &again), DL_VERDICT_DUPLICATE);
        struct dl_wire_push stale = rig_push_of(rig, 1, fragment, pull.round);
        stale.facts.base_version = 1;
        static const enum dl_verdict expected[] = {DL_VERDICT_ACCEPTED, DL_VERDICT_DUPLICATE, DL_VERDICT_STALE_BASE};
        CU_ASSERT_EQUAL(rig_announce(rig, 1, &stale), expected[cycle]);
        if (cycle == 0) {
            rig_received(rig, 1, fragment, pull.round, 1);
            CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_MERGE), 0); /* It is no part of the quorum. */
            rig_apply(rig, 2, fragment);
            rig_step(rig, 2);
            CU_ASSERT_EQUAL(rig_push(rig, 2, fragment, pull.round, 1), DL_VERDICT_ACCEPTED);
            CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_MERGE), 1);
        } else {
            stale.facts.base_version = rig->members[1].version[fragment];
            CU_ASSERT_EQUAL(rig_announce(rig, 1, &stale), DL_VERDICT_ACCEPTED);
            rig_received(rig, 1, fragment, pull.round, 1);
        }
        rig_commit(rig, fragment);
    }
    rig_free(rig);
}

static void test_staleness_counts_versions_and_decays_weight(void)
{
    struct rig *rig = rig_spec();
    rig->spec->sync.fragments = 1;
    rig->spec->sync.interval = 1;
    rig->spec->sync.merge.staleness_max = 2;
    rig->spec->sync.merge.staleness_decay = 0.5;
    rig_start(rig);
    rig_seed(rig, 2);
    for (uint64_t behind = 1; behind <= 3; behind++) {
        struct dl_wire_pull pull = rig_open_round(rig, 1);
        rig_merge_all(rig, 1, &pull);
        rig->now_ns += 1800 * RIG_SECOND; /* Half an hour between two rounds says nothing about staleness. */
        sy_core_on_heard(rig->core, rig->now_ns, 0);
        sy_core_on_heard(rig->core, rig->now_ns, 1);
    }
    for (uint32_t behind = 3; behind >= 2; behind--) {
        struct dl_wire_pull pull = rig_open_round(rig, 1);
        rig->members[1].step = 1;
        rig->members[1].tokens = 100;
        struct dl_wire_push push = rig_push_of(rig, 1, 0, pull.round);
        push.facts.base_version = pull.version - behind;
        CU_ASSERT_EQUAL(rig_announce(rig, 1, &push), behind == 3 ? DL_VERDICT_STALE_BASE : DL_VERDICT_ACCEPTED);
        if (behind == 2) {
            rig_received(rig, 1, 0, pull.round, 1);
            rig_push(rig, 0, 0, pull.round, 1);
            const struct sy_participant *who;
            CU_ASSERT_EQUAL_FATAL(sy_core_participants(rig->core, 0, &who), 2);
            CU_ASSERT_DOUBLE_EQUAL(who[1].weight, 100.0 * 100 * exp(-0.5 * 2), 1e-6);
            break;
        }
        rig_merge_all(rig, 1, &pull);
    }
    rig_free(rig);
}

static void test_not_finite_and_checksum_never_reach_a_merge(void)
{
    struct rig *rig = rig_start_grace(DL_GRACE_FIXED, 2);
    struct dl_wire_pull pull = rig_open_round(rig, 3);
    rig_step(rig, 1);
    rig_step(rig, 2);
    CU_ASSERT_EQUAL(rig_push(rig, 0, pull.fragment, pull.round, (double)NAN), DL_VERDICT_ACCEPTED);
    CU_ASSERT_EQUAL(rig_result(rig, 0), DL_VERDICT_NOT_FINITE);
    CU_ASSERT_TRUE(rig_warns(rig, "learner=0"));
    struct dl_wire_push push = rig_push_of(rig, 1, pull.fragment, pull.round);
    rig_announce(rig, 1, &push);
    sy_core_on_push_received(rig->core, rig->now_ns, 1, pull.round, pull.fragment, false,
                             (struct sy_measured){.norm = 1});
    rig_event(rig);
    CU_ASSERT_EQUAL(rig_result(rig, 1), DL_VERDICT_CHECKSUM);
    rig_push(rig, 2, pull.fragment, pull.round, 1);
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_MERGE), 1);
    const struct sy_participant *who;
    CU_ASSERT_EQUAL_FATAL(sy_core_participants(rig->core, pull.fragment, &who), 1);
    CU_ASSERT_EQUAL(who[0].learner, 2);
    rig_free(rig);
}

static void test_absurd_norm_is_refused_counted_and_named(void)
{
    struct rig *rig = rig_spec();
    rig->spec->sync.quorum = (struct dl_count_or_percent){.value = 3};
    rig->spec->sync.grace.mode = DL_GRACE_FIXED;
    rig->spec->sync.grace.max_seconds = 1;
    rig->spec->sync.merge.norm_limit = 10;
    rig_start(rig);
    rig_seed(rig, 4);
    struct dl_wire_pull pull = rig_open_round(rig, 4);
    rig_step(rig, 3);
    rig_push(rig, 0, pull.fragment, pull.round, 1);
    rig_push(rig, 1, pull.fragment, pull.round, 1.2);
    rig_push(rig, 2, pull.fragment, pull.round, 1000);
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_MERGE), 0);
    rig_tick(rig, RIG_SECOND); /* The window ends; without the absurd one the quorum is short. */
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_MERGE), 0);
    CU_ASSERT_EQUAL(rig_result(rig, 2), DL_VERDICT_NORM);
    CU_ASSERT_TRUE(rig_warns(rig, "learner=2"));
    rig_push(rig, 3, pull.fragment, pull.round, 0.9); /* The fourth makes it whole. */
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_MERGE), 1);
    const struct sy_participant *who;
    CU_ASSERT_EQUAL_FATAL(sy_core_participants(rig->core, pull.fragment, &who), 3);
    CU_ASSERT_EQUAL(who[2].learner, 3);
    CU_ASSERT_EQUAL(rig_view(rig).verdicts[DL_VERDICT_NORM], 1);
    struct sy_core_view before = rig_view(rig);
    rig_step(rig, 2); /* What a rejected learner trains does not count for the budget, but it is lost work. */
    CU_ASSERT_EQUAL(rig_view(rig).tokens, before.tokens);
    CU_ASSERT_EQUAL(rig_view(rig).tokens_lost, before.tokens_lost + RIG_STEP_TOKENS);
    rig_free(rig);
}

/* Nothing of a refused push is kept that another announcement could take the place of: it is judged like the first. */
static void test_another_push_may_follow_a_refused_one(void)
{
    struct rig *rig = rig_spec();
    rig->spec->sync.quorum = (struct dl_count_or_percent){.value = 3};
    rig->spec->sync.grace.mode = DL_GRACE_FIXED;
    rig->spec->sync.grace.max_seconds = 1;
    rig_start(rig);
    rig_seed(rig, 4);
    struct dl_wire_pull pull = rig_open_round(rig, 4);
    rig_step(rig, 3);
    for (uint32_t n = 0; n < 3; n++) {
        rig_push(rig, n, pull.fragment, pull.round, n == 2 ? 1e9 : 1);
    }
    rig_tick(rig, RIG_SECOND);
    CU_ASSERT_EQUAL(rig_result(rig, 2), DL_VERDICT_NORM);
    CU_ASSERT_EQUAL(rig_push(rig, 2, pull.fragment, pull.round, 1), DL_VERDICT_ACCEPTED);
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_MERGE), 1);
    rig_free(rig);
}

/* A learner whose push is refused has been heard: the others do not wait for a better one. */
static void test_a_refused_push_holds_up_no_quorum(void)
{
    struct rig *rig = rig_spec();
    rig->spec->sync.quorum = (struct dl_count_or_percent){.value = 3};
    rig_start(rig);
    rig_seed(rig, 3);
    struct dl_wire_pull pull = rig_open_round(rig, 3);
    for (uint32_t n = 0; n < 3; n++) {
        rig_push(rig, n, pull.fragment, pull.round, n == 2 ? 1e9 : 1);
    }
    CU_ASSERT_EQUAL(rig_result(rig, 2), DL_VERDICT_NORM);
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_MERGE), 1);
    const struct sy_participant *who;
    CU_ASSERT_EQUAL(sy_core_participants(rig->core, pull.fragment, &who), 2);
    rig_free(rig);
}

/* A quorum of one lets a single push close a round: it is held against those before. */
static void test_one_push_alone_is_judged(void)
{
    struct rig *rig = rig_spec();
    rig->spec->sync.quorum = (struct dl_count_or_percent){.value = 1};
    rig_start(rig);
    rig_seed(rig, 2);
    for (int round = 0; round < 8; round++) {
        struct dl_wire_pull pull = rig_open_round(rig, 2);
        rig_merge_all(rig, 2, &pull);
    }
    struct dl_wire_pull pull = rig_open_round(rig, 2);
    rig_push(rig, 1, pull.fragment, pull.round, 1e6);
    CU_ASSERT_EQUAL(rig_result(rig, 1), DL_VERDICT_NORM);
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_MERGE), 0);
    struct sy_member_view view;
    CU_ASSERT_TRUE(sy_core_member(rig->core, 1, &view));
    CU_ASSERT_EQUAL(view.refused, 1);
    CU_ASSERT_EQUAL(view.refused_as, DL_VERDICT_NORM);
    rig_push(rig, 0, pull.fragment, pull.round, 1);
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_MERGE), 1);
    rig_free(rig);
}

/* As the matrices of adapters do: their first values have a length of almost nothing. */
static void test_a_fragment_may_begin_at_zero(void)
{
    struct rig *rig = rig_spec();
    rig->spec->sync.quorum = (struct dl_count_or_percent){.value = 1};
    rig->elements = 100 * 1000 * 1000;
    rig_start(rig);
    rig_seed(rig, 2); /* Each element is 0.0001. */
    struct dl_wire_pull pull = rig_open_round(rig, 2);
    rig_push(rig, 1, pull.fragment, pull.round, 1e6);
    CU_ASSERT_EQUAL(rig_result(rig, 1), DL_VERDICT_NORM);
    rig_push(rig, 0, pull.fragment, pull.round, 30);
    CU_ASSERT_EQUAL(rig_count(rig, SY_ACT_MERGE), 1);
    const struct sy_participant *who;
    CU_ASSERT_EQUAL_FATAL(sy_core_participants(rig->core, pull.fragment, &who), 1);
    CU_ASSERT_EQUAL(who[0].trimmed, 0);
    rig_free(rig);
}

static void test_an_evaluator_is_held_against_learners(void)
{
    struct rig *rig = rig_spec();
    rig_start(rig);
    rig_seed(rig, 3); /* They report a loss of 2. */
    static const struct {
        double loss;
        bool counts;
    } table[] = {{2.1, true}, {0.01, false}, {0, false}, {-1e300, false}, {1.4, true}, {(double)INFINITY, false}};
    double last = 0;
    for (size_t i = 0; i < DL_COUNT_OF(table); i++) {
        struct dl_wire_evaluation evaluation = {.round = i + 1, .loss = table[i].loss, .tokens = UINT64_MAX};
        sy_core_on_evaluation(rig->core, rig->now_ns, 0, &evaluation);
        rig_event(rig);
        last = table[i].counts ? table[i].loss : last;
        CU_ASSERT_EQUAL(rig_view(rig).last_evaluation.loss, last);
        CU_ASSERT_EQUAL(rig_warns(rig, "evaluation ignored"), !table[i].counts);
        CU_ASSERT_TRUE(rig_view(rig).last_evaluation.tokens <= rig_view(rig).tokens);
    }
    rig_free(rig);
}

static void test_a_model_that_gets_worse_is_said(void)
{
    struct rig *rig = rig_spec();
    rig_start(rig);
    rig_seed(rig, 1);
    static const struct {
        double loss;
        bool warns;
    } table[] = {{2, false}, {1, false}, {1.3, false}, {2.5, true}, {1.4, true}, {1.1, false}, {(double)NAN, true}};
    for (size_t i = 0; i < DL_COUNT_OF(table); i++) {
        struct dl_wire_evaluation evaluation = {.round = i + 1, .loss = table[i].loss};
        sy_core_on_evaluation(rig->core, rig->now_ns, 0, &evaluation);
        rig_event(rig);
        CU_ASSERT_EQUAL(rig_view(rig).warning[0] != 0, table[i].warns);
    }
    rig_free(rig);
}

static void test_median(void)
{
    double values[] = {4, 1, 3, 2};
    CU_ASSERT_EQUAL(sy_median(values, 4), 2);
    CU_ASSERT_EQUAL(sy_median(values, 0), 0);
    for (uint32_t count = 1; count <= 40; count++) {
        for (uint32_t rank = 0; rank < count; rank++) {
            double sorted[40], mixed[40];
            for (uint32_t i = 0; i < count; i++) {
                sorted[i] = mixed[i] = (i * i * 7 + rank) % (count / 2 + 1);
            }
            sy_sort(sorted, count);
            CU_ASSERT_EQUAL(sy_select(mixed, count, rank), sorted[rank]);
        }
    }
}

UNIT_MAIN("core_verdicts", {"median", test_median}, {"one push alone is judged", test_one_push_alone_is_judged},
          {"an evaluator is held against learners", test_an_evaluator_is_held_against_learners},
          {"a fragment may begin at zero", test_a_fragment_may_begin_at_zero},
          {"a model that gets worse is said", test_a_model_that_gets_worse_is_said}, {"verdicts", test_verdicts},
          {"a base is merged once", test_a_base_is_merged_once_an_incarnation},
          {"staleness by versions", test_staleness_counts_versions_and_decays_weight},
          {"not finite", test_not_finite_and_checksum_never_reach_a_merge},
          {"absurd norm", test_absurd_norm_is_refused_counted_and_named},
          {"another push may follow a refused one", test_another_push_may_follow_a_refused_one},
          {"bounded", test_a_refused_push_holds_up_no_quorum})
