/* Tests how the controller survives restarts and upgrades, and how it names and heals failures. */
#include "common/mem.h"
#include "tests/unit/virtual_staged.h"

#define NODE "nodes/n1"
#define CLAIM "persistentvolumeclaims/state-demo-syncer-0"
#define CUSTOM(pool)                                                                                                   \
    "\"learners\":{\"max\":6,\"replicas\":1,\"pools\":[{\"name\":\"p\"," pool                                          \
    "\"template\":{\"spec\":{\"containers\":[{\"name\":\"learner\",\"image\":\"x\",\"command\":[\"x\"]}]}}}]}"

static void run_job(const char *spec)
{
    begin_stage();
    put_job(spec);
    UNTIL(says("phase", "Running") && count_pods("learner") > 0);
}

static void test_only_edits_restart_syncers(void)
{
    run_job(TWO_LEARNERS);
    patch(SET, "{\"metadata\":{\"annotations\":null}}"); /* As older operators wrote it. */
    stage.options.render.syncer_image = "syncer:2";
    restart_operator();
    UNTIL(contains(SET, "syncer:2"));
    CU_ASSERT(contains(SET, "OnDelete"));
    restart_operator();
    patch(JOB, "{\"spec\":{\"learners\":{\"replicas\":3}}}");
    UNTIL(contains(SET, "job-generation\":\"2\""));
    CU_ASSERT(contains(SET, "OnDelete"));
    stop_operator();
    patch(JOB, "{\"spec\":{\"training\":{\"tokenBudget\":2000}}}");
    start_operator();
    UNTIL(contains(SET, "RollingUpdate"));
    stage.options.render.syncer_image = "syncer:3";
    restart_operator();
    UNTIL(contains(SET, "syncer:3") && contains(SET, "OnDelete"));
    patch(JOB, "{\"spec\":{\"training\":{\"tokenBudget\":3000}}}");
    UNTIL(contains(SET, "RollingUpdate"));
    CU_ASSERT_EQUAL(count_requests("DELETE", ""), 0);
    end_stage();
}

static void test_unreadable_key_is_not_replaced(void)
{
    begin_stage();
    refuse("GET", "operator-key", DL_EDENIED, "no");
    put_job(TWO_LEARNERS);
    UNTIL(says("Degraded", "True/KeyUnavailable"));
    CU_ASSERT_EQUAL(count_objects(SECRETS, "demo", ""), 0);
    stop_refusing();
    UNTIL(count_pods("learner") == 2 && !says("Degraded", "True/KeyUnavailable"));
    end_stage();
}

static void test_undersized_syncer_is_named_and_its_claim_grows(void)
{
    run_job(CUSTOM(""));
    stage.syncer_says = "{\"phase\":\"Seeding\",\"parameters\":7000000000}";
    UNTIL(says("Degraded", "True/SyncerTooSmall"));
    CU_ASSERT(contains(JOB, "set spec.syncer.storage.size"));
    stage.syncer_says = training; /* From here on, only the saved state knows the model's size. */
    restart_operator();
    refuse("PATCH", "persistentvolumeclaims", DL_EDENIED, "no expansion");
    patch(JOB, "{\"spec\":{\"syncer\":{\"storage\":{\"size\":\"1Ti\"}}}}");
    UNTIL(says("Degraded", "True/VolumeResizeFailed"));
    stop_refusing();
    patch(JOB, "{\"spec\":{\"syncer\":{\"storage\":{\"size\":\"2Ti\"}}}}");
    UNTIL(contains(CLAIM, "2Ti") && says("Degraded", "True/SyncerTooSmall"));
    UNTIL(contains(SET, "\"DILOCO_VOLUME_BYTES\",\"value\":\"2199023255552\""));
    CU_ASSERT(contains(SET, "20Gi") && !contains(JOB, "set spec.syncer.storage.size"));
    end_stage();
}

static const struct op_autosize_caps caps = {.memory_bytes = 0x1p35, .cores = 2, .volume_bytes = 500 * 0x1p30};

static void test_syncers_are_sized_once_for_the_reported_model(void)
{
    begin_stage();
    stage.options.render.caps = caps;
    restart_operator();
    put_job(CUSTOM(""));
    UNTIL(says("phase", "Running") && contains(SET, "\"DILOCO_PARAMETERS_MAX\",\"value\":\"2000000\""));
    stage.options.render.syncer_image = "syncer:2"; /* After an upgrade, only edits would restart the syncers. */
    restart_operator();
    UNTIL(contains(SET, "syncer:2") && contains(SET, "OnDelete"));
    stage.syncer_says = "{\"phase\":\"WaitingForLearners\",\"parameters\":1000000000}";
    UNTIL(contains(SET, "\"DILOCO_PARAMETERS_MAX\",\"value\":\"1000000000\"") && contains(CLAIM, "Gi"));
    CU_ASSERT(contains(SET, "RollingUpdate") && contains(SET, "1171m"));
    UNTIL(contains(JOB, "sizedFor\\\":1000000000"));
    CU_ASSERT_FALSE(contains(JOB, "SyncerTooSmall"));

    stage.syncer_says = training; /* From here on, only the saved state knows the model's size. */
    stage.options.render.caps.memory_bytes = 0x1p32;
    restart_operator();
    UNTIL(says("Degraded", "True/SyncerTooSmall") && contains(SET, "4096Mi"));
    CU_ASSERT(contains(JOB, "spec.syncer.shards: 4") && contains(SET, "OnDelete"));
    end_stage();
}

/* Makes the job look as the previous version left it, and starts this version with the same images. */
static void upgrade(const char *saved, const char *memory)
{
    char text[1024];
    stop_operator();
    struct dl_spec *spec = NULL;
    struct dl_err err;
    DL_AUTO_FREE char *manifest = cJSON_PrintUnformatted(job()->json);
    CU_ASSERT_EQUAL_FATAL(dl_spec_parse_stored(manifest, strlen(manifest), "the job", &spec, &err), DL_OK);
    const struct op_render render = {.spec = spec,
                                     .job_uid = dl_json_text(dl_json_member(job()->json, "metadata"), "uid", ""),
                                     .options = &stage.options.render};
    unsigned long long digest = op_syncer_template_digest(&render);
    dl_spec_free(spec);
    snprintf(text, sizeof text,
             "{\"metadata\":{\"annotations\":{\"" OP_ANNOTATION_TEMPLATE "\":\"%016llx\"}},\"spec\":{\"template\":{"
             "\"spec\":{\"containers\":[{\"name\":\"syncer\",\"resources\":{\"requests\":{\"memory\":\"%s\"}}}]}}}}",
             digest, memory);
    patch(SET, text);
    snprintf(text, sizeof text, "{\"status\":{\"syncer\":{\"round\":9},\"controllerState\":\"%s\"}}", saved);
    patch(JOB, text);
    start_operator();
    UNTIL(contains(SET, "OnDelete") && contains(SET, "DILOCO_SHARD") && contains(JOB, "memoryMi"));
}

static void test_an_upgrade_shrinks_and_restarts_nothing(void)
{
    begin_stage();
    stage.options.render.caps = caps;
    stage.syncer_says = "{\"phase\":\"Training\",\"round\":9,\"parameters\":1000000000}";
    restart_operator();
    put_job(CUSTOM(""));
    UNTIL(contains(SET, "1171m") && contains(JOB, "sizedFor\\\":1000000000"));
    upgrade("{\\\"sizing\\\":true,\\\"sizedFor\\\":1000000000,\\\"volumeGi\\\":98}", "25Gi");
    CU_ASSERT(contains(SET, "1171m"));
    CU_ASSERT(contains(SET, "25600Mi") && contains(JOB, "volumeGi\\\":98") && contains(JOB, "outputGi\\\":98"));
    CU_ASSERT_FALSE(contains(JOB, "SyncerTooSmall"));
    end_stage();

    begin_stage(); /* The default volume used to be enough for this model. */
    stage.options.render.caps = caps;
    restart_operator();
    put_job(CUSTOM("") ",\"syncer\":{\"template\":{\"spec\":{\"containers\":[{\"name\":\"syncer\",\"resources\":{"
                       "\"requests\":{\"memory\":\"4Gi\"}}}]}}}");
    UNTIL(says("phase", "Running"));
    stage.syncer_says = "{\"phase\":\"Training\",\"round\":9,\"parameters\":200000000}";
    upgrade("{\\\"sizing\\\":true,\\\"sizedFor\\\":0,\\\"parameters\\\":200000000}", "4Gi");
    UNTIL(contains(JOB, "parameters\\\":200000000"));
    CU_ASSERT_FALSE(contains(SET, OP_ANNOTATION_SIZED_FOR) || contains(JOB, "SyncerTooSmall"));
    end_stage();
}

static void test_older_jobs_are_not_sized(void)
{
    run_job(CUSTOM(""));
    patch(JOB, "{\"status\":{\"controllerState\":\"{}\"}}");
    stage.options.render.caps = caps;
    stage.options.render.syncer_image = "syncer:2";
    stage.syncer_says = "{\"phase\":\"Training\",\"parameters\":1000000000}";
    restart_operator();
    UNTIL(says("Degraded", "True/SyncerTooSmall") && contains(SET, "syncer:2"));
    CU_ASSERT(contains(SET, "\"64Mi\"") && !contains(SET, "DILOCO_PARAMETERS_MAX"));
    end_stage();
}

static void test_syncer_leaves_only_a_node_that_is_off(void)
{
    run_job(CUSTOM(""));
    patch(NODE, "{\"status\":{\"conditions\":[{\"type\":\"Ready\",\"status\":\"Unknown\"}]}}");
    UNTIL(says("Degraded", "True/SyncerNodeLost"));
    CU_ASSERT(contains(JOB, "kubectl taint node n1 node.kubernetes.io/out-of-service"));
    CU_ASSERT_EQUAL(count_requests("DELETE", "demo-syncer-0"), 0);
    patch(NODE, "{\"spec\":{\"taints\":[{\"key\":\"node.cloudprovider.kubernetes.io/shutdown\"}]}}");
    UNTIL(count_requests("DELETE", "demo-syncer-0") > 0);
    end_stage();
}

/* Every pod is placed on n1, as it may be if it tolerates all taints. */
static void test_learner_leaves_a_terminating_node(void)
{
    run_job(CUSTOM(""));
    UNTIL(contains(PODS "/demo-learner-0-1", "Running"));
    patch(NODE, "{\"spec\":{\"taints\":[{\"key\":\"aws-node-termination-handler/spot-itn\"}]},"
                "\"status\":{\"conditions\":[{\"type\":\"Ready\",\"status\":\"True\"}]}}");
    UNTIL(count_events("NodeTerminating: demo-learner-0-1 ") == 1);
    UNTIL(!has_pod("demo-learner-0-1") && count_pods("learner") == 1);
    CU_ASSERT_EQUAL(count_requests("DELETE", "demo-syncer-0"), 0);
    end_stage();
}

#define INIT_FAILED(phase, restarts)                                                                                   \
    "{\"status\":{\"phase\":\"" phase                                                                                  \
    "\",\"containerStatuses\":[{\"name\":\"learner\",\"state\":{\"waiting\":{\"reason\":\"PodInitializing\"}}}],"      \
    "\"initContainerStatuses\":[{\"name\":\"download\",\"restartCount\":" restarts                                     \
    ",\"state\":{\"terminated\":{\"exitCode\":2,\"message\":\"no such bucket\"}}}]}}"

static void fail_init_until_given_up(const char *spec, const char *rank, const char *status)
{
    run_job(spec);
    /* If these pods seemed to have run for long, the operator would rightly forget the earlier crashes. */
    stage.worker_status = "{\"spec\":{\"nodeName\":\"n1\"},\"status\":{\"phase\":\"Pending\"}}";
    for (int incarnation = 1; incarnation <= 7; incarnation++) {
        char path[128];
        snprintf(path, sizeof path, PODS "/demo-learner-0-%d%s", incarnation, rank);
        UNTIL(contains(path, "\"phase\""));
        pass_seconds(1); /* The outcome must not depend on the operator missing this state. */
        CU_ASSERT(incarnation <= 3 || contains(path, "matchFields"));
        patch(path, status);
    }
    UNTIL(says("Failed", "True/CrashLoop"));
    CU_ASSERT(contains(JOB, "ended with 2: init container download: no such bucket"));
    UNTIL(count_events("CrashLoop: demo-learner-0-") > 0);
    end_stage();
}

static void test_failing_init_container_fails_the_job(void)
{
    fail_init_until_given_up(CUSTOM("\"podsPerLearner\":2,"), "-1", INIT_FAILED("Failed", "0"));
    fail_init_until_given_up(CUSTOM(""), "", INIT_FAILED("Pending", "3"));
}

UNIT_MAIN("controller_healing", {"only edits restart syncers", test_only_edits_restart_syncers},
          {"an unreadable key is not replaced", test_unreadable_key_is_not_replaced},
          {"an undersized syncer is named, and its claim grows", test_undersized_syncer_is_named_and_its_claim_grows},
          {"syncers are sized once for the reported model", test_syncers_are_sized_once_for_the_reported_model},
          {"an upgrade shrinks and restarts nothing", test_an_upgrade_shrinks_and_restarts_nothing},
          {"older jobs are not sized", test_older_jobs_are_not_sized},
          {"a syncer leaves only a node that is off", test_syncer_leaves_only_a_node_that_is_off},
          {"a learner leaves a terminating node", test_learner_leaves_a_terminating_node},
          {"a failing init container fails the job", test_failing_init_container_fails_the_job})
