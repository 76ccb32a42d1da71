/* Tests how scavenged learners give DRA devices back, with the real controller in virtual time. SIM_SEED=1 tells the
 * story. tests/cluster/long_sharing.py has the real scheduler. */
#include "tests/unit/unit.h"
#include "tests/unit/virtual_devices.h"

#define IDLE(gpus, max) "{'name':'idle','scavenge':{'max':" #max "}," TEMPLATE_WITH(#gpus, "") "}"
#define STEADY(gpus) "{'name':'steady'," TEMPLATE_WITH(#gpus, "") "}"
#define SETTLED 1200
#define FOR_LONG 100000

static void begin(const char *fields, int replicas, const char *pools, bool has_fair_shares)
{
    begin_cluster(1, 0, has_fair_shares);
    begin_devices();
    add_job("first", fields, replicas, pools);
    pass(SETTLED);
}

static bool is_placed(const struct object *pod)
{
    return at(pod->json, "spec", "nodeName") != NULL;
}

static void test_a_waiting_pod_gets_only_what_it_needs(void)
{
    static const struct {
        const char *pool;
        int pods, gpus, victims;
    } rows[] = {
        {IDLE(8, 8), 1, 8, 1},  {IDLE(8, 8), 8, 1, 1},  {IDLE(8, 8), 3, 8, 3},
        {IDLE(1, 64), 1, 8, 8}, {IDLE(1, 64), 2, 3, 6}, {IDLE(4, 16), 1, 2, 1},
    };
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        begin("", 0, rows[i].pool, false);
        CU_ASSERT_EQUAL(training_gpus("first"), 64);
        for (int pod = 0; pod < rows[i].pods; pod++) {
            add_team_pod(rows[i].gpus, NO_NODE, FOR_LONG, "");
        }
        pass(300);
        CU_ASSERT(devices.longest_wait > 0 && devices.longest_wait <= GRACE_SECONDS + 15);
        CU_ASSERT_EQUAL(*recorded("GivingWay"), rows[i].victims);
        end_cluster();
    }
}

static void test_a_pod_that_could_not_run_evicts_nobody(void)
{
    static const struct {
        int gpus;
        const char *more;
    } rows[] = {
        {9, ""},
        {8, "'nodeSelector':{'other':'label'},"},
        {8, "'priorityClassName':'" LOW_CLASS "',"},
        {8, "'priorityClassName':'" LOW_CLASS "-1-waits',"},
        {8, "'priorityClassName':'" LOW_CLASS "-10',"}, /* It may preempt, but has the learners' own priority. */
        {8, "'schedulerName':'volcano',"},
        {8, "'initContainers':[{'resources':{'requests':{'cpu':'97'}}}],"},
    };
    begin("", 0, IDLE(8, 8), false);
    for (size_t i = 0; i < DL_COUNT_OF(rows); i++) {
        add_team_pod(rows[i].gpus, NO_NODE, FOR_LONG, rows[i].more);
    }
    pass(900);
    CU_ASSERT(*recorded("GivingWay") == 0 && training_gpus("first") == 64);
    end_cluster();
}

static void test_other_pods_cpus_count(void)
{
    begin("", 0, IDLE(8, 8), false);
    for (int node = 0; node < SHARED_NODES - 1; node++) {
        char name[] = {'h', (char)('0' + node), 0};
        cJSON *hog = json_of("{'spec':{'containers':[{'resources':{'requests':{'cpu':'90'}}}]}}");
        struct object *pod = create(&op_res_pods, name, hog);
        pass(1);
        PATCH_WITH(pod, "{'spec':{'nodeName':'n%d'}}", node);
    }
    struct object *pod =
        add_team_pod(8, NO_NODE, FOR_LONG, "'initContainers':[{'resources':{'requests':{'cpu':'94'}}}],");
    WITHIN(60, is_placed(pod));
    CU_ASSERT_STRING_EQUAL(text_at(pod->json, "spec", "nodeName"), "n7");
    CU_ASSERT_EQUAL(*recorded("GivingWay"), 1);
    end_cluster();
}

/* The scheduler has a reason that the operator cannot see. */
static void test_room_of_no_use_is_not_made_again_and_again(void)
{
    begin("", 0, IDLE(8, 8), false);
    struct object *pod = add_team_pod(8, NO_NODE, FOR_LONG, "");
    pass(1);
    cluster.pods[pod - api.objects].only_node = CPU_NODE;
    pass(550);
    CU_ASSERT(*recorded("GivingWay") == 1 && training_gpus("first") == 64);
    pass(3600);
    CU_ASSERT(*recorded("GivingWay") <= 4);
    end_cluster();
}

static void test_regular_learners_stay_and_get_room(void)
{
    begin("", 6, IDLE(8, 8), false);
    for (int pod = 0; pod < 4; pod++) {
        add_team_pod(8, NO_NODE, FOR_LONG, "");
    }
    pass(600);
    CU_ASSERT(*recorded("GivingWay") == 2 && training_gpus("first") == 48);
    end_cluster();

    begin("", 0, IDLE(8, 8), false);
    add_job("regular", "", 2, STEADY(8));
    WITHIN(LOADING_SECONDS + 90, training_gpus("regular") == 16);
    CU_ASSERT(training_gpus("first") == 48 && *recorded("LearnerNeedsRoom") == 0);
    end_cluster();
}

static void test_the_order_for_room_holds(void)
{
    begin(WITH_EVALUATOR, 0, IDLE(8, 8), false);
    CU_ASSERT_EQUAL(training_gpus("first"), 56);
    for (int pod = 0; pod < 7; pod++) {
        add_team_pod(8, NO_NODE, FOR_LONG, "");
        pass(120);
        CU_ASSERT_EQUAL(training_gpus("first"), DL_MAX(48 - 8 * pod, 8)); /* The evaluator goes before the last. */
    }
    CU_ASSERT(devices.longest_wait <= 60);
    end_cluster();
}

static void test_fair_shares_hold(void)
{
    begin("", 0, IDLE(8, 8), true);
    add_job("later", "", 0, IDLE(8, 8));
    pass(SETTLED);
    int withdrawn = *recorded("GivingWay");
    CU_ASSERT(training_gpus("first") == 32 && training_gpus("later") == 32 && withdrawn == 4);
    pass(SETTLED);
    CU_ASSERT_EQUAL(*recorded("GivingWay"), withdrawn);
    end_cluster();
}

static void test_turning_on_fair_shares_takes_only_a_share(void)
{
    for (int has_dra = 0; has_dra < 2; has_dra++) {
        begin_cluster(1, 0, false);
        if (has_dra) {
            begin_devices();
        }
        add_job("first", "", 0, IDLE(8, 8));
        pass(SETTLED);
        cluster.options.render.has_fair_shares = true;
        start_operator();
        add_job("later", "", 0, IDLE(8, 8));
        int fewest = 64;
        for (int second = 0; second < 2 * SETTLED; second++) {
            pass(1);
            fewest = DL_MIN(fewest, training_gpus("first"));
        }
        CU_ASSERT(fewest == 32 && training_gpus("later") == 32);
        end_cluster();
    }
}

static void test_a_learner_leaves_a_broken_gpu(void)
{
    static const char *const reports[] = {"claim:gpus", "nvidia.com/gpu", NULL};
    for (size_t i = 0; i < DL_COUNT_OF(reports); i++) {
        begin("", 2, STEADY(8), false);
        struct object *pod = find(&op_res_pods, "first-learner-0-1");
        char node[8];
        snprintf(node, sizeof node, "%s", text_at(pod->json, "spec", "nodeName"));
        if (reports[i] != NULL) {
            PATCH_WITH(
                pod,
                "{'status':{'containerStatuses':[{'state':{'running':{}},'allocatedResourcesStatus':[{'name':'%s',"
                "'resources':[{'health':'Healthy'},{'health':'Unhealthy'}]}]}]}}",
                reports[i]);
        } else {
            PATCH_WITH(find(&op_res_nodes, node), "{'status':{'conditions':[{'type':'Ready','status':'True'},"
                                                  "{'type':'AcceleratedHardwareReady','status':'False'}]}}");
        }
        WITHIN(40, find(&op_res_pods, "first-learner-0-2") != NULL);
        DL_AUTO_FREE char *affinity =
            cJSON_PrintUnformatted(at(find(&op_res_pods, "first-learner-0-2")->json, "spec", "affinity"));
        CU_ASSERT(strstr(affinity, node) != NULL && *recorded("GPUBroken") == 1);
        pass(10);
        const char *end = text_at(dl_json_member(find(&op_res_jobs, "first")->json, "status"), "learners", "lastEnd");
        CU_ASSERT(strstr(end, node) != NULL && strstr(end, "GPUBroken") != NULL);
        CU_ASSERT(find(&op_res_pods, "first-learner-1-1") != NULL);
        end_cluster();
    }
}

/* Other teams take GPUs at random, and the operator restarts every hour. */
static void test_gpu_hours_agree_with_the_pods_lifetimes(void)
{
    for (uint64_t seed = 1; seed <= 2; seed++) {
        begin_cluster(seed, 60, false);
        if (seed == 2) {
            begin_devices();
        }
        add_job("first", "", 0, IDLE(4, 16));
        double held = 0, training = 0;
        for (int second = 1; second <= 4 * 3600; second++) {
            pass(1);
            EACH_POD(it)
            {
                held += it->is_learner && it->node != NO_NODE ? it->gpus / 3600.0 : 0;
            }
            training += training_gpus("first") / 3600.0;
            if (second % 3600 == 1800) {
                start_operator();
            }
        }
        struct op_outcome outcome = {};
        op_outcome_of_status(dl_json_member(find(&op_res_jobs, "first")->json, "status"), &outcome);
        const struct op_pool_usage *usage = outcome.usage.pools;
        tell("held %.2f of %.2f, training %.2f of %.2f, starting %.2f", usage->held, held, usage->training, training,
             usage->starting);
        CU_ASSERT(*recorded(seed == 2 ? "GivingWay" : "PreemptionByScheduler") > 3);
        CU_ASSERT(held > 10 && outcome.usage.count == 1 && strcmp(usage->pool, "idle") == 0);
        CU_ASSERT_DOUBLE_EQUAL(usage->held, held, 0.02 * held);
        CU_ASSERT_DOUBLE_EQUAL(usage->training, training, 0.02 * held);
        CU_ASSERT_DOUBLE_EQUAL(usage->starting, held - training, 0.02 * held);
        op_outcome_release(&outcome);
        end_cluster();
    }
}

static void test_a_rollback_keeps_the_deadline(void)
{
    for (int is_rollback = 0; is_rollback < 2; is_rollback++) {
        char before[40];
        begin("'activeDeadlineSeconds':100000,", 1, STEADY(8), false);
        struct object *job = find(&op_res_jobs, "first");
        snprintf(before, sizeof before, "%s", text_at(job->json, "status", "startTime"));
        PATCH_WITH(job, "{'metadata':{'annotations':{'%s':'1'}},'spec':{'suspend':true}}",
                   is_rollback ? OP_ANNOTATION_ROLLED_BACK : "other");
        WITHIN(1000, strcmp(text_at(job->json, "status", "phase"), "Suspended") == 0);
        start_operator();
        pass(60);
        PATCH_WITH(job, "{'spec':{'suspend':%s}}", "false");
        pass(60);
        CU_ASSERT_EQUAL(strcmp(before, text_at(job->json, "status", "startTime")) == 0, is_rollback);
        end_cluster();
    }
}

UNIT_MAIN("controller_devices", {"a waiting pod gets only what it needs", test_a_waiting_pod_gets_only_what_it_needs},
          {"a pod that could not run evicts nobody", test_a_pod_that_could_not_run_evicts_nobody},
          {"other pods' CPUs count", test_other_pods_cpus_count},
          {"room of no use is not made again and again", test_room_of_no_use_is_not_made_again_and_again},
          {"regular learners stay, and get room", test_regular_learners_stay_and_get_room},
          {"the order for room holds", test_the_order_for_room_holds}, {"fair shares hold", test_fair_shares_hold},
          {"turning on fair shares takes only a share", test_turning_on_fair_shares_takes_only_a_share},
          {"a learner leaves a broken GPU", test_a_learner_leaves_a_broken_gpu},
          {"a rollback keeps the deadline", test_a_rollback_keeps_the_deadline},
          {"GPU hours agree with the pods' lifetimes", test_gpu_hours_agree_with_the_pods_lifetimes})
