/* Tests that a job stops when its merged weights give NaN, and goes on when a learner is at fault. */
#include "common/mem.h"
#include "common/merged_share.h"
#include "tests/unit/core_rig.h"

static struct rig *start(uint32_t learners)
{
    struct rig *rig = rig_spec();
    rig->spec->sync.fragments = 1;
    rig->spec->learners.replicas = learners;
    rig_seed(rig_start(rig), learners);
    sy_core_set_good_checkpoint(rig->core, "1.17");
    return rig;
}

/* Every connected learner makes `steps`, and answers each pull. Those with their bit in `failing` push NaN. */
static void train(struct rig *rig, uint32_t steps, uint32_t failing)
{
    for (uint32_t step = 0; step < steps && rig_view(rig).phase != SY_ENDED; step++) {
        rig_tick(rig, rig->step_ns);
        for (uint32_t m = 0; m < sy_core_members(rig->core) && m < RIG_MEMBERS_MAX; m++) {
            struct sy_member_view member;
            struct sy_fragment_view fragment;
            if (!sy_core_member(rig->core, m, &member) || !member.connected) {
                continue;
            }
            rig_apply(rig, m, 0);
            rig_step(rig, m);
            if (sy_core_fragment(rig->core, 0, &fragment) && fragment.round_open) {
                rig_push(rig, m, 0, fragment.open_round, (failing >> member.learner & 1) != 0 ? (double)NAN : 1);
            }
            if (rig_count(rig, SY_ACT_MERGE) > 0) {
                rig_commit(rig, 0);
            }
        }
    }
}

static void restart(struct rig *rig, uint32_t learner)
{
    static uint64_t nonce = 1000;
    for (uint32_t m = 0; m < sy_core_members(rig->core); m++) {
        struct sy_member_view member;
        if (sy_core_member(rig->core, m, &member) && member.connected && member.learner == learner) {
            sy_core_on_leave(rig->core, rig->now_ns, m, SY_LEAVE_LOST);
            rig_event(rig);
        }
    }
    uint32_t m;
    const struct dl_wire_hello hello = rig_hello_of(rig, (int32_t)learner, nonce++);
    CU_ASSERT_EQUAL_FATAL(rig_hello(rig, &hello, &m), DL_OK);
    rig->members[m] = (struct rig_member){.pull_within = DL_UNBOUNDED};
}

static bool has_failed_with_nan(const struct rig *rig)
{
    struct sy_core_view view = rig_view(rig);
    return view.phase == SY_ENDED && view.stop_result == DL_STOP_FAILED && strcmp(view.roll_back_to, "1.17") == 0 &&
           strstr(view.message, "the model gives NaN") != NULL && strstr(view.message, "to checkpoint 1.17") != NULL &&
           strcmp(view.degraded, DL_DEGRADED_WORSE) == 0 && view.is_spoiled;
}

static void test_a_job_stops_when_restarts_do_not_help(void)
{
    struct rig *rig = start(2);
    train(rig, 100, 0);
    uint64_t good_tokens = rig_view(rig).good_tokens;
    CU_ASSERT(good_tokens > 0 && good_tokens < rig_view(rig).tokens);
    train(rig, 20, 3);
    restart(rig, 0);
    train(rig, 20, 3);
    CU_ASSERT_EQUAL(rig_view(rig).phase, SY_TRAINING);
    restart(rig, 1);
    train(rig, 20, 3);
    CU_ASSERT(has_failed_with_nan(rig) && rig_view(rig).good_tokens == good_tokens);
    rig_free(rig);
}

static void test_the_failure_says_what_is_known_of_the_good_checkpoint(void)
{
    static const struct {
        const char *id, *advice;
    } rows[] = {{"1.17", "and roll back to checkpoint 1.17"},
                {"", "and start again: no checkpoint is older"},
                {NULL, "and roll back to `good` if the bucket has it"}};
    for (size_t i = 0; i < 2 * DL_COUNT_OF(rows); i++) {
        struct rig *rig = start(2);
        train(rig, 100, 0);
        sy_core_set_good_checkpoint(rig->core, rows[i / 2].id);
        train(rig, 20, 3);
        if (i % 2 == 0) {
            rig->spec->training.token_budget = rig_view(rig).tokens;
        } else {
            restart(rig, 0);
            train(rig, 20, 3);
            restart(rig, 1);
        }
        train(rig, 5000, 3);
        const struct sy_core_view view = rig_view(rig);
        CU_ASSERT(view.phase == SY_ENDED && view.stop_result == DL_STOP_FAILED);
        CU_ASSERT_PTR_NOT_NULL(strstr(view.message, rows[i / 2].advice));
        rig_free(rig);
    }
}

static void test_a_job_that_ends_with_nan_has_failed(void)
{
    struct rig *rig = start(2);
    train(rig, 5000, 0);
    rig->spec->training.token_budget = rig_view(rig).tokens + 2 * 30 * RIG_STEP_TOKENS;
    train(rig, 5000, 3);
    CU_ASSERT_TRUE(has_failed_with_nan(rig));
    rig_free(rig);
}

static void test_faulty_learners_fail_no_job(void)
{
    struct rig *rig = start(2);
    for (int i = 0; i < 5; i++) { /* One always fails, and at times both do. */
        train(rig, 50, 2);
        train(rig, 20, 3);
        restart(rig, 1);
    }
    rig->spec->training.token_budget = rig_view(rig).tokens + 2 * 100 * RIG_STEP_TOKENS;
    train(rig, 5000, 2);
    CU_ASSERT(rig_view(rig).phase == SY_ENDED && rig_view(rig).stop_result == DL_STOP_SUCCEEDED);
    rig_free(rig);
}

static void test_a_faulty_learner_fails_no_job_while_the_others_are_away(void)
{
    struct rig *rig = start(2);
    train(rig, 100, 0);
    sy_core_on_leave(rig->core, rig->now_ns, 1, SY_LEAVE_GOODBYE);
    rig_event(rig);
    for (int i = 0; i < 5; i++) {
        train(rig, 20, 1);
        restart(rig, 0);
    }
    struct sy_core_view view = rig_view(rig);
    CU_ASSERT(view.phase != SY_ENDED && !view.is_spoiled && view.verdicts[DL_VERDICT_NOT_FINITE] >= 5);
    rig_free(rig);
}

static void test_a_stranger_fails_no_open_job(void)
{
    struct rig *rig = start(1);
    rig->spec->sync.trust = DL_TRUST_OPEN;
    sy_core_set_remote(rig->core, 0, true);
    for (int i = 0; i < 5; i++) {
        train(rig, 20, 1);
        restart(rig, 0);
    }
    CU_ASSERT(rig_view(rig).phase == SY_TRAINING && rig_view(rig).verdicts[DL_VERDICT_NOT_FINITE] >= 5);
    rig_free(rig);
}

UNIT_MAIN("core_nans", {"a job stops when restarts do not help", test_a_job_stops_when_restarts_do_not_help},
          {"the failure says what is known of the good checkpoint",
           test_the_failure_says_what_is_known_of_the_good_checkpoint},
          {"a job that ends with NaN has failed", test_a_job_that_ends_with_nan_has_failed},
          {"faulty learners fail no job", test_faulty_learners_fail_no_job},
          {"a lone faulty learner fails no job", test_a_faulty_learner_fails_no_job_while_the_others_are_away},
          {"a stranger fails no open job", test_a_stranger_fails_no_open_job})
