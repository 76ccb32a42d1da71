/* Tests what the planner does about learners that never join, and what the job's conditions say of them. */
#include "operator/reconcile/conditions.h"
#include "tests/unit/plan_rig.h"

#define MINUTE (60 * S)

static void begin(struct world *w)
{
    world_init(w, 1, 1, 4);
    w->wanted.evaluator = false;
    w->is_loading = true;
    world_step(w);
}

/* Plans once a second, with a learner that the syncers list or not. What is asked to stop is gone a second later. */
static void pass(struct world *w, int64_t ns, bool is_heard, bool is_listed)
{
    for (int64_t until_ns = w->now + ns; w->now < until_ns; w->now += S) {
        for (struct op_instance *it = w->instances; it < w->instances + w->count; it++) {
            it->state = it->state == OP_TERMINATING ? OP_ENDED : it->state;
            it->is_absent = it->kind == OP_LEARNER && is_heard && !is_listed;
            it->has_joined = is_listed;
            it->join_ns = 30 * MINUTE;
        }
        world_step(w);
    }
}

static bool says(const struct world *w, enum dl_condition which, const char *text)
{
    struct op_conditions conditions = {0};
    op_conditions_update(&conditions, &(struct op_facts){.wanted = &w->wanted, .plan = &w->plan, .now_ns = w->now});
    const struct op_condition *it = &conditions.items[which];
    return it->status == OP_TRUE && strcmp(it->reason, "NotJoined") == 0 && strstr(it->message, text) != NULL;
}

static uint64_t incarnation(struct world *w)
{
    return world_get(w, OP_LEARNER, 0)->incarnation;
}

static void test_a_script_that_exits_without_joining_fails_the_job(void)
{
    struct world w;
    begin(&w);
    world_end(&w, OP_LEARNER, 0, OP_END_EXIT, 0);
    pass(&w, 20 * S, true, false);
    CU_ASSERT(w.plan.phase == OP_JOB_FAILED && says(&w, DL_CONDITION_FAILED, "learner 0 exited with 0"));
    world_release(&w);
}

static void test_a_script_that_has_joined_before_gets_another_try(void)
{
    struct world w;
    begin(&w);
    pass(&w, S, true, true);
    for (int i = 0; i < 2; i++) {
        world_end(&w, OP_LEARNER, 0, OP_END_EXIT, 0);
        pass(&w, 20 * S, true, false);
    }
    CU_ASSERT(incarnation(&w) == 3 && says(&w, DL_CONDITION_DEGRADED, "learner 0 exited with 0"));
    world_end(&w, OP_LEARNER, 0, OP_END_EXIT, 0);
    pass(&w, 20 * S, true, false);
    CU_ASSERT(w.plan.phase == OP_JOB_FAILED && says(&w, DL_CONDITION_FAILED, "diloco.Learner"));
    world_release(&w);
}

static void test_short_lives_that_are_reported_late_do_not_count(void)
{
    struct world w;
    begin(&w);
    for (int i = 0; i < 5; i++) {
        world_end(&w, OP_LEARNER, 0, OP_END_EXIT, 0);
        pass(&w, 5 * S, true, false);
        pass(&w, S, true, true);
        pass(&w, 20 * S, true, false);
    }
    CU_ASSERT(incarnation(&w) == 6 && w.plan.phase == OP_JOB_RUNNING && w.plan.absence == OP_ABSENCE_NONE);
    world_release(&w);
}

static void test_a_blocked_script_is_named_and_restarted_after_growing_limits(void)
{
    struct world w;
    begin(&w);
    pass(&w, MINUTE, true, false);
    CU_ASSERT_EQUAL(w.plan.absence, OP_ABSENCE_NONE);
    pass(&w, 28 * MINUTE, true, false);
    CU_ASSERT(incarnation(&w) == 1 && says(&w, DL_CONDITION_DEGRADED, "learner 0 has run"));
    pass(&w, 60 * MINUTE, true, false);
    CU_ASSERT_EQUAL(incarnation(&w), 2);
    pass(&w, 2 * MINUTE, true, false);
    CU_ASSERT_EQUAL(incarnation(&w), 3);
    world_release(&w);
}

static void test_a_learner_that_may_have_joined_is_left_alone(void)
{
    struct world w;
    begin(&w);
    pass(&w, 60 * MINUTE, false, false);
    pass(&w, S, true, true);
    pass(&w, 60 * MINUTE, true, false); /* A new syncer does not know it. */
    CU_ASSERT_EQUAL(w.plan.absence, OP_ABSENCE_NONE);
    planner_restart(&w.planner, &w.wanted, NULL);
    pass(&w, 60 * MINUTE, true, false);
    CU_ASSERT_EQUAL(incarnation(&w), 1);
    world_release(&w);
}

UNIT_MAIN("plan_join",
          {"a script that exits without joining fails the job", test_a_script_that_exits_without_joining_fails_the_job},
          {"a script that has joined before gets another try", test_a_script_that_has_joined_before_gets_another_try},
          {"short lives that are reported late do not count", test_short_lives_that_are_reported_late_do_not_count},
          {"a blocked script is named and restarted after growing limits",
           test_a_blocked_script_is_named_and_restarted_after_growing_limits},
          {"a learner that may have joined is left alone", test_a_learner_that_may_have_joined_is_left_alone})
