/* Tests what the planner remembers across restarts, and how it deals with nodes on which learners crash. */
#include "common/mem.h"
#include "common/wire/wire.h"
#include "tests/unit/plan_rig.h"

static void restart(struct world *w)
{
    DL_AUTO_FREE char *saved = planner_save(w->planner, &w->wanted);
    planner_restart(&w->planner, &w->wanted, saved);
    DL_AUTO_FREE char *again = planner_save(w->planner, &w->wanted);
    CU_ASSERT_STRING_EQUAL(saved, again);
    w->wanted.incarnation_base += 100;
}

static void pass(struct world *w, int64_t seconds)
{
    w->now += seconds * S;
    world_step(w);
}

static void scavenge(struct world *w, uint32_t max)
{
    w->wanted.pools[0].scavenges = true;
    w->wanted.pools[0].scavenge_max = max;
    w->wanted.pools[0].cooldown_ns = 3 * S;
    for (int i = 0; i < 10; i++) {
        pass(w, 3);
        CU_ASSERT_EQUAL(w->stops, 0);
    }
}

/* Ends learner 0 on a node and waits out the backoff. */
static void end_on(struct world *w, const char *node, enum op_end end)
{
    world_get(w, OP_LEARNER, 0)->node = node;
    world_end(w, OP_LEARNER, 0, end, 1);
    world_step(w);
    pass(w, 8);
}

static bool avoids(const struct world *w, const char *node)
{
    const char *names[OP_SUSPECT_NODES_MAX];
    bool found = false;
    for (uint32_t count = op_planner_avoided_nodes(w->planner, names); count > 0; count--) {
        found = found || strcmp(names[count - 1], node) == 0;
    }
    return found;
}

static void test_scavenged_learners_stay(void)
{
    static const char *const records[] = {
        NULL,
        "[]",
        "{\"scavenging\":{\"default\":{\"extra\":1}}}",
        "{\"scavenging\":{\"default\":{\"extra\":4000000000}}}",
        ("{\"learner\":[{\"id\":2,\"pool\":\"gone\",\"givenUp\":\"CrashLoop\"},{\"id\":9,\"pool\":\"default\"},"
         "{\"id\":99999},7],\"nodes\":[1]}"),
    };
    struct world w;
    world_init(&w, 1, 1, 6);
    scavenge(&w, 6);
    for (size_t i = 0; i < DL_COUNT_OF(records); i++) { /* Missing, stale and damaged. */
        planner_restart(&w.planner, &w.wanted, records[i]);
        world_step(&w);
        CU_ASSERT(w.stops == 0 && w.starts == 0 && w.plan.running == 6);
    }
    restart(&w);
    w.count -= 2; /* Preempted while no operator was running. */
    world_step(&w);
    CU_ASSERT_EQUAL(w.starts, 2);
    w.wanted.pools[0].scavenge_max = 4;
    world_step(&w);
    CU_ASSERT_EQUAL(w.stops, 2);
    world_release(&w);
}

static void test_scavenging_leaves_other_pools_their_replicas(void)
{
    struct world w;
    world_init(&w, 1, 1, 4);
    w.wanted.pools[w.wanted.pool_count++] = (struct op_wanted_pool){.name = "steady", .replicas = 2};
    scavenge(&w, 4);
    CU_ASSERT(w.plan.pools[0].running == 2 && w.plan.pools[1].running == 2);
    world_release(&w);
}

static void test_restart_during_a_scale_down_picks_no_second_victim(void)
{
    struct world w;
    world_init(&w, 1, 2, 4);
    world_step(&w);
    world_get(&w, OP_LEARNER, 0)->state = OP_TERMINATING;
    world_get(&w, OP_LEARNER, 1)->state = OP_STARTING;
    w.wanted.pools[0].replicas = 1;
    restart(&w);
    world_step(&w);
    CU_ASSERT_EQUAL(w.stops, 0);
    world_release(&w);
}

static void test_ended_job_is_not_started_again(void)
{
    struct world w;
    world_init(&w, 1, 2, 4);
    w.wanted.limits.linger_ns = DL_AFTER_TRAINING_SECONDS * S;
    world_step(&w);
    w.progress.result = DL_STOP_SUCCEEDED;
    world_step(&w);
    world_end(&w, OP_SYNCER, 0, OP_END_EXIT, 0);
    world_end(&w, OP_LEARNER, 1, OP_END_EXIT, 0);
    world_step(&w);
    w.progress.result = -1; /* No syncer is left to tell. */
    restart(&w);
    pass(&w, 100);
    CU_ASSERT(w.starts == 0 && w.stops == 0); /* Learner 0 is still saving. */
    CU_ASSERT(w.plan.phase == OP_JOB_FINISHING && w.plan.reason == OP_REASON_COMPLETED);
    world_release(&w);
}

static void crash_three_times(struct world *w)
{
    world_init(w, 1, 2, 4);
    w->wanted.generation = 1;
    w->wanted.limits.retry_ns = OP_CLUSTER_RETRY_NS;
    world_step(w);
    for (int i = 0; i < 3; i++) {
        CU_ASSERT(!avoids(w, "bad"));
        end_on(w, "bad", OP_END_EXIT);
        restart(w);
    }
    CU_ASSERT(avoids(w, "bad") && world_get(w, OP_LEARNER, 0)->avoids_nodes);
}

static void test_bad_node_is_avoided_and_forgiven(void)
{
    struct world w;
    crash_three_times(&w);
    pass(&w, 1700);
    CU_ASSERT(avoids(&w, "bad") && w.plan.next_ns <= w.now + 100 * S);
    pass(&w, 100);
    CU_ASSERT(!avoids(&w, "bad"));
    for (int i = 0; i < 3; i++) {
        end_on(&w, "innocent", OP_END_OUT_OF_MEMORY);
        end_on(&w, "innocent", OP_END_PREEMPTED);
    }
    CU_ASSERT(!avoids(&w, "innocent"));
    for (int i = 0; i < 3 * (OP_SUSPECT_NODES_MAX + 1); i++) {
        char node[16];
        snprintf(node, sizeof node, "n%d", i / 3);
        world_get(&w, OP_LEARNER, 0)->is_rejected = true;
        end_on(&w, node, OP_END_EVICTED);
    }
    CU_ASSERT(!avoids(&w, "n0") && avoids(&w, "n1") && avoids(&w, "n16"));
    restart(&w);
    w.wanted.generation++; /* The user fixed the job while no operator was running. */
    world_step(&w);
    CU_ASSERT(!avoids(&w, "n1"));
    world_release(&w);
}

static void test_only_node_is_used_and_the_learner_retried(void)
{
    struct world w;
    crash_three_times(&w);
    world_get(&w, OP_LEARNER, 0)->state = OP_PENDING;
    world_get(&w, OP_LEARNER, 0)->unschedulable = true;
    pass(&w, 29);
    CU_ASSERT_EQUAL(w.stops, 0);
    pass(&w, 1);
    CU_ASSERT_EQUAL(w.stops, 1);
    end_on(&w, NULL, OP_END_DELETED);
    CU_ASSERT(!world_get(&w, OP_LEARNER, 0)->avoids_nodes);
    end_on(&w, "bad", OP_END_EXIT);
    restart(&w);
    pass(&w, 500);
    CU_ASSERT(w.plan.given_up == 1 && w.starts == 0);
    world_get(&w, OP_LEARNER, 1)->started_ns = w.now + 90 * S;
    pass(&w, 100);
    CU_ASSERT_EQUAL(w.starts, 0); /* No other learner has proved healthy yet. */
    pass(&w, 50);
    CU_ASSERT(w.plan.given_up == 0 && w.starts == 1 && world_get(&w, OP_LEARNER, 0)->avoids_nodes);
    world_release(&w);
}

static void test_quota_is_freed_one_instance_at_a_time(void)
{
    struct world w;
    world_init(&w, 1, 3, 3);
    world_step(&w);
    world_get(&w, OP_LEARNER, 1)->ready = false;
    w.wanted.needs_quota = true;
    const struct op_instance order[] = {{.kind = OP_EVALUATOR}, {.kind = OP_LEARNER, .id = 1}};
    for (size_t i = 0; i < DL_COUNT_OF(order); i++) {
        pass(&w, 6);
        CU_ASSERT(w.stops == 1 && world_get(&w, order[i].kind, order[i].id)->state == OP_TERMINATING);
        pass(&w, 60); /* Its quota is not free before it is gone. */
        CU_ASSERT_EQUAL(w.stops, 0);
        world_end(&w, order[i].kind, order[i].id, OP_END_EXIT, 0);
        pass(&w, 1);
        CU_ASSERT(w.stops == 0 && w.starts == 0 && w.plan.next_ns == w.now + 6 * S);
    }
    w.wanted.needs_quota = false;
    pass(&w, 0);
    CU_ASSERT(w.stops == 0 && w.starts == 2);
    world_release(&w);
}

UNIT_MAIN("plan_healing", {"quota is freed one instance at a time", test_quota_is_freed_one_instance_at_a_time},
          {"scavenged learners survive a restart", test_scavenged_learners_stay},
          {"scavenging leaves other pools their replicas", test_scavenging_leaves_other_pools_their_replicas},
          {"a restart picks no second victim", test_restart_during_a_scale_down_picks_no_second_victim},
          {"an ended job is not started again", test_ended_job_is_not_started_again},
          {"a bad node is avoided and forgiven", test_bad_node_is_avoided_and_forgiven},
          {"the only node is used, and the learner retried", test_only_node_is_used_and_the_learner_retried})
