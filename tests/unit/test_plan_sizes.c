/* Tests the sizing policy through the planner: shrinking, starting small, growing, flapping and excluded sizes. */
#include "common/mem.h"
#include "tests/unit/plan_rig.h"

#define SETTLE (10 * S)
#define HOUR (3600 * S)

/* Learners have 2, 4, 6 or 8 pods. With `rooms` they run on one machine. */
static void begin(struct world *w, uint32_t learners, const uint32_t *rooms)
{
    world_init(w, 1, learners, 8);
    w->wanted.pools[0].sizes = (struct op_sizes){.min = 2, .max = 8, .step = 2};
    w->wanted.pools[0].gang_pending_ns = 300 * S;
    w->wanted.limits.settle_ns = SETTLE;
    w->wanted.rooms = rooms;
    world_step(w);
}

/* Plans once a second. What is asked to stop is gone a second later. */
static void pass(struct world *w, int64_t ns)
{
    world_step(w);
    for (int64_t until_ns = w->now + ns; w->now < until_ns;) {
        w->now += S;
        for (uint32_t i = 0; i < w->count; i++) {
            w->instances[i].state = w->instances[i].state == OP_TERMINATING ? OP_ENDED : w->instances[i].state;
        }
        world_step(w);
    }
}

static struct op_instance *learner(struct world *w, uint32_t id)
{
    return world_get(w, OP_LEARNER, id);
}

static void preempt(struct world *w, uint32_t id, uint32_t room)
{
    learner(w, id)->room = room;
    world_end(w, OP_LEARNER, id, OP_END_PREEMPTED, 0);
    pass(w, 0);
}

static void test_a_learner_shrinks_at_once_and_grows_when_room_lasts(void)
{
    struct world w;
    begin(&w, 2, NULL);
    CU_ASSERT(learner(&w, 0)->size == 8 && op_planner_spares(w.planner, 0).count == 0);
    preempt(&w, 0, 7);
    CU_ASSERT(learner(&w, 0)->size == 6 && op_planner_spares(w.planner, 0).count == 2);
    CU_ASSERT(w.plan.pools[0].size == 14 && w.plan.pools[0].shrunk == 1);
    CU_ASSERT_STRING_EQUAL(w.plan.message, "2/2 learners connected, 1 below full size");
    learner(&w, 0)->room = 7; /* Less than a step. */
    pass(&w, 3 * SETTLE);
    for (int i = 0; i < 3; i++) {
        learner(&w, 0)->room = 8;
        pass(&w, SETTLE - S);
        learner(&w, 0)->room = 6;
        pass(&w, S);
    }
    CU_ASSERT_EQUAL(learner(&w, 0)->incarnation, 2);
    learner(&w, 0)->room = 8;
    pass(&w, SETTLE + S);
    CU_ASSERT(learner(&w, 0)->size == 8 && learner(&w, 0)->incarnation == 3 && learner(&w, 1)->incarnation == 1);
    preempt(&w, 1, 1); /* Below the minimum it asks for everything again. */
    CU_ASSERT_EQUAL(learner(&w, 1)->size, 8);
    world_release(&w);
}

static int64_t time_to_grow(struct world *w)
{
    int64_t from_ns = w->now;
    learner(w, 0)->room = 8;
    while (learner(w, 0)->size < 8 && w->now < from_ns + HOUR) {
        pass(w, S);
    }
    return w->now - from_ns - S;
}

static void test_flapping_capacity_doubles_the_wait(void)
{
    struct world w;
    begin(&w, 1, NULL);
    for (int flaps = 0; flaps < 8; flaps++) {
        pass(&w, 15 * S);
        preempt(&w, 0, 6);
        CU_ASSERT_EQUAL(time_to_grow(&w), SETTLE << DL_MIN(flaps, 5));
    }
    pass(&w, 4 * SETTLE);
    preempt(&w, 0, 6);
    CU_ASSERT_EQUAL(time_to_grow(&w), SETTLE);
    world_release(&w);
}

static uint32_t spares(struct world *w)
{
    return op_planner_spares(w->planner, 0).count;
}

static void test_no_spare_waits_out_a_flap(void)
{
    struct world w;
    begin(&w, 1, NULL);
    preempt(&w, 0, 6);
    CU_ASSERT_EQUAL(time_to_grow(&w), SETTLE);
    pass(&w, 15 * S);
    preempt(&w, 0, 6);
    pass(&w, 2 * SETTLE - S);
    CU_ASSERT_EQUAL(spares(&w), 0);
    pass(&w, S);
    CU_ASSERT_EQUAL(spares(&w), 2);
    world_release(&w);
}

static void test_spares_that_bring_no_growth_are_given_up(void)
{
    struct world w;
    begin(&w, 1, NULL);
    preempt(&w, 0, 6);
    pass(&w, HOUR);
    CU_ASSERT_EQUAL(spares(&w), 2); /* Pending ones cost nothing. */
    for (int round = 1; round < 4; round++) {
        learner(&w, 0)->room = 7; /* Less than a step. */
        pass(&w, SETTLE + 300 * S);
        CU_ASSERT_EQUAL(spares(&w), 2);
        pass(&w, S);
        learner(&w, 0)->room = 6;
        pass(&w, (300 * S << round) - S);
        CU_ASSERT_EQUAL(spares(&w), 0);
        pass(&w, S);
    }
    CU_ASSERT_EQUAL(time_to_grow(&w), SETTLE);
    world_release(&w);
}

static void test_pods_are_kept_only_for_a_start_that_comes_soon(void)
{
    for (int cause = 0; cause < 4; cause++) {
        struct world w;
        begin(&w, 1, NULL);
        CU_ASSERT(!op_planner_keeps_pods(w.planner, 0, 1));
        w.wanted.endpoints_known = false;
        preempt(&w, 0, 6);
        CU_ASSERT(op_planner_keeps_pods(w.planner, 0, 1));
        w.wanted.endpoints_known = cause == 0;
        w.wanted.suspend = cause == 1;
        w.wanted.pools[0].replicas = cause == 2 ? 0 : 1;
        pass(&w, cause == 3 ? 120 * S : 0);
        CU_ASSERT(!op_planner_keeps_pods(w.planner, 0, 1) && !op_planner_keeps_pods(w.planner, 0, 2));
        world_release(&w);
    }
}

static void test_a_learner_trains_as_long_as_its_start_took(void)
{
    struct world w;
    begin(&w, 1, NULL);
    w.is_loading = true;
    preempt(&w, 0, 4);
    learner(&w, 0)->room = 8;
    pass(&w, 50 * S);
    learner(&w, 0)->connected = true;
    CU_ASSERT_EQUAL(time_to_grow(&w), 50 * S);
    world_release(&w);
}

static void test_learners_grow_one_at_a_time(void)
{
    struct world w;
    begin(&w, 2, NULL);
    preempt(&w, 0, 4);
    preempt(&w, 1, 4);
    learner(&w, 0)->room = learner(&w, 1)->room = 8;
    w.is_loading = true;
    pass(&w, SETTLE);
    CU_ASSERT(w.plan.is_resizing);
    pass(&w, 3 * SETTLE);
    CU_ASSERT(learner(&w, 0)->size == 8 && learner(&w, 1)->size == 4 && !w.plan.is_resizing);
    learner(&w, 0)->connected = true;
    pass(&w, S);
    CU_ASSERT_EQUAL(learner(&w, 1)->size, 8);
    world_release(&w);
}

static void leave_pending(struct world *w, uint32_t placed, bool is_unschedulable)
{
    struct op_instance *it = learner(w, 0);
    it->state = OP_PENDING;
    it->unschedulable = is_unschedulable;
    it->room = placed;
    pass(w, 2 * SETTLE);
}

static void test_a_learner_starts_small(void)
{
    struct world w;
    begin(&w, 1, NULL);
    leave_pending(&w, 1, true);
    CU_ASSERT_EQUAL(learner(&w, 0)->incarnation, 1);
    leave_pending(&w, 5, true);
    CU_ASSERT_EQUAL(learner(&w, 0)->size, 4);
    w.wanted.pools[0].is_all_or_none = true;
    leave_pending(&w, 0, false); /* A gang scheduler places none. */
    CU_ASSERT_EQUAL(learner(&w, 0)->size, 2);
    leave_pending(&w, 0, false);
    CU_ASSERT_EQUAL(learner(&w, 0)->incarnation, 3);
    world_release(&w);
}

static void test_a_learner_leaves_a_terminating_node_unless_it_holds_the_only_weights(void)
{
    struct world w;
    begin(&w, 2, NULL);
    learner(&w, 0)->has_notice = w.wanted.holds_learners = true;
    learner(&w, 0)->room = 7;
    pass(&w, 3 * SETTLE);
    CU_ASSERT(learner(&w, 0)->incarnation == 1 && learner(&w, 0)->state == OP_RUNNING);
    w.wanted.holds_learners = false;
    pass(&w, 2 * S);
    CU_ASSERT(learner(&w, 0)->incarnation == 2 && learner(&w, 0)->size == 6 && learner(&w, 1)->incarnation == 1);
    world_release(&w);
}

static void test_a_resize_never_costs_a_place_in_kueue(void)
{
    struct world w;
    begin(&w, 1, NULL);
    w.wanted.pools[0].is_all_or_none = w.wanted.pools[0].is_queued = true;
    leave_pending(&w, 0, false);
    pass(&w, HOUR);
    CU_ASSERT(learner(&w, 0)->size == 8 && learner(&w, 0)->incarnation == 1);

    /* It is admitted, but three pods find no node. It keeps its quota for as long as any gang would. */
    struct op_instance *gang = learner(&w, 0);
    gang->pods = gang->pods_seen = 8;
    gang->room = gang->pods_placed = 5;
    gang->unschedulable = true;
    pass(&w, 299 * S);
    CU_ASSERT_EQUAL(learner(&w, 0)->incarnation, 1);
    pass(&w, 3 * S);
    CU_ASSERT(learner(&w, 0)->size == 4 && learner(&w, 0)->incarnation == 2);

    learner(&w, 0)->room = 8;
    pass(&w, HOUR);
    CU_ASSERT(learner(&w, 0)->incarnation == 2 && op_planner_spares(w.planner, 0).count == 0);
    preempt(&w, 0, 3);
    CU_ASSERT_EQUAL(learner(&w, 0)->size, 8);
    world_release(&w);
}

static void test_a_refused_start_is_repeated_at_the_minimum(void)
{
    struct world w;
    begin(&w, 0, NULL);
    w.wanted.pools[0].replicas = 1;
    op_plan_make(w.planner, &w.wanted, &w.progress, w.instances, w.count, w.now, &w.plan);
    CU_ASSERT_FATAL(w.plan.change_count == 1 && w.plan.changes[0].size == 8);
    op_plan_on_start_failed(w.planner, &w.wanted, &w.plan.changes[0], w.now);
    pass(&w, 2 * S);
    CU_ASSERT_EQUAL(learner(&w, 0)->size, 2);
    world_release(&w);
}

static void test_a_node_is_found_lost_after_the_other_pods_failed(void)
{
    struct world w;
    begin(&w, 1, NULL);
    struct op_instance gang = *learner(&w, 0);
    world_end(&w, OP_LEARNER, 0, OP_END_EXIT, 1);
    world_step(&w);
    gang.state = OP_LOST;
    gang.pods_lost = 1;
    w.instances[w.count++] = gang;
    pass(&w, 2 * S);
    CU_ASSERT_EQUAL(learner(&w, 0)->size, 6);
    world_release(&w);
}

static void test_a_size_that_does_not_fit_is_excluded_for_the_pool(void)
{
    struct world w;
    begin(&w, 2, NULL);
    preempt(&w, 0, 4);
    world_end(&w, OP_LEARNER, 0, OP_END_OUT_OF_MEMORY, 137);
    pass(&w, 2 * S);
    CU_ASSERT_EQUAL(learner(&w, 0)->size, 8);
    DL_AUTO_FREE char *saved = planner_save(w.planner, &w.wanted);
    planner_restart(&w.planner, &w.wanted, saved);
    leave_pending(&w, 5, true);
    CU_ASSERT_EQUAL(learner(&w, 0)->incarnation, 3);
    leave_pending(&w, 6, true);
    CU_ASSERT_EQUAL(learner(&w, 0)->size, 6);
    preempt(&w, 1, 2);
    CU_ASSERT_EQUAL(learner(&w, 1)->size, 8);
    w.wanted.generation++; /* The template was edited. */
    pass(&w, 15 * S);
    preempt(&w, 1, 2);
    CU_ASSERT_EQUAL(learner(&w, 1)->size, 2);
    world_release(&w);
}

static void crash(struct world *w)
{
    world_end(w, OP_LEARNER, 0, OP_END_EXIT, 1);
    pass(w, 9 * S);
}

static void test_exclusions_double_and_spare_sizes_that_ran_well(void)
{
    uint32_t rooms[DL_SPEC_LEARNERS_MAX] = {3};
    struct world w;
    begin(&w, 1, rooms);
    for (int64_t hours = 1; hours <= 2; hours++) {
        CU_ASSERT_EQUAL(learner(&w, 0)->size, 2);
        crash(&w);
        crash(&w);
        pass(&w, hours * HOUR - 10 * S);
        CU_ASSERT(world_alive(&w, OP_LEARNER) == 0 && w.plan.phase == OP_JOB_RUNNING);
        pass(&w, S);
    }
    pass(&w, w.wanted.limits.healthy_ns);
    crash(&w);
    crash(&w);
    CU_ASSERT_EQUAL(world_alive(&w, OP_LEARNER), 1);
    world_release(&w);
}

static void test_one_machine_waits_for_room_and_kills_what_does_not_stop(void)
{
    uint32_t rooms[DL_SPEC_LEARNERS_MAX] = {1};
    struct world w;
    begin(&w, 1, rooms);
    CU_ASSERT_EQUAL(world_alive(&w, OP_LEARNER), 0);
    rooms[0] = 5;
    pass(&w, 0);
    CU_ASSERT_EQUAL(learner(&w, 0)->size, 4);
    rooms[0] = 6;
    pass(&w, SETTLE);
    CU_ASSERT(learner(&w, 0)->state == OP_TERMINATING && w.kills == 0);
    w.now += w.wanted.limits.finish_ns;
    world_step(&w);
    CU_ASSERT_EQUAL(w.kills, 1);
    pass(&w, S);
    CU_ASSERT_EQUAL(learner(&w, 0)->size, 6);
    world_release(&w);
}

static void test_scavenging_waits_for_full_size(void)
{
    struct world w;
    begin(&w, 1, NULL);
    preempt(&w, 0, 6);
    w.wanted.pools[0].scavenges = true;
    w.wanted.pools[0].scavenge_max = 2;
    pass(&w, 60 * S);
    CU_ASSERT_EQUAL(w.plan.desired, 1);
    time_to_grow(&w);
    pass(&w, S);
    CU_ASSERT_EQUAL(w.plan.desired, 2);
    world_release(&w);
}

UNIT_MAIN("plan_sizes",
          {"a learner shrinks at once and grows when room lasts",
           test_a_learner_shrinks_at_once_and_grows_when_room_lasts},
          {"flapping capacity doubles the wait", test_flapping_capacity_doubles_the_wait},
          {"no spare waits out a flap", test_no_spare_waits_out_a_flap},
          {"spares that bring no growth are given up", test_spares_that_bring_no_growth_are_given_up},
          {"pods are kept only for a start that comes soon", test_pods_are_kept_only_for_a_start_that_comes_soon},
          {"a learner trains as long as its start took", test_a_learner_trains_as_long_as_its_start_took},
          {"learners grow one at a time", test_learners_grow_one_at_a_time},
          {"a learner starts small", test_a_learner_starts_small},
          {"a learner leaves a terminating node, unless it holds the only weights",
           test_a_learner_leaves_a_terminating_node_unless_it_holds_the_only_weights},
          {"a resize never costs a place in Kueue", test_a_resize_never_costs_a_place_in_kueue},
          {"a refused start is repeated at the minimum", test_a_refused_start_is_repeated_at_the_minimum},
          {"a node is found lost after the other pods failed", test_a_node_is_found_lost_after_the_other_pods_failed},
          {"a size that does not fit is excluded for the pool", test_a_size_that_does_not_fit_is_excluded_for_the_pool},
          {"exclusions double and spare sizes that ran well", test_exclusions_double_and_spare_sizes_that_ran_well},
          {"one machine waits for room and kills what does not stop",
           test_one_machine_waits_for_room_and_kills_what_does_not_stop},
          {"scavenging waits for full size", test_scavenging_waits_for_full_size})
