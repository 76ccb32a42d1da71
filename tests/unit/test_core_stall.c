/* Tests that a job which stops merging warns, recovers, and does not succeed (syncer/core/budget/stall.h). */
#include "common/spec/rule.h"
#include "common/tensor/layout.h"
#include "syncer/core/rounds/momentum.h"
#include "syncer/server/status.h"
#include "tests/unit/core_rig.h"

enum { BUDGET_STEPS = 2000 };

static struct rig *start(uint32_t replicas)
{
    struct rig *rig = rig_spec();
    rig->spec->sync.fragments = 1;
    rig->spec->learners.replicas = replicas;
    rig->spec->training.token_budget = (uint64_t)BUDGET_STEPS * RIG_STEP_TOKENS;
    rig_seed(rig_start(rig), 1);
    return rig;
}

static void answer_round(struct rig *rig, double norm)
{
    const struct dl_wire_pull *pull = rig_pull(rig, 0, 0);
    if (pull != NULL) {
        rig_push(rig, 0, 0, pull->round, norm);
    }
    if (rig_count(rig, SY_ACT_MERGE) > 0) {
        rig_commit(rig, 0);
        rig_apply(rig, 0, 0);
    }
}

/* The learner trains until `step` or the end, and answers every open round with a push of this norm. */
static void train(struct rig *rig, uint64_t step, double norm)
{
    while (rig->members[0].step < step && rig_view(rig).phase != SY_ENDED) {
        rig_tick(rig, rig->step_ns);
        rig_step(rig, 0);
        answer_round(rig, norm);
    }
}

static bool says_stalled(const struct rig *rig)
{
    struct sy_core_view view = rig_view(rig);
    return strstr(view.warning, "merging has stopped") != NULL;
}

static bool ends_as(struct rig *rig, double norm, enum dl_stop_result result)
{
    train(rig, 10 * (uint64_t)BUDGET_STEPS, norm);
    return rig_view(rig).phase == SY_ENDED && rig_view(rig).stop_result == result;
}

static void test_a_stall_is_reported_while_it_lasts(void)
{
    struct rig *rig = start(1);
    train(rig, 500, 1);
    CU_ASSERT_FALSE(says_stalled(rig));
    train(rig, 1200, (double)NAN);
    CU_ASSERT_TRUE(says_stalled(rig));
    train(rig, 1300, 1);
    CU_ASSERT_FALSE(says_stalled(rig));
    train(rig, BUDGET_STEPS - 10, 1);
    CU_ASSERT_TRUE(ends_as(rig, (double)NAN, DL_STOP_SUCCEEDED)); /* A lost final round is no stall. */
    rig_free(rig);
}

static void test_the_merged_share_falls_while_nothing_merges(void)
{
    struct rig *rig = start(1);
    train(rig, 500, 1);
    CU_ASSERT_EQUAL(rig_view(rig).tokens_lost, 0);
    for (int step = 0; step < 700; step++) { /* The learner answers no pull. */
        rig_tick(rig, rig->step_ns);
        rig_step(rig, 0);
    }
    CU_ASSERT_TRUE(says_stalled(rig));
    CU_ASSERT(rig_view(rig).tokens_lost >= 700 * RIG_STEP_TOKENS);
    rig_free(rig);
}

static void test_a_failover_hides_no_warning(void)
{
    char text[DL_STATUS_WARNING_MAX];
    struct rig *rig = start(1);
    train(rig, 100, 1);
    struct sy_core_view view = rig_view(rig);
    CU_ASSERT_EQUAL(sy_status_warning(&view, "", DL_CODE_NONE, "failed over", text), DL_CODE_FAILOVER);
    CU_ASSERT_STRING_EQUAL(text, "failed over");
    CU_ASSERT_EQUAL(sy_status_warning(&view, "upload failed", DL_CODE_UPLOAD, "", text), DL_CODE_UPLOAD);
    CU_ASSERT_STRING_EQUAL(text, "upload failed");
    CU_ASSERT_EQUAL(sy_status_warning(&view, "upload failed", DL_CODE_UPLOAD, "failed over", text), DL_CODE_FAILOVER);
    CU_ASSERT_STRING_EQUAL(text, "failed over; upload failed");
    train(rig, 1200, NAN);
    view = rig_view(rig);
    CU_ASSERT_EQUAL(sy_status_warning(&view, "upload failed", DL_CODE_UPLOAD, "failed over", text), DL_CODE_OTHER);
    const char *stall = strstr(text, "merging has stopped"), *notice = strstr(text, "; failed over");
    CU_ASSERT(stall != NULL && notice != NULL && stall < notice);
    rig_free(rig);
}

static void restart(struct rig *rig)
{
    static uint8_t guard[SY_GUARD_FRAGMENT_BYTES];
    struct sy_core_totals totals;
    sy_core_get_totals(rig->core, &totals);
    size_t size = sy_core_guard_save(rig->core, 0, guard);
    uint64_t version = rig_version(rig, 0);
    sy_core_free(rig->core);
    rig_start(rig);
    sy_core_restore_fragment(rig->core, 0, version, totals.next_round - 1);
    sy_core_restore_totals(rig->core, &totals);
    CU_ASSERT_TRUE(sy_core_restore_guard(rig->core, 0, guard, size));
}

static void test_a_stalled_job_fails_and_makes_up_for_it_after_a_restart(void)
{
    struct rig *rig = start(1);
    train(rig, 500, 1);
    CU_ASSERT_TRUE(ends_as(rig, (double)NAN, DL_STOP_FAILED));
    struct sy_core_view view = rig_view(rig);
    CU_ASSERT_PTR_NOT_NULL(strstr(view.message, "every learner's pushes are rejected"));

    restart(rig);
    rig_tick(rig, 0);
    rig_apply(rig, rig_join(rig, 0), 0);
    CU_ASSERT_TRUE(ends_as(rig, 1, DL_STOP_SUCCEEDED));
    CU_ASSERT(rig->members[0].step >= BUDGET_STEPS - 500);
    rig_free(rig);
}

static void deliver_kept_work(struct rig *rig, double norm)
{
    for (int i = 0; i < 1000 && rig_view(rig).phase != SY_ENDED; i++) { /* The learner pauses. */
        answer_round(rig, norm);
        rig_tick(rig, RIG_SECOND);
        if (rig_pull(rig, 0, 0) == NULL) {
            rig_meta(rig, 0);
        }
    }
}

/* The shard is down from step 500 until another one has counted the budget. One learner then brings `steps`. */
static enum dl_stop_result end_after_outage(uint64_t steps, int seconds_until_it_returns, double norm)
{
    struct rig *rig = start(1);
    train(rig, 500, 1);
    struct sy_core_incarnation known = {.nonce = 100, .born = 1, .admission = 1, .tokens = rig->members[0].tokens};
    snprintf(known.uid, sizeof known.uid, "pod-0");
    restart(rig);
    sy_core_restore_incarnation(rig->core, &known);
    sy_core_restore_incarnation(
        rig->core, &(struct sy_core_incarnation){.learner = 1, .nonce = 101, .born = 2, .admission = 2, .uid = "lost"});
    rig->members[0].step += steps;
    rig->members[0].tokens += steps * RIG_STEP_TOKENS;
    sy_core_set_job_tokens(rig->core, rig->spec->training.token_budget);
    sy_core_on_stop_request(rig->core, rig->now_ns, DL_STOP_SUCCEEDED, "another shard has finished");
    for (int i = 0; i < seconds_until_it_returns; i++) {
        rig_tick(rig, RIG_SECOND);
    }
    uint32_t member = SY_NO_MEMBER;
    if (rig_view(rig).phase != SY_ENDED) {
        CU_ASSERT_FATAL(rig_rejoin(rig, 0, 0, &member) == DL_OK && member == 0);
    }
    deliver_kept_work(rig, norm);
    struct sy_core_view view = rig_view(rig);
    CU_ASSERT_EQUAL(view.phase, SY_ENDED);
    CU_ASSERT(view.stop_result != DL_STOP_SUCCEEDED || view.tokens >= rig->spec->training.token_budget);
    rig_free(rig);
    return view.stop_result;
}

static void test_a_shard_that_returns_succeeds_only_with_the_missed_work(void)
{
    for (int seconds = 0; seconds <= 100; seconds += 50) {
        CU_ASSERT_EQUAL(end_after_outage(1500, seconds, 1), DL_STOP_SUCCEEDED);
        CU_ASSERT_EQUAL(end_after_outage(750, seconds, 1), DL_STOP_FAILED); /* The other learners are gone. */
        CU_ASSERT_EQUAL(end_after_outage(100, seconds, 1), DL_STOP_FAILED);
        CU_ASSERT_EQUAL(end_after_outage(1500, seconds, (double)NAN), DL_STOP_FAILED);
    }
    CU_ASSERT_EQUAL(end_after_outage(1500, 200, 1), DL_STOP_FAILED);
}

/* The shard misses steps 100 to 500, in which lost learners have trained `lost_steps`, and merges as usual afterwards.
 * Learner 0 has kept its work of that time, or has not trained. */
static enum dl_stop_result end_long_after_outage(bool has_kept_work, uint64_t lost_steps)
{
    struct rig *rig = start(1);
    train(rig, 100, 1);
    struct sy_core_incarnation known = {
        .nonce = 100, .born = 1, .admission = 1, .step = 100, .tokens = rig->members[0].tokens, .uid = "pod-0"};
    restart(rig);
    sy_core_restore_incarnation(rig->core, &known);
    rig->members[0].step += has_kept_work ? 400 : 0;
    rig->members[0].tokens = rig->members[0].step * RIG_STEP_TOKENS;
    uint32_t member = SY_NO_MEMBER;
    CU_ASSERT_FATAL(rig_rejoin(rig, 0, 0, &member) == DL_OK && member == 0);
    answer_round(rig, 1);
    train(rig, BUDGET_STEPS - lost_steps, 1);
    sy_core_set_job_tokens(rig->core, rig->spec->training.token_budget);
    sy_core_on_stop_request(rig->core, rig->now_ns, DL_STOP_SUCCEEDED, "another shard has finished");
    rig_event(rig);
    deliver_kept_work(rig, 1);
    struct sy_core_view view = rig_view(rig);
    CU_ASSERT_EQUAL(view.phase, SY_ENDED);
    rig_free(rig);
    return view.stop_result;
}

static void test_a_shard_that_is_told_to_finish_without_much_work_fails(void)
{
    CU_ASSERT_EQUAL(end_long_after_outage(true, 40), DL_STOP_SUCCEEDED);
    CU_ASSERT_EQUAL(end_long_after_outage(true, 400), DL_STOP_FAILED);
    CU_ASSERT_EQUAL(end_long_after_outage(false, 400), DL_STOP_FAILED);
    CU_ASSERT_EQUAL(end_long_after_outage(false, 800), DL_STOP_FAILED);
}

/* Learner 0 finds the restarted shard at once, and the job ends before the other process has tried again. */
static void test_a_shard_that_has_just_returned_stays_for_the_others(void)
{
    for (int is_evaluator = 0; is_evaluator < 2; is_evaluator++) {
        struct rig *rig = start(1);
        train(rig, 100, 1);
        uint32_t member = SY_NO_MEMBER;
        struct dl_wire_hello other = rig_hello_of(rig, is_evaluator ? 0 : 1, 101);
        other.role = is_evaluator ? DL_ROLE_EVALUATOR : DL_ROLE_LEARNER;
        if (is_evaluator) {
            CU_ASSERT_EQUAL_FATAL(rig_hello(rig, &other, &member), DL_OK);
            sy_core_on_evaluation(rig->core, rig->now_ns, member,
                                  &(struct dl_wire_evaluation){.loss = 2, .round = 1, .sequences = 8});
            rig_event(rig);
        }
        restart(rig);
        if (!is_evaluator) {
            sy_core_restore_incarnation(
                rig->core,
                &(struct sy_core_incarnation){.learner = 1, .nonce = 101, .born = 2, .admission = 2, .uid = "pod-1"});
        }
        CU_ASSERT_EQUAL_FATAL(rig_rejoin(rig, 0, 0, &member), DL_OK);
        sy_core_on_stop_request(rig->core, rig->now_ns, DL_STOP_SUCCEEDED, "another shard has finished");
        sy_core_on_leave(rig->core, rig->now_ns, member, SY_LEAVE_GOODBYE);
        rig_tick(rig, 0);
        CU_ASSERT_EQUAL_FATAL(rig_view(rig).phase, SY_ENDED);
        CU_ASSERT_FALSE(sy_core_awaits_late(rig->core, rig->now_ns + 200 * RIG_SECOND));
        rig->now_ns += 10 * RIG_SECOND;
        CU_ASSERT_TRUE(sy_core_awaits_late(rig->core, rig->now_ns));
        CU_ASSERT_EQUAL(rig_hello(rig, &other, &member), DL_OK);
        CU_ASSERT_FALSE(sy_core_awaits_late(rig->core, rig->now_ns));
        rig_free(rig);
    }
}

/* Two learners have trained `steps` through an outage, and learner 0 has found the restarted shard. */
static struct rig *return_with_survivors(uint64_t steps, const struct dl_layout *layout)
{
    struct rig *rig = rig_spec();
    rig->spec->sync.fragments = 1;
    rig->spec->sync.rule = DL_RULE_DEFAULT;
    rig->spec->training.stage = DL_STAGE_PRETRAINING;
    rig_seed(rig_start(rig), 1);
    train(rig, 400, 1);
    restart(rig);
    if (layout != NULL) {
        sy_core_set_layout(rig->core, layout, 0);
    }
    for (uint32_t id = 0; id < 2; id++) {
        struct sy_core_incarnation known = {.learner = id,
                                            .nonce = 100 + id,
                                            .born = 1 + id,
                                            .admission = 1 + id,
                                            .step = 400,
                                            .tokens = rig->members[0].tokens};
        snprintf(known.uid, sizeof known.uid, "pod-%u", id);
        sy_core_restore_incarnation(rig->core, &known);
    }
    rig->features = DL_FEATURE_ADAPTIVE | DL_FEATURE_ORTHOGONAL;
    rig->members[0].step += steps;
    rig->members[0].tokens += steps * RIG_STEP_TOKENS;
    rig->members[1] = rig->members[0];
    uint32_t member = SY_NO_MEMBER;
    CU_ASSERT_FATAL(rig_rejoin(rig, 0, 0, &member) == DL_OK && member == 0);
    return rig;
}

/* Learner 1 returns `seconds` after learner 0. Returns the second in which the first round opens. */
static int first_round_after_outage(uint64_t steps, int seconds, bool is_plain)
{
    static const struct dl_tensor matrix = {.name = "w", .rank = 2, .shape = {64, 64}};
    struct dl_layout *layout = NULL;
    CU_ASSERT_EQUAL_FATAL(dl_layout_new(&matrix, 1, 1, DL_LAYOUT_TENSOR, &layout, NULL), DL_OK);
    struct rig *rig = return_with_survivors(steps, layout);
    uint32_t member = SY_NO_MEMBER;
    int second = 0;
    while (rig_pull(rig, 0, 0) == NULL && ++second < 100) {
        rig->now_ns += RIG_SECOND;
        if (second == seconds) {
            CU_ASSERT_FATAL(rig_rejoin(rig, 1, 1, &member) == DL_OK && member == 1);
        } else {
            rig_step(rig, 0);
        }
    }
    CU_ASSERT_FALSE(says_stalled(rig));
    const struct dl_wire_pull *pull = rig_pull(rig, 0, 0);
    CU_ASSERT_PTR_NOT_NULL_FATAL(pull);
    CU_ASSERT_EQUAL((pull->flags & DL_PULL_ORTHOGONAL) == 0, is_plain);
    uint64_t round = pull->round;
    rig_push(rig, 0, 0, round, 1);
    if (second == seconds) {
        rig_push(rig, 1, 0, round, 1);
    }
    CU_ASSERT_EQUAL_FATAL(rig_count(rig, SY_ACT_MERGE), 1);
    CU_ASSERT_EQUAL(sy_core_momentum(rig->core, 0).gain <= 0, is_plain);
    rig_free(rig);
    dl_layout_free(layout);
    return second;
}

static void test_the_work_of_an_outage_is_applied_once(void)
{
    CU_ASSERT_EQUAL(first_round_after_outage(400, 3, true), 3);
    CU_ASSERT_EQUAL(first_round_after_outage(400, 10, true), 10); /* The longest backoff. */
    CU_ASSERT_EQUAL(first_round_after_outage(400, 1000, true), 12);
    CU_ASSERT(first_round_after_outage(20, 1000, false) <= 1); /* A short restart. */
}

/* Both are back in time, and learner 1 pushes `seconds` after learner 0. */
static void expect_outage_applied_once(int seconds, bool has_long_steps, uint32_t in_first_round)
{
    struct rig *rig = return_with_survivors(400, NULL);
    uint32_t member = SY_NO_MEMBER;
    CU_ASSERT_FATAL(rig_rejoin(rig, 1, 1, &member) == DL_OK && rig_pull(rig, 0, 0) != NULL);
    uint64_t round = rig_pull(rig, 0, 0)->round;
    rig_push(rig, 0, 0, round, 1);
    if (has_long_steps) {
        int64_t step_ns = rig->step_ns;
        rig->step_ns = 1000 * RIG_SECOND;
        rig_step(rig, 1);
        rig->step_ns = step_ns;
    }
    for (int second = 0; second < seconds && rig_count(rig, SY_ACT_MERGE) == 0; second++) {
        rig->now_ns += RIG_SECOND;
        rig_meta(rig, 1);
        if (rig_count(rig, SY_ACT_MERGE) == 0) {
            rig_meta(rig, 0);
        }
    }
    if (in_first_round == 2) {
        CU_ASSERT_EQUAL_FATAL(rig_count(rig, SY_ACT_MERGE), 0);
        rig_push(rig, 1, 0, round, 1);
    }
    const struct sy_participant *merged = NULL;
    CU_ASSERT_FATAL(rig_count(rig, SY_ACT_MERGE) == 1 && sy_core_participants(rig->core, 0, &merged) == in_first_round);
    CU_ASSERT(merged[in_first_round - 1].trimmed <= 0);
    rig_commit(rig, 0);
    if (in_first_round == 1) {
        rig_apply(rig, 0, 0);
        rig_push(rig, 1, 0, round, 1);
        for (int i = 0; i < 1000 && rig_count(rig, SY_ACT_MERGE) == 0; i++) {
            rig->now_ns += rig->step_ns;
            rig_step(rig, 0);
            if (rig_pull(rig, 0, 0) != NULL) {
                rig_push(rig, 0, 0, rig_pull(rig, 0, 0)->round, 0.1); /* The push of a single step. */
            }
        }
        CU_ASSERT_EQUAL_FATAL(sy_core_participants(rig->core, 0, &merged), 2);
        CU_ASSERT(merged[0].trimmed <= 0 && merged[0].counted_tokens > 0);
        CU_ASSERT(merged[1].trimmed >= 1 && merged[1].weight < 1e-6 * merged[0].weight);
        CU_ASSERT_EQUAL(merged[1].counted_tokens, 0);
    }
    rig_free(rig);
}

static void test_a_slow_survivor_does_not_repeat_the_work_of_an_outage(void)
{
    expect_outage_applied_once(3, false, 2);
    expect_outage_applied_once(3, true, 2); /* An ordinary round would not expect this push in time. */
    expect_outage_applied_once(1000, false, 1);
}

struct outage {
    uint32_t learners;       /* Learner 0 stays through the outage, and all others are replaced. */
    uint32_t replaced_steps; /* What each replacement trains before learner 0 is back. */
    int seconds;             /* Between their return and that of learner 0. */
    bool is_at_end;          /* Another shard has finished meanwhile. */
    enum dl_trust trust;
    double norm; /* The norm of learner 0's push. Before the outage, pushes of 8 steps had a norm of 1. */
};

static struct rig *return_with_replacements(struct outage outage)
{
    struct rig *rig = rig_spec();
    rig->spec->sync.fragments = 1;
    rig->spec->sync.trust = outage.trust;
    rig->spec->sync.grace.mode = DL_GRACE_FIXED;
    rig->spec->learners.replicas = outage.learners;
    rig->spec->training.token_budget =
        (uint64_t)(outage.is_at_end ? 1 : 1000) * outage.learners * BUDGET_STEPS * RIG_STEP_TOKENS;
    rig_seed(rig_start(rig), outage.learners);
    while (rig->members[0].step < 400) {
        struct dl_wire_pull pull = rig_open_round(rig, outage.learners);
        rig_merge_all(rig, outage.learners, &pull);
    }
    struct rig_member survivor = rig->members[0];
    restart(rig);
    sy_core_restore_incarnation(
        rig->core, &(struct sy_core_incarnation){
                       .nonce = 100, .born = 1, .admission = 1, .tokens = survivor.tokens, .uid = "pod-0"});
    if (outage.is_at_end) {
        sy_core_set_job_tokens(rig->core, rig_view(rig).tokens + (uint64_t)1600 * RIG_STEP_TOKENS);
        sy_core_on_stop_request(rig->core, rig->now_ns, DL_STOP_SUCCEEDED, "another shard has finished");
    }
    for (uint32_t id = 1; id < outage.learners; id++) {
        CU_ASSERT_EQUAL_FATAL(rig_join(rig, (int32_t)id), id);
        rig_apply(rig, id, 0);
        rig_meta(rig, id);
        while (rig->members[id].step < outage.replaced_steps) {
            rig_step(rig, id);
        }
    }
    for (int i = 0; i < outage.seconds; i++) {
        rig_tick(rig, RIG_SECOND);
        for (uint32_t id = 1; id < outage.learners; id++) {
            rig_meta(rig, id);
        }
    }
    return rig;
}

/* Learner 0 returns. The result is the share of its push that is merged. */
static double merge_after(struct rig *rig, struct outage outage)
{
    rig->members[0].step += 1600;
    rig->members[0].tokens += 1600 * RIG_STEP_TOKENS;
    uint32_t member = SY_NO_MEMBER;
    CU_ASSERT_FATAL(rig_rejoin(rig, 0, 0, &member) == DL_OK && member == 0);
    for (int i = 0; i < 100 && rig_pull(rig, 0, 0) == NULL; i++) {
        rig_meta(rig, 0);
    }
    CU_ASSERT_PTR_NOT_NULL_FATAL(rig_pull(rig, 0, 0));
    uint64_t round = rig_pull(rig, 0, 0)->round;
    rig_push(rig, 0, 0, round, outage.norm);
    for (uint32_t id = 1; id < outage.learners && outage.replaced_steps > 0; id++) {
        rig_push(rig, id, 0, round, 0.5);
    }
    for (int i = 0; i < 1000 && rig_count(rig, SY_ACT_MERGE) == 0; i++) {
        rig_tick(rig, RIG_SECOND / 10);
    }
    const struct sy_participant *merged = NULL;
    CU_ASSERT_FATAL(sy_core_participants(rig->core, 0, &merged) > 0 && merged[0].learner == 0);
    double weights = 0;
    for (uint32_t i = 0; i < sy_core_participants(rig->core, 0, &merged); i++) {
        weights += merged[i].weight;
    }
    double share = (1 - merged[0].trimmed) * merged[0].weight / weights;
    rig_commit(rig, 0);
    for (int i = 0; i < 1000 && outage.is_at_end && rig_view(rig).phase != SY_ENDED; i++) {
        rig_tick(rig, RIG_SECOND);
    }
    return share;
}

static void test_replacements_do_not_outvote_the_learner_that_stayed(void)
{
    for (uint32_t i = 0; i < 24; i++) {
        struct outage outage = {.learners = 2 + i % 3 * 2,
                                .replaced_steps = i / 3 % 2 * (i < 12 ? 2 : 3000),
                                .is_at_end = i >= 6,
                                .seconds = i < 12 ? 0 : 30 * (int)(i / 6 - 1),
                                .trust = DL_TRUST_KNOWN,
                                .norm = 40};
        struct rig *rig = return_with_replacements(outage);
        CU_ASSERT(merge_after(rig, outage) > 0.99);
        CU_ASSERT(!outage.is_at_end ||
                  (rig_view(rig).phase == SY_ENDED && rig_view(rig).stop_result == DL_STOP_SUCCEEDED));
        rig_free(rig);
    }
}

/* The steps explain the length of the push, but nobody vouches for them. */
static void test_missed_work_that_the_guard_clips_is_no_success(void)
{
    struct outage outage = {.learners = 2, .is_at_end = true, .trust = DL_TRUST_OPEN, .norm = 19};
    struct rig *rig = return_with_replacements(outage);
    CU_ASSERT(merge_after(rig, outage) < 0.1);
    CU_ASSERT(rig_view(rig).phase == SY_ENDED && rig_view(rig).stop_result == DL_STOP_FAILED);
    rig_free(rig);
}

/* It has started from the shard's old weights, and the other shards have ended without its work. */
static void test_a_replacement_does_not_make_up_for_the_missed_work(void)
{
    struct rig *rig = return_with_replacements(
        (struct outage){.learners = 2, .replaced_steps = 2000, .is_at_end = true, .trust = DL_TRUST_KNOWN});
    for (int i = 0; i < 1000 && rig_view(rig).phase != SY_ENDED; i++) {
        rig_tick(rig, RIG_SECOND);
        if (rig_pull(rig, 1, 0) == NULL) {
            rig_meta(rig, 1);
        }
        if (rig_pull(rig, 1, 0) != NULL) {
            rig_push(rig, 1, 0, rig_pull(rig, 1, 0)->round, 1);
            CU_ASSERT_EQUAL_FATAL(rig_count(rig, SY_ACT_MERGE), 1);
            rig_commit(rig, 0);
            rig_apply(rig, 1, 0);
        }
    }
    CU_ASSERT(rig_view(rig).phase == SY_ENDED && rig_view(rig).stop_result == DL_STOP_FAILED);
    rig_free(rig);
}

/* It reads the learner's reports up to the budget from its socket, and then finds that socket closed. */
static void test_a_shard_that_was_frozen_waits_for_the_learners(void)
{
    struct rig *rig = start(1);
    uint32_t member = SY_NO_MEMBER;
    train(rig, 500, 1);
    CU_ASSERT(sy_core_joins_checkpoint(rig->core));
    rig->now_ns += (int64_t)(rig->spec->sync.timeout_seconds * RIG_SECOND);
    while (rig->members[0].step < BUDGET_STEPS) {
        rig_step(rig, 0);
    }
    sy_core_on_leave(rig->core, rig->now_ns, 0, SY_LEAVE_LOST);
    rig_tick(rig, 30 * RIG_SECOND);
    CU_ASSERT(!says_stalled(rig));
    CU_ASSERT_FATAL(rig_view(rig).phase == SY_FINISHING && rig_rejoin(rig, 0, 0, &member) == DL_OK);
    deliver_kept_work(rig, 1);
    CU_ASSERT(rig_view(rig).phase == SY_ENDED && rig_view(rig).stop_result == DL_STOP_SUCCEEDED);
    rig_free(rig);
}

static void test_a_learner_that_never_comes_blocks_nothing(void)
{
    struct rig *rig = start(2);
    train(rig, 30, 1e6);
    CU_ASSERT_EQUAL(rig_view(rig).rounds_merged, 0);
    train(rig, 100, 1e6);
    CU_ASSERT_TRUE(rig_view(rig).rounds_merged > 0);
    CU_ASSERT_TRUE(ends_as(rig, 1e6, DL_STOP_SUCCEEDED));
    rig_free(rig);
}

static bool is_degraded(struct rig *rig, const char *reason, const char *words)
{
    train(rig, rig->members[0].step + 40, 1);
    struct sy_core_view view = rig_view(rig);
    return view.degraded != NULL && strcmp(view.degraded, reason) == 0 && strstr(view.warning, words) != NULL;
}

static void test_a_slow_disk_or_cpu_is_named(void)
{
    static const struct dl_tensor tensor = {.name = "w", .rank = 1, .shape = {4096}};
    struct dl_layout *layout = NULL;
    CU_ASSERT_EQUAL_FATAL(dl_layout_new(&tensor, 1, 1, DL_LAYOUT_TENSOR, &layout, NULL), DL_OK);
    struct rig *rig = start(1);
    sy_core_set_layout(rig->core, layout, 0);
    for (int i = 0; i < 20; i++) {
        sy_core_on_write(rig->core, 100, RIG_SECOND);
    }
    CU_ASSERT_TRUE(is_degraded(rig, "SyncerDiskTooSlow", "it writes 0.0001 MB/s and needs "));
    sy_core_on_write(rig->core, 100, RIG_MS);
    CU_ASSERT_FALSE(is_degraded(rig, "SyncerDiskTooSlow", ""));
    for (int i = 0; i < 30; i++) {
        sy_core_on_cpu(rig->core, (struct sy_cpu_use){.demand = 1, .cores = 0.4});
    }
    CU_ASSERT_TRUE(is_degraded(rig, "SyncerCPUTooSlow", " cores instead of 0.4, "));
    CU_ASSERT_TRUE(is_degraded(rig, "SyncerCPUTooSlow", " times the tokens per step"));
    for (int i = 0; i < 30; i++) {
        sy_core_on_cpu(rig->core, (struct sy_cpu_use){.demand = 1, .cores = 4, .has_enough_cores = true});
    }
    CU_ASSERT_TRUE(is_degraded(rig, "SyncerCPUTooSlow", " times the syncer.shards"));
    CU_ASSERT_FALSE(is_degraded(rig, "SyncerCPUTooSlow", "cores"));
    rig_free(rig);
    dl_layout_free(layout);
}

static struct rig *start_two(void)
{
    struct rig *rig = rig_spec();
    rig->spec->sync.grace.mode = DL_GRACE_NONE;
    rig->spec->sync.quorum = (struct dl_count_or_percent){.value = 1};
    rig_seed(rig_start(rig), 2);
    return rig;
}

static uint64_t lost_by(const struct rig *rig, uint32_t member)
{
    struct sy_member_view view;
    CU_ASSERT_FATAL(sy_core_member(rig->core, member, &view));
    return view.tokens_lost;
}

/* Learner 0 makes all rounds, and learner 1 only trains. */
static void run_without_pushes(struct rig *rig, uint32_t intervals)
{
    for (uint32_t k = 0; k < intervals * rig->spec->sync.fragments; k++) {
        struct dl_wire_pull pull = rig_open_round(rig, 2);
        rig_merge_all(rig, 1, &pull);
    }
}

static void test_work_that_stays_pending_counts_as_lost(void)
{
    struct rig *rig = start_two();
    run_without_pushes(rig, 7);
    CU_ASSERT_EQUAL(lost_by(rig, 1), 0);
    CU_ASSERT_PTR_NULL(rig_view(rig).degraded);
    run_without_pushes(rig, 3);
    CU_ASSERT_EQUAL(lost_by(rig, 1), rig->members[1].tokens);
    CU_ASSERT(rig_view(rig).tokens_lost >= rig->members[1].tokens);
    CU_ASSERT(is_degraded(rig, "LowMergedShare", "learner 1 trains, but has stopped pushing"));
    rig_free(rig);
}

static void test_the_work_of_a_learner_that_stays_away_counts_as_lost(void)
{
    struct rig *rig = start_two();
    run_without_pushes(rig, 1);
    sy_core_on_leave(rig->core, rig->now_ns, 1, SY_LEAVE_LOST);
    rig_tick(rig, sy_core_outage_ns(rig->core, 1) - 1);
    CU_ASSERT_EQUAL(lost_by(rig, 1), 0);
    rig_tick(rig, 1);
    CU_ASSERT_EQUAL(lost_by(rig, 1), rig->members[1].tokens);
    rig_free(rig);
}

static void test_a_learner_that_returns_is_not_said_to_have_stopped_pushing(void)
{
    struct rig *rig = start_two();
    uint32_t again;
    run_without_pushes(rig, 1);
    sy_core_on_leave(rig->core, rig->now_ns, 1, SY_LEAVE_LOST);
    rig_event(rig);
    for (uint32_t k = 0; k < 10 * rig->spec->sync.fragments; k++) {
        struct dl_wire_pull pull = rig_open_round(rig, 1);
        rig_merge_all(rig, 1, &pull);
    }
    rig->members[1].step = rig->members[0].step;
    rig->members[1].tokens = rig->members[0].tokens;
    CU_ASSERT_EQUAL_FATAL(rig_rejoin(rig, 1, 1, &again), DL_OK);
    CU_ASSERT_FALSE(is_degraded(rig, "LowMergedShare", "has stopped pushing"));
    CU_ASSERT(lost_by(rig, again) > 0); /* Its work is overdue all the same. */
    rig_free(rig);
}

UNIT_MAIN(
    "core_stall",
    {"a learner that returns is not said to have stopped pushing",
     test_a_learner_that_returns_is_not_said_to_have_stopped_pushing},
    {"a shard that was frozen waits for the learners", test_a_shard_that_was_frozen_waits_for_the_learners},
    {"a shard that returns succeeds only with the missed work",
     test_a_shard_that_returns_succeeds_only_with_the_missed_work},
    {"replacements do not outvote the learner that stayed", test_replacements_do_not_outvote_the_learner_that_stayed},
    {"missed work that the guard clips is no success", test_missed_work_that_the_guard_clips_is_no_success},
    {"a replacement does not make up for the missed work", test_a_replacement_does_not_make_up_for_the_missed_work},
    {"a shard that is told to finish without much work fails",
     test_a_shard_that_is_told_to_finish_without_much_work_fails},
    {"a shard that has just returned stays for the others", test_a_shard_that_has_just_returned_stays_for_the_others},
    {"the work of an outage is applied once", test_the_work_of_an_outage_is_applied_once},
    {"a slow survivor does not repeat that work", test_a_slow_survivor_does_not_repeat_the_work_of_an_outage},
    {"a failover hides no warning", test_a_failover_hides_no_warning},
    {"work that stays pending", test_work_that_stays_pending_counts_as_lost},
    {"a learner that stays away", test_the_work_of_a_learner_that_stays_away_counts_as_lost},
    {"a slow disk or CPU is named", test_a_slow_disk_or_cpu_is_named},
    {"the merged share falls while nothing merges", test_the_merged_share_falls_while_nothing_merges},
    {"a learner that never comes blocks nothing", test_a_learner_that_never_comes_blocks_nothing},
    {"a stall is reported while it lasts", test_a_stall_is_reported_while_it_lasts},
    {"a stalled job fails, and makes up for it after a restart",
     test_a_stalled_job_fails_and_makes_up_for_it_after_a_restart})
