/* Tests what a scavenging pool takes and gives back, with the real controller in virtual time: on a cluster that other
 * teams share, under a quota, and with learners that cannot start. SIM_SEED=1 tells the story. */
#include "tests/unit/unit.h"
#include "tests/unit/virtual_obstacles.h"
#include "tests/unit/virtual_shared.h"

#define COOLDOWN 60
#define LOADING 30
#define START (LOADING + 30) /* From a pod with a node until the operator knows that it trains. */
#define ERROR_LIMIT 600      /* A pod may show an error for so long, */
#define JOIN_LIMIT 1800      /* and run without joining for so long. */
#define STEADY "{'name':'steady','replicas':1," PLAIN_TEMPLATE "},"
#define IDLE(max, more) "{'name':'idle','scavenge':{'max':" #max "}," more IN_GROUP("shared") "}"
#define REGULAR "{'name':'regular'," IN_GROUP("shared") "}"

static struct watched {
    int most_held;                /* Learners' pods on the shared nodes. */
    int degraded;                 /* Seconds. */
    int unasked, longest_unasked; /* Seconds in a row without a pending pod. */
} watched;

static struct quota {
    int hard;           /* Pods on the shared nodes; 0: there is no quota. */
    const char *exempt; /* A pool outside its scope. */
    int others;         /* What other workloads use of it. */
} quota;

static int count_in(const char *pool, bool only_placed)
{
    int count = 0;
    EACH_OBJECT(pod, &op_res_pods)
    {
        count += has_role(pod, "learner") && strcmp(label_of(pod, OP_LABEL_POOL), pool) == 0 &&
                 (!only_placed || node_of(pod) != NONE);
    }
    return count;
}

static bool is_degraded(void)
{
    const cJSON *item;
    cJSON_ArrayForEach(item, at(job()->json, "status", "conditions"))
    {
        if (dl_json_is(item, "type", "Degraded")) {
            return dl_json_is(item, "status", "True");
        }
    }
    return false;
}

static const char *pool_message(int index)
{
    const cJSON *pools = at(dl_json_member(job()->json, "status"), "learners", "pools");
    return dl_json_text(cJSON_GetArrayItem(pools, index), "message", "");
}

static void pass(int seconds)
{
    for (int i = 0; i < seconds; i++) {
        pass_seconds(1);
        watched.most_held = DL_MAX(watched.most_held, count_in("idle", true));
        watched.degraded += is_degraded();
        watched.unasked = shared.pending > 0 ? 0 : watched.unasked + 1;
        watched.longest_unasked = DL_MAX(watched.longest_unasked, watched.unasked);
    }
}

static bool is_in_scope(const struct object *pod)
{
    return group_of(pod)[0] != 0 && strcmp(label_of(pod, OP_LABEL_POOL), quota.exempt) != 0;
}

static enum dl_rc apply_quota(struct call *call)
{
    static char message[160];
    if (call->verb != CREATE || quota.hard == 0 || !is_in_scope(&(struct object){.json = call->body})) {
        return DL_OK;
    }
    int used = quota.others;
    EACH_OBJECT(pod, &op_res_pods)
    {
        used += is_in_scope(pod);
    }
    snprintf(message, sizeof message, "exceeded quota: team, requested: gpu=1, used: gpu=%d, limited: gpu=%d", used,
             quota.hard);
    call->message = message;
    return used >= quota.hard ? DL_EDENIED : DL_OK;
}

static void run_nodes(void)
{
    run_shared();
    run_obstacles();
}

static void add_quorum(const struct process *syncer, cJSON *status)
{
    (void)syncer;
    op_tree_set(status, "quorum",
                json_of("{'have':%d,'need':1}", cJSON_GetArraySize(dl_json_member(status, "learners"))));
}

static void begin_test(int replicas)
{
    static const struct op_controller_options options = {
        .render = {.syncer_image = "s", .worker_image = "w", .scavenge_priority_class = "low"},
        .key_namespace = "a",
        .key_name = "key",
        .poll_ns = 10 * S};
    begin_world(1, &(struct world){.shards = 1,
                                   .replicas = replicas,
                                   .budget = FOR_GOOD,
                                   .join_seconds = LOADING,
                                   .stop_seconds = 5,
                                   .options = &options,
                                   .complete_status = add_quorum});
    api.admit = apply_quota;
    watched = (struct watched){0};
    quota = (struct quota){.exempt = ""};
    obstacle = (struct obstacle){.node = NONE, .rank = NONE};
}

/* Each pod takes a whole node. */
static void begin(int replicas, int min, const char *pools)
{
    begin_test(replicas);
    begin_shared(1, 0, NODE_GPUS);
    world.run_more = run_nodes;
    create_job(16, pools);
    PATCH_WITH(job(), "{'spec':{'learners':{'min':%d}}}", min);
}

static void leave_nodes(int count)
{
    for (int node = 0; node < SHARED_NODES; node++) {
        shared.theirs[node] = node < count ? 0 : NODE_GPUS;
    }
}

static void restart_operator(void)
{
    stop_operator();
    pass(5);
    start_operator();
}

static int count_warnings(void)
{
    return *recorded("Unschedulable") + *recorded("QuotaExceeded") + *recorded("Queued");
}

static bool has_metric(const char *series)
{
    struct dl_metrics metrics;
    struct dl_buf out;
    dl_buf_init(&out, 1 << 20);
    dl_metrics_begin(&metrics, &out);
    op_controller_metrics(controller, &metrics);
    DL_AUTO_FREE char *text = dl_buf_take(&out);
    return text != NULL && strstr(text, series) != NULL;
}

/* --- a full cluster --- */

static void test_free_capacity_is_asked_for_within_two_cooldowns(void)
{
    static const struct {
        const char *pools;
        int replicas, pods, free_nodes;
    } rows[] = {{IDLE(4, ""), 0, 4, 0},
                {IDLE(4, "'podsPerLearner':2,"), 0, 8, 1},
                {IDLE(4, "'podsPerLearner':2,"), 1, 8, 1}}; /* A replica is withdrawn, and not taken back. */
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        begin(rows[i].replicas, 0, rows[i].pools);
        leave_nodes(rows[i].free_nodes);
        pass(3600);
        CU_ASSERT(watched.longest_unasked > COOLDOWN && watched.longest_unasked <= 2 * COOLDOWN + 2);
        leave_nodes(SHARED_NODES);
        WITHIN(2 * COOLDOWN + 5, count_in("idle", true) > rows[i].free_nodes);
        WITHIN(3 * COOLDOWN + START, count_training("shared") == rows[i].pods);
        end_world();
    }
}

static void test_waiting_is_normal(void)
{
    for (int row = 0; row < 4; row++) {
        bool has_quota = row / 2 == 1;
        begin(row % 2, 0, IDLE(4, ""));
        WITHIN(4 * COOLDOWN + START, count_training("shared") == 4);
        pass(30);
        CU_ASSERT(has_condition("Degraded", "AsWanted", "") && pool_message(0)[0] == 0);
        watched.degraded = 0;
        quota.hard = quota.others = has_quota ? 4 : 0;
        leave_nodes(0);
        pass(60);
        const char *cause = has_quota ? "exceeded quota: team" : "Insufficient nvidia.com/gpu";
        int untold = 0;
        for (int second = 0; second < 900; second++) {
            pass(1);
            untold += strstr(pool_message(0), cause) == NULL ||
                      !has_condition("Degraded", "WaitingForCapacity", cause) ||
                      strstr(text_at(job()->json, "status", "message"), cause) == NULL;
        }
        CU_ASSERT(has_metric("diloco_job_waiting{job_namespace=\"a\",diloco_job=\"demo\"") &&
                  !has_metric("diloco_job_degraded{"));
        CU_ASSERT(untold == 0 && watched.degraded == 0 && count_warnings() == 0);
        if (row % 2 == 1) { /* The owner needs that replica. */
            PATCH_WITH(job(), "{'spec':{'learners':{'min':1}}}");
            WITHIN(30, has_condition("Degraded", has_quota ? "QuotaExceeded" : "Unschedulable", cause));
        }
        quota.others = 0;
        leave_nodes(SHARED_NODES);
        WITHIN(5 * COOLDOWN + START, count_training("shared") == 4 && pool_message(0)[0] == 0 && !is_degraded());
        end_world();
    }
}

static void test_a_regular_learner_without_room_is_a_problem(void)
{
    begin(1, 0, IDLE(4, "") "," REGULAR);
    leave_nodes(0);
    WITHIN(60, has_condition("Degraded", "Unschedulable", "Insufficient"));
    end_world();
}

/* --- quotas --- */

static void scale(int replicas)
{
    world.replicas = replicas;
    PATCH_WITH(job(), "{'spec':{'learners':{'replicas':%d}}}", replicas);
}

static void test_regular_learners_get_the_quota(void)
{
    static const struct {
        const char *pools;
        int pods, free_nodes; /* With few nodes, a pending pod holds quota. */
    } rows[] = {{IDLE(8, "") "," REGULAR, 1, SHARED_NODES},
                {IDLE(8, "") ",{'name':'regular','podsPerLearner':2," IN_GROUP("shared") "}", 2, SHARED_NODES},
                {"{'name':'idle','scavenge':{'max':8}," IN_GROUP("nowhere") "}," REGULAR, 1, 0}};
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        int pods = rows[i].pods, scavenged = rows[i].free_nodes > 0 ? 7 - pods : 1;
        begin(1, 1, rows[i].pools);
        quota.hard = pods + scavenged;
        WITHIN(5 * COOLDOWN, count_in("idle", false) == scavenged);
        watched.degraded = 0;
        pass(600);
        CU_ASSERT(watched.degraded == 0 && count_warnings() == 0);
        int replicas = scavenged > 1 ? 3 : 2, displaced = (replicas - 1) * pods;
        scale(replicas);
        WITHIN(20 + displaced * 45, count_in("regular", true) == replicas * pods);
        pass(600);
        CU_ASSERT(count_in("regular", true) == replicas * pods && count_in("idle", false) == scavenged - displaced);
        CU_ASSERT(*recorded("LearnerNeedsRoom") == displaced && !is_degraded());
        end_world();
    }
}

static void test_learners_outside_the_quota_stay(void)
{
    begin(1, 1, IDLE(6, "") "," REGULAR);
    quota = (struct quota){.hard = 1, .exempt = "idle"};
    WITHIN(4 * COOLDOWN + START, count_training("shared") == 7);
    scale(2);
    pass(590);
    CU_ASSERT(*recorded("LearnerNeedsRoom") == 1 && count_training("shared") == 7);
    end_world();
}

/* --- learners that cannot start --- */

static bool status_names(const char *cause)
{
    DL_AUTO_FREE char *text = cJSON_PrintUnformatted(at(job()->json, "status", "conditions"));
    return is_degraded() && strstr(text, cause) != NULL;
}

static void test_a_start_error_stops_growth(void)
{
    for (enum obstacle_kind kind = IMAGE; kind < OBSTACLE_KINDS; kind++) {
        for (int pods = 1; pods <= 2; pods++) {
            begin(1, 1, pods == 1 ? STEADY IDLE(8, "") : STEADY IDLE(4, "'podsPerLearner':2,"));
            obstacle.kind = kind;
            obstacle.rank = pods == 2 && kind != EXIT ? 1 : NONE;
            WITHIN(COOLDOWN + 150, status_names(obstacle_kinds[kind].cause));
            pass(ERROR_LIMIT);
            /* A script that never joins looks like one that loads, for the first two minutes. */
            CU_ASSERT(watched.most_held <= (kind == HANG ? 7 : pods));
            end_world();
        }
    }
}

/* Behind an autoscaler, all nodes are ordered before the first error shows. */
static void test_one_learner_keeps_trying(void)
{
    for (enum obstacle_kind kind = IMAGE; kind < OBSTACLE_KINDS; kind++) {
        for (int pods = 1; pods <= 2; pods++) {
            begin_test(1);
            begin_cloud(KARPENTER, 150, 5);
            world.run_more = run_obstructed_cloud;
            obstacle.kind = kind;
            obstacle.rank = pods == 2 && kind != EXIT ? 1 : NONE;
            create_job(16, pods == 1 ? STEADY "{'name':'idle','scavenge':{'max':6}," IN_GROUP("spot") "}"
                                     : STEADY
                               "{'name':'idle','podsPerLearner':2,'scavenge':{'max':3}," IN_GROUP("spot") "}");
            WITHIN(2 * COOLDOWN + 2 * SCAN_SECONDS, count_machines(SPOT, false) == 6);
            WITHIN(240 + (kind == HANG ? JOIN_LIMIT : ERROR_LIMIT),
                   count_in("idle", false) <= pods && count_machines(SPOT, false) <= 2 * pods);
            restart_operator();
            int most = 0;
            for (int second = 0; second < 300; second++) {
                pass(1);
                most = DL_MAX(most, learners_status("desired"));
            }
            CU_ASSERT_EQUAL(most, 2);
            obstacle.kind = NO_OBSTACLE;
            if (kind == EXIT) { /* Such a script is tried again only after an edit. */
                PATCH_WITH(job(), "{'spec':{'learners':{'max':15}}}");
            }
            WITHIN(2 * ERROR_LIMIT + 3 * COOLDOWN + 150, count_training("spot") == 6);
            end_world();
        }
    }
}

static void test_a_pool_remembers_the_failure_of_a_learner_that_lost_its_node(void)
{
    begin_test(1);
    begin_cloud(KARPENTER, 150, 5);
    world.run_more = run_obstructed_cloud;
    obstacle.kind = IMAGE;
    create_job(16, STEADY "{'name':'idle','scavenge':{'max':6}," IN_GROUP("spot") "}");
    pass(400 + ERROR_LIMIT);
    set_stock(SPOT, 0);
    WITHIN(900, learners_status("desired") == 1);
    restart_operator();
    int ordered = cloud.groups[SPOT].ordered;
    set_stock(SPOT, 6);
    pass(ERROR_LIMIT);
    CU_ASSERT_EQUAL(cloud.groups[SPOT].ordered, ordered + 1);
    obstacle.kind = NO_OBSTACLE;
    WITHIN(2 * ERROR_LIMIT, count_training("spot") == 6);
    end_world();
}

/* The bad node stays empty, so the scheduler would choose it whenever it may. */
static void test_a_bad_node_delays_growth_only_once(void)
{
    static const enum obstacle_kind kinds[] = {MOUNT, ATTACH, CRASH};
    for (size_t i = 0; i < DL_COUNT_OF(kinds); i++) {
        begin(1, 1, STEADY IDLE(8, ""));
        obstacle = (struct obstacle){.kind = kinds[i], .node = NODES, .rank = NONE};
        leave_nodes(4);
        WITHIN(COOLDOWN + 20 + (kinds[i] == CRASH ? 150 : ERROR_LIMIT) + START, count_training("shared") == 1);
        CU_ASSERT_EQUAL(watched.most_held, 1);
        WITHIN(2 * COOLDOWN + START, count_training("shared") == 3);
        pass(600);
        leave_nodes(SHARED_NODES);
        WITHIN(4 * COOLDOWN + START, count_training("shared") == 7);
        end_world();
    }
}

/* The longer pull outlasts its first limit. */
static void test_a_slow_pull_is_no_error(void)
{
    for (int pull_seconds = 1200; pull_seconds <= 4000; pull_seconds += 2800) {
        begin_test(1);
        begin_cloud(KARPENTER, 1, pull_seconds);
        create_job(16, STEADY "{'name':'idle','scavenge':{'max':4}," IN_GROUP("spot") "}");
        WITHIN(3 * COOLDOWN + 30, count_in("idle", true) == 4);
        WITHIN(3600 + 60 + pull_seconds + 3 * COOLDOWN, count_training("spot") == 4);
        CU_ASSERT_EQUAL(*recorded("ScaleDown"), 0);
        CU_ASSERT(cloud.groups[SPOT].ordered <= (pull_seconds > 3600 ? 8 : 4));
        end_world();
    }
}

UNIT_MAIN("controller_scavenge",
          {"free capacity is asked for within two cooldowns", test_free_capacity_is_asked_for_within_two_cooldowns},
          {"waiting is normal", test_waiting_is_normal},
          {"a regular learner without room is a problem", test_a_regular_learner_without_room_is_a_problem},
          {"regular learners get the quota", test_regular_learners_get_the_quota},
          {"learners outside the quota stay", test_learners_outside_the_quota_stay},
          {"a start error stops growth", test_a_start_error_stops_growth},
          {"one learner keeps trying", test_one_learner_keeps_trying},
          {"a pool remembers the failure of a learner that lost its node",
           test_a_pool_remembers_the_failure_of_a_learner_that_lost_its_node},
          {"a bad node delays growth only once", test_a_bad_node_delays_growth_only_once},
          {"a slow pull is no error", test_a_slow_pull_is_no_error})
